//! A program written against what commit 700baa68 has added to the libraries. It must compile and
//! run unchanged. `DISTDB_SOCKET` names the socket of a new cluster.

mod answers;
mod backups;
mod blocking;
mod messages;

fn main() -> Result<(), distdb_client::Error> {
    answers::released_lines_parse();
    messages::new_messages_can_be_built();
    messages::a_forced_removal_survives_a_line();
    backups::a_follower_takes_the_time();
    backups::wrong_clocks_are_reported();
    blocking::run()?;
    println!("parsed the limits of the history, built comparisons of copies, and set a clock");
    Ok(())
}
