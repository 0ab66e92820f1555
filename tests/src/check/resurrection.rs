//! No resurrection: an older write never brings back a key that a node knows to be deleted, even
//! after the node has dropped the tombstone. When a tombstone is dropped, no member still has an
//! older value of its key.
//!
//! Source: pitfall S5. TLA+: `NoResurrection`. It is separate from [`super::monotone`], because it
//! must hold even for a store that drops tombstones: this checker remembers the deletions itself.
//!
//! One case is exempt. A process that started after a deletion, and found no member to sync from,
//! writes with low clocks. Its writes are newer than the dropped tombstone, although their versions
//! are lower.

use std::collections::BTreeMap;

use common::observe::Event;
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::key::Key;

use super::{Batch, Check};

#[derive(Debug, Default)]
pub(super) struct NoResurrection {
    /// The latest deletion of each key that each node has shown.
    deletions: BTreeMap<(NodeId, Key), Version>,
    /// The values that each node holds.
    values: BTreeMap<(NodeId, Key), Version>,
    /// The number of commits so far, and the one in which each process or deletion began.
    commits: u64,
    started_in: BTreeMap<(NodeId, Incarnation), u64>,
    deleted_in: BTreeMap<Version, u64>,
}

impl Check for NoResurrection {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        self.note_events(batch);
        if batch.may_forget() {
            self.deletions.retain(|(owner, _), _| *owner != batch.node);
        }
        for changed in batch.changes {
            let key = changed.key;
            let node_key = (batch.node, key.clone());
            self.values.remove(&node_key);
            match changed.after {
                None if batch.may_forget() => {}
                None => self.judge_drop(batch, key, changed.before.expect("it changed").version)?,
                Some(entry) if entry.value.is_none() => {
                    self.deletions.insert(node_key, entry.version);
                }
                Some(entry) => {
                    let version = entry.version;
                    if let Some(deleted) = self.deletions.get(&node_key)
                        && self.is_replaced_by(version, *deleted)
                    {
                        return Err(format!("{key}, deleted at {deleted:?}, is back: {version:?}"));
                    }
                    self.values.insert(node_key, version);
                }
            }
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.deletions.retain(|(owner, _), _| *owner != node);
        self.values.retain(|(owner, _), _| *owner != node);
    }
}

impl NoResurrection {
    fn note_events(&mut self, batch: &Batch<'_>) {
        self.commits += 1;
        for event in batch.outbox.events() {
            if let Event::Start { incarnation } = event {
                self.started_in.insert((batch.node, *incarnation), self.commits);
            } else if let Event::Write { version, deleted: true, .. } = event {
                self.deleted_in.insert(*version, self.commits);
            }
        }
    }

    fn is_replaced_by(&self, value: Version, deletion: Version) -> bool {
        let writer_started_in = self.started_in.get(&(value.node, value.incarnation));
        let deleted_in = self.deleted_in.get(&deletion).unwrap_or(&u64::MAX);
        value <= deletion && writer_started_in.is_none_or(|started_in| started_in <= deleted_in)
    }

    /// The node has forgotten a key that it last showed at this version.
    fn judge_drop(&self, batch: &Batch<'_>, key: &Key, last: Version) -> Result<(), String> {
        for member in batch.state.other_members() {
            if let Some(value) = self.values.get(&(member.id, key.clone()))
                && self.is_replaced_by(*value, last)
            {
                let name = &member.name;
                return Err(format!("{key} is dropped at {last:?}, and {name} has {value:?}"));
            }
        }
        Ok(())
    }
}
