//! The generator of requests with extreme arguments.

use std::collections::BTreeSet;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::request::{Call, OPERATION_NAMES};
use tests::bounds::Bounds;
use tests::sim::dice::Dice;

/// What is drawn is what a client could say, and nothing is left out.
#[test]
fn every_operation_is_drawn_and_can_be_said() {
    let mut dice = Dice::new(1);
    let mut bounds =
        Bounds { dice: &mut dice, folders: &["z/"], nodes: &[NodeId(1)], value_bytes: 9 };
    let mut said = BTreeSet::new();
    for &op in OPERATION_NAMES {
        for _ in 0..10 {
            let line = Call::new(bounds.request(op)).to_line();
            said.insert(op);
            let close = Call::parse(&line[..line.len() - 1]).is_err_and(|error| error.close);
            assert!(!close, "{op} is no line");
        }
    }
    assert_eq!(said.len(), OPERATION_NAMES.len());
}
