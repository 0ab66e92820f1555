//! Store monotone: at a node, a key's version never decreases, only a deleted key is forgotten, and
//! the revision in answers never decreases. Only a node that is not ready may discard its store and
//! start again.
//!
//! Source: pitfall S4, an old snapshot overwrites newer writes. TLA+: `StoreMonotone`,
//! `SyncNeverRegresses`, `ClockMonotone`.

use std::collections::BTreeMap;

use common::step::Answer;
use distdb_protocol::identity::NodeId;

use super::{Batch, Check};

/// The highest revision that each node has told.
#[derive(Debug, Default)]
pub(super) struct MonotoneCheck {
    revisions: BTreeMap<NodeId, u64>,
}

impl Check for MonotoneCheck {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for changed in batch.changes {
            let before = changed.before.map(|entry| entry.version);
            let after = changed.after.map(|entry| entry.version);
            let is_dropped = before.is_some_and(|version| batch.has_dropped(changed.key, version));
            if after <= before && !batch.may_forget() && !is_dropped {
                return Err(format!("{} went from {before:?} to {after:?}", changed.key));
            }
        }
        let told = self.revisions.entry(batch.node).or_default();
        for (_, answer) in &batch.outbox.answers {
            let Answer::Reply(header, _) = answer else {
                continue;
            };
            let Some(revision) = header.revision else {
                continue;
            };
            if revision < *told {
                return Err(format!("{} answers at {revision} after {told}", header.node));
            }
            *told = revision;
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.revisions.remove(&node);
    }
}
