//! A program written against what commit ff1e7f8f has added to the libraries. It must compile and
//! run unchanged. `DISTDB_SOCKET` names the socket of a new cluster.

mod answers;
mod asynchronous;
mod blocking;
mod input;
mod node;
mod requests;

fn main() -> Result<(), distdb_client::Error> {
    requests::all_survive_a_line();
    answers::released_lines_parse();
    node::write_waits_for_its_group();
    input::values_parse();
    input::variables_reach_their_flags();
    blocking::run()?;
    asynchronous::run()?;
    println!("built requests, parsed answers and input, stepped a node, and ran both clients");
    Ok(())
}
