//! A program written against what commit 4c3e4c07 has added to the libraries. It must compile and
//! run unchanged. `DISTDB_SOCKET` names the socket of a new cluster.

mod answers;
mod asynchronous;
mod blocking;
mod requests;

fn main() -> Result<(), distdb_client::Error> {
    requests::all_survive_a_line_and_a_frame();
    requests::common_has_the_same_types();
    answers::released_lines_parse();
    blocking::run()?;
    asynchronous::run()?;
    println!("built requests and parsed answers with distdb-protocol, and ran both clients");
    Ok(())
}
