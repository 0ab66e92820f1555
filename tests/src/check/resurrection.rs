//! No resurrection: an older write never brings back a key that a node knows to be deleted.
//!
//! Source: pitfall S5. TLA+: `NoResurrection`. It is separate from [`super::monotone`], because it
//! must hold even for a store that drops tombstones: this checker remembers the deletions itself.

use std::collections::BTreeMap;

use common::clock::version::Version;
use common::identity::NodeId;
use common::key::Key;

use super::{Batch, Check};

/// The latest deletion of each key that each node has shown.
#[derive(Debug, Default)]
pub(super) struct NoResurrection {
    deletions: BTreeMap<(NodeId, Key), Version>,
}

impl Check for NoResurrection {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        if batch.may_forget() {
            self.on_crash(batch.node);
        }
        for changed in batch.changes {
            let Some(entry) = changed.after else { continue };
            let node_key = (batch.node, changed.key.clone());
            if entry.value.is_none() {
                self.deletions.insert(node_key, entry.version);
            } else if let Some(deleted) = self.deletions.get(&node_key)
                && entry.version < *deleted
            {
                let key = changed.key;
                let version = entry.version;
                return Err(format!("{key}, deleted at {deleted:?}, is back at {version:?}"));
            }
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.deletions.retain(|(owner, _), _| *owner != node);
    }
}
