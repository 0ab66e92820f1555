//! Reports additional events if the node is traced. `spec/TraceCausal.tla` compares them with the
//! specification's state at the end of each commit.

use std::collections::BTreeSet;

use distdb_protocol::clock::context::Context;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::key::Key;
use distdb_store::causal::store::Store;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::Write;

use crate::modes::causal::record::Step;
use crate::modes::causal::{Causal, Effects};
use crate::observe::{Basis, CausalDetail, CausalEvent, KeyDots, Made, Redone};
use crate::step::held_effects::AwaitedSyncGroup;

/// The changes that have yet to be written to the node's trace, the event log that is checked
/// against the TLA+ specification.
#[derive(Debug, Default)]
pub(super) struct TracedChanges {
    /// Whether the node's state must be written to the trace after the current batch of inputs.
    is_due: bool,
    /// Whether the member list has changed since it was last written to the trace.
    has_members: bool,
    /// The keys that may have changed since the node's state was last written to the trace.
    changed: BTreeSet<Key>,
    /// Whether the next state in the trace must list all keys, not just those in `changed`. A state
    /// transfer sets this, for example.
    is_all_changed: bool,
    /// The changes in the last WAL record that recovery has replayed, to report in the trace's
    /// `Recover` event.
    last: Vec<Redone>,
}

impl TracedChanges {
    /// Called before recovery replays a WAL record. Forgets the previous record's changes, because
    /// the trace reports only the final record of the WAL.
    pub(super) fn begin_record(&mut self) {
        self.last.clear();
    }

    /// Remembers a change that recovery has replayed from the WAL, to report it in the trace.
    /// During the replay of a state transfer, `staged` is the transfer's working copy of the keys,
    /// with `step` already applied.
    pub(super) fn note_redone(&mut self, step: &Step, staged: Option<&Store>) {
        self.last.push(redone(step, staged));
    }

    pub(super) fn note_members(&mut self) {
        self.has_members = true;
    }

    pub(super) fn mark_changed(&mut self, key: &Key) {
        self.changed.insert(key.clone());
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.is_all_changed = true;
    }
}

impl Causal {
    /// If tracing is enabled, emits the event that `detail` builds. Traces are checked against the
    /// TLA+ specification.
    pub(super) fn trace(
        &mut self,
        effects: &mut Effects,
        detail: impl FnOnce(&Self) -> CausalDetail,
    ) {
        if self.traced.is_some() {
            effects.observe(detail(self));
            self.request_state_trace();
        }
    }

    /// If tracing is enabled, makes the node write its state to the trace after the current batch
    /// of inputs.
    pub(super) fn request_state_trace(&mut self) {
        if let Some(traced) = &mut self.traced {
            traced.is_due = true;
        }
    }

    /// Reports that this node has created `write`, with additional details if the node is traced.
    pub(super) fn observe_write(
        &mut self,
        write: &Write,
        basis: Basis,
        seen: Option<&Context>,
        effects: &mut Effects,
    ) {
        let made = self.traced.is_some().then(|| {
            Box::new(Made {
                past: write.past.clone(),
                lamport: write.lamport,
                deleted: write.value.is_none(),
                basis,
                context: seen.cloned(),
                tag: tag_of(write),
            })
        });
        let dot = write.dot;
        let key = write.key.clone();
        let replaces = write.replaces.clone();
        effects.observe(CausalEvent::Originate { dot, key, replaces, made });
    }

    /// Reports the state that was recovered from the disk, if the node is traced.
    pub(super) fn trace_start(&mut self, effects: &mut Effects) {
        let Some(traced) = &mut self.traced else { return };
        let last = std::mem::take(&mut traced.last);
        self.trace(effects, |causal| CausalDetail::Recover {
            position: causal.position,
            clock: causal.clock.clone(),
            lamport: causal.lamport,
            ready: causal.ready,
            behind: causal.log.bases(),
            held: held(&causal.store),
            last,
        });
    }

    /// Writes the member list to the trace, if tracing is enabled and the list has changed.
    pub(super) fn trace_members(&mut self, effects: &mut Effects) {
        let is_due = |traced: &mut TracedChanges| std::mem::take(&mut traced.has_members);
        if self.traced.as_deref_mut().is_some_and(is_due) {
            let members = |causal: &Self| causal.members.keys().copied().collect();
            self.trace(effects, |causal| CausalDetail::CausalMembers { members: members(causal) });
        }
    }

    /// Emits the trace event that `detail` builds, if the log of recent writes has dropped any
    /// writes. `before` says where the log began before the change. Get it from
    /// [`Self::log_bases_if_traced`].
    pub(super) fn trace_log(
        &mut self,
        before: Option<Vec<Dot>>,
        detail: fn(Vec<Dot>) -> CausalDetail,
        effects: &mut Effects,
    ) {
        let Some(before) = before else { return };
        let behind = self.log.bases();
        if before != behind {
            self.trace(effects, |_| detail(behind));
        }
    }

    /// Emits a trace event for a reply that need not wait for the pending fsync, because it depends
    /// only on writes that are already on disk. `detail` builds the event from the vector clock of
    /// the writes on disk.
    pub(super) fn trace_durable(
        &mut self,
        detail: fn(VectorClock) -> CausalDetail,
        effects: &mut Effects,
    ) {
        self.trace(effects, |causal| detail(causal.durable.clock.clone()));
    }

    /// Returns where the log of recent writes begins: for each node, the last write that was
    /// dropped. `None` if tracing is off. After changing the log, pass the result to
    /// [`Self::trace_log`], which reports any new drops.
    pub(super) fn log_bases_if_traced(&self) -> Option<Vec<Dot>> {
        self.traced.as_ref().map(|_| self.log.bases())
    }

    /// Writes the node's clocks and changed keys to the trace after a batch of inputs, if
    /// [`Self::request_state_trace`] was called during the batch.
    pub(super) fn trace_state(&mut self, effects: &mut Effects) {
        let Some(traced) = self.traced.as_deref_mut().filter(|traced| traced.is_due) else {
            return;
        };
        let TracedChanges { changed, is_all_changed, .. } = std::mem::take(traced);
        let one = |key: Key| {
            let dots = dots(self.store.get(&key));
            (key, dots)
        };
        let held =
            if is_all_changed { held(&self.store) } else { changed.into_iter().map(one).collect() };
        if self.wait() != AwaitedSyncGroup::Over {
            effects.observe(CausalDetail::Unsynced);
        }
        effects.observe(CausalDetail::CausalState {
            position: self.position,
            clock: self.clock.clone(),
            lamport: self.lamport,
            ready: self.ready,
            behind: self.log.bases(),
            waiting: self.delivery_buffer.dots().collect(),
            keys: self.store.keys(),
            held,
        });
    }
}

fn held(store: &Store) -> KeyDots {
    store.iter().map(|(key, versions)| (key.clone(), dots(versions))).collect()
}

/// For a trace event, lists each key in `changed` with the ids (dots) of its versions in `store`.
pub(super) fn held_of(store: &Store, changed: &[Key]) -> KeyDots {
    changed.iter().map(|key| (key.clone(), dots(store.get(key)))).collect()
}

pub(super) fn dots(versions: &[Version]) -> Vec<Dot> {
    versions.iter().map(|version| version.dot).collect()
}

fn redone(step: &Step, staged: Option<&Store>) -> Redone {
    match step {
        Step::Apply(write) => redone_write(write),
        Step::BeginSync { theirs, lamport } => {
            Redone::BeginSync { clock: theirs.clone(), lamport: *lamport }
        }
        Step::Stage(patch) => {
            let held = staged.map(|staged| held_of(staged, &patch.keys()));
            Redone::Stage(held.unwrap_or_default())
        }
        Step::EndSync => Redone::EndSync,
        Step::Ready => Redone::Ready,
    }
}

fn redone_write(write: &Write) -> Redone {
    Redone::Apply {
        dot: write.dot,
        key: write.key.clone(),
        replaces: write.replaces.clone(),
        past: write.past.clone(),
        lamport: write.lamport,
        deleted: write.value.is_none(),
        tag: tag_of(write),
    }
}

/// Formats the id of the write's request as text, because not all JSON readers support numbers of
/// 128 bits.
fn tag_of(write: &Write) -> Option<String> {
    let tag = write.request.as_ref().map(|request| request.tag);
    tag.map(|tag| format!("{:032x}:{}", tag.client, tag.seq))
}
