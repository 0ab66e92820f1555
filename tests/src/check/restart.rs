//! A restart undoes no later write: a write of a restarted node has a higher version than each
//! earlier write of that node to the same key that any node still has.
//!
//! Source: `common::modes::broadcast`, rule "Restart". It holds only while the wall clocks are
//! right, and the specification has no time.

use std::collections::BTreeMap;

use common::observe::Event;
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;

use super::{Batch, Check};

#[derive(Debug, Default)]
pub(super) struct RestartUndoesNothing {
    /// The version of each key on each running node that is ready.
    held: BTreeMap<Key, BTreeMap<NodeId, Version>>,
}

impl Check for RestartUndoesNothing {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for event in batch.outbox.events() {
            if let Event::Write { key, version, .. } = event {
                self.judge(key, *version)?;
            }
        }
        if !batch.was_ready && batch.state.is_ready() {
            for (key, entry) in batch.state.store().entries_after(None) {
                self.held.entry(key.clone()).or_default().insert(batch.node, entry.version);
            }
        }
        for changed in batch.changes.iter().filter(|_| batch.was_ready) {
            let holders = self.held.entry(changed.key.clone()).or_default();
            match changed.after {
                Some(entry) => holders.insert(batch.node, entry.version),
                None => holders.remove(&batch.node),
            };
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        for holders in self.held.values_mut() {
            holders.remove(&node);
        }
    }
}

impl RestartUndoesNothing {
    fn judge(&self, key: &Key, written: Version) -> Result<(), String> {
        for (holder, held) in self.held.get(key).into_iter().flatten() {
            let is_earlier = held.node == written.node && held.incarnation < written.incarnation;
            if is_earlier && *held > written {
                return Err(format!("{key} is written at {written:?}, and {holder} has {held:?}"));
            }
        }
        Ok(())
    }
}
