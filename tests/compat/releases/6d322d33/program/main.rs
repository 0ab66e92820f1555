//! A program written against what commit 6d322d33 has added to the libraries. It must compile and
//! run unchanged. `DISTDB_SOCKET` names the socket of a new cluster.

mod answers;
mod blocking;
mod messages;
mod node;

fn main() -> Result<(), distdb_client::Error> {
    answers::released_lines_parse();
    messages::new_ones_can_be_built();
    node::changes_its_address();
    node::announces_its_stop();
    blocking::run()?;
    println!("parsed the state of agents, moved and stopped a node, and compared checksums");
    Ok(())
}
