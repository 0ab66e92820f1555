//! Each write is delivered once, after its causal past, and survives restarts. Nodes with equal
//! clocks have equal versions.
//!
//! The checker replays the steps on a node's disk with its own clock and state. A write must be the
//! next one of its writer, and everything that its writer had seen must be present (causal
//! delivery: Cachin, Guerraoui, Rodrigues 2011, §3.9). A transferred state must include every write
//! that its writes depend on. After each commit and each start, the node must have exactly the
//! replayed clock, and exactly the versions that those writes produce (strong eventual consistency:
//! Shapiro et al. 2011).
//!
//! Source: pitfalls L1, L2, L4, L5, L6, L11, L18.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::modes::causal::Causal;
use common::modes::causal::message::{Beat, Message};
use common::modes::causal::record::Step;
use common::node::Record;
use common::step::Envelope;
use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_store::causal::store::Store;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::Write;

use super::ledger::WriteLedger;

/// What each node's disk has.
#[derive(Debug, Default)]
pub(super) struct ReplicasCheck {
    all: BTreeMap<NodeId, ReplicaOnDisk>,
}

/// What one node's disk has.
#[derive(Debug, Default)]
pub(super) struct ReplicaOnDisk {
    clock: VectorClock,
    keys: BTreeMap<Key, Vec<Version>>,
    /// The clock of the donor whose state is on its way here.
    transfer: Option<VectorClock>,
    /// What is on its way to the disk. A crash may leave it there, or not.
    pending: Vec<Step>,
    /// The node's state after these steps.
    shown: Option<(VectorClock, Store)>,
}

/// What a commit has changed.
#[derive(Debug, Default)]
pub(super) struct CommitChanges {
    /// The node's own writes, each with the versions of its key before.
    pub(super) made: Vec<(Arc<Write>, Vec<Version>)>,
    touched: BTreeSet<Key>,
    has_jumped: bool,
}

impl ReplicasCheck {
    /// What a node has on its disk; nothing, as long as nothing was heard of it.
    pub(super) fn clock(&self, node: NodeId) -> VectorClock {
        self.all.get(&node).map(|replica| replica.clock.clone()).unwrap_or_default()
    }

    /// All nodes that have ever had a disk.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.all.keys().copied()
    }

    /// A round is done. Unless the node `is_syncing`, it shows just what its disk has.
    pub(super) fn on_round(
        &mut self,
        node: NodeId,
        records: &[Record],
        is_syncing: bool,
        state: &Causal,
    ) -> Result<(), String> {
        let replica = self.all.entry(node).or_default();
        for record in records {
            if let Record::Causal(record) = record {
                replica.pending.extend(record.steps.iter().cloned());
                replica.shown = Some((state.clock().clone(), state.store().clone()));
            }
        }
        if is_syncing { Ok(()) } else { replica.compare_clock(node, state.clock()) }
    }

    /// A message tells only of writes that the sender's disk has.
    pub(super) fn judge_messages(
        &self,
        node: NodeId,
        messages: &[Envelope<common::node::Message>],
    ) -> Result<(), String> {
        let clock = &self.all[&node].clock;
        for Envelope { message, .. } in messages {
            let common::node::Message::Causal(message) = message else { continue };
            let is_durable = if let Message::Writes { writes, .. } = message {
                writes.iter().all(|write| clock.contains(write.dot))
            } else if let Message::Ack(ack) | Message::Want(ack) | Message::Beat(Beat { ack, .. }) =
                message
            {
                clock.covers(&ack.clock)
            } else if let Message::SyncTree { clock: told, .. } = message {
                clock.covers(told)
            } else {
                true
            };
            if !is_durable {
                return Err(format!("{node} sends {message:?}, and its disk has {clock}"));
            }
        }
        Ok(())
    }

    /// The disk has the pending steps.
    pub(super) fn on_synced(
        &mut self,
        node: NodeId,
        ledger: &mut WriteLedger,
    ) -> Result<CommitChanges, String> {
        let replica = self.all.entry(node).or_default();
        let progress = replica.follow(node, ledger)?;
        let Some((clock, store)) = replica.shown.take() else { return Ok(progress) };
        replica.compare_clock(node, &clock)?;
        let touched: Vec<Key> = if progress.has_jumped {
            ledger.keys().cloned().collect()
        } else {
            progress.touched.iter().cloned().collect()
        };
        replica.compare(node, &store, touched.iter())?;
        Ok(progress)
    }

    /// A process has started from what its disk had.
    pub(super) fn on_start(
        &mut self,
        node: NodeId,
        ledger: &mut WriteLedger,
        state: &Causal,
    ) -> Result<(), String> {
        let replica = self.all.entry(node).or_default();
        if replica.clock == *state.clock() {
            replica.pending.clear();
        }
        replica.follow(node, ledger)?;
        replica.transfer = None;
        replica.shown = None;
        let had = &replica.clock;
        let has = state.clock();
        if had != has {
            return Err(format!("the disk of {node} had {had}, and now has {has}"));
        }
        replica.compare(node, state.store(), ledger.keys())
    }

    /// All keys of a node that rests.
    pub(super) fn compare_whole(&self, node: NodeId, state: &Causal) -> Result<(), String> {
        let Some(replica) = self.all.get(&node) else { return Ok(()) };
        let held = state.store().iter().count();
        if held != replica.keys.len() {
            return Err(format!("{node} has {held} keys, and should have {}", replica.keys.len()));
        }
        replica.compare(node, state.store(), replica.keys.keys())
    }
}

impl ReplicaOnDisk {
    fn follow(&mut self, node: NodeId, ledger: &mut WriteLedger) -> Result<CommitChanges, String> {
        let mut progress = CommitChanges::default();
        for step in std::mem::take(&mut self.pending) {
            match step {
                Step::Apply(write) => self.apply(node, &write, ledger, &mut progress)?,
                Step::BeginSync { theirs, .. } => self.transfer = Some(theirs),
                Step::EndSync => {
                    let theirs = self.transfer.take().ok_or("a transfer ends twice")?;
                    self.clock.merge(&theirs);
                    ledger.check_closed(&self.clock)?;
                    self.rebuild(ledger);
                    progress.has_jumped = true;
                }
                Step::Stage(_) | Step::Ready => {}
            }
        }
        Ok(progress)
    }

    fn apply(
        &mut self,
        node: NodeId,
        write: &Arc<Write>,
        ledger: &mut WriteLedger,
        progress: &mut CommitChanges,
    ) -> Result<(), String> {
        let dot = write.dot;
        let next = self.clock.get(dot.node) + 1;
        if dot.counter != next {
            return Err(format!("{node} applies {dot}, and {next} is the next"));
        }
        if dot.node == node {
            let before = self.keys.get(&write.key).cloned().unwrap_or_default();
            ledger.add(write, &self.clock)?;
            progress.made.push((Arc::clone(write), before));
        }
        let Some(known) = ledger.get(dot) else {
            return Err(format!("{node} applies {write:?}, which nobody wrote"));
        };
        if known != write {
            return Err(format!("{node} applies {write:?}, which was written as {known:?}"));
        }
        let past = ledger.past(dot).expect("it is there");
        if let Some(missing) = past.iter().find(|cause| !self.clock.contains(*cause)) {
            return Err(format!(
                "{node} applies {dot} before {missing}, which its writer had seen"
            ));
        }
        self.clock.advance(dot);
        let versions = self.keys.entry(write.key.clone()).or_default();
        versions.retain(|version| !write.replaces.contains(&version.dot));
        versions.extend(Version::of(write));
        versions.sort_unstable_by_key(|version| version.dot);
        if versions.is_empty() {
            self.keys.remove(&write.key);
        }
        progress.touched.insert(write.key.clone());
        Ok(())
    }

    fn rebuild(&mut self, ledger: &WriteLedger) {
        let versions = |key: &Key| (key.clone(), ledger.versions(key, &self.clock));
        self.keys = ledger.keys().map(versions).filter(|(_, all)| !all.is_empty()).collect();
    }

    fn compare_clock(&self, node: NodeId, shown: &VectorClock) -> Result<(), String> {
        if self.clock == *shown {
            return Ok(());
        }
        Err(format!("the disk of {node} has {}, and the node shows {shown}", self.clock))
    }

    fn compare<'a>(
        &self,
        node: NodeId,
        store: &Store,
        mut keys: impl Iterator<Item = &'a Key>,
    ) -> Result<(), String> {
        let is_other = |key: &Key| {
            let expected = self.keys.get(key).map_or(&[][..], Vec::as_slice);
            store.get(key) != expected
        };
        let Some(key) = keys.find(|key| is_other(key)) else { return Ok(()) };
        let has = store.get(key);
        let expected = self.keys.get(key);
        Err(format!("{node} has of {key} {has:?}; its clock {} makes {expected:?}", self.clock))
    }
}
