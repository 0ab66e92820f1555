//! Convergence: nodes that have received the same writes hold the same state, entry by entry.
//!
//! Source: broadcast mode (lab 1); pitfalls S1, S7. TLA+: `QuiescentConverged`, `Convergence`.
//! Unlike the other properties, this one holds only in an idle cluster, so the simulator or script
//! decides when to check it.

use common::node::Node;
use distdb_store::check::Violation;

/// Checks that all `nodes`, each given with its name, have the same entries in broadcast mode.
///
/// # Errors
///
/// Returns the first difference between two nodes.
pub fn check<'a>(mut nodes: impl Iterator<Item = (&'a str, &'a Node)>) -> Result<(), Violation> {
    let Some((first_name, first)) = nodes.next() else {
        return Ok(());
    };
    for (name, node) in nodes {
        if let Some(what) = difference(first, node) {
            let what = format!("{first_name} and {name} differ: {what}");
            return Err(Violation { property: "convergence", what });
        }
    }
    Ok(())
}

fn difference(left: &Node, right: &Node) -> Option<String> {
    let left = left.store();
    let right = right.store();
    let mut theirs = right.entries_after(None);
    for (key, entry) in left.entries_after(None) {
        let their = theirs.next();
        if their != Some((key, entry)) {
            return Some(format!("{key}={:?}, {their:?}", entry.version));
        }
    }
    if let Some((key, entry)) = theirs.next() {
        return Some(format!("{key} is only in the second, at {:?}", entry.version));
    }
    (left.hash() != right.hash()).then(|| "the same entries have another hash".to_owned())
}
