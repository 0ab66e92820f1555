//! Additional details for traces: `spec/TraceCausal.tla` compares them with its own state at the
//! end of each commit.

use std::collections::BTreeSet;

use crate::causal::record::Step;
use crate::causal::store::Store;
use crate::causal::version::Version;
use crate::causal::write::Write;
use crate::causal::{Causal, Effects};
use crate::clock::context::Context;
use crate::clock::{Dot, VectorClock};
use crate::key::Key;
use crate::observe::{Basis, CausalDetail, CausalEvent, KeyDots, Made, Redone};
use crate::protocol::held_effects::AwaitedSyncGroup;

/// The changes to report at the end of a commit.
#[derive(Debug, Default)]
pub(super) struct TracedChanges {
    /// Whether there is anything to report.
    is_due: bool,
    /// Whether the members have changed.
    has_members: bool,
    /// The keys that may have changed.
    changed: BTreeSet<Key>,
    /// Whether any key may have changed.
    is_all_changed: bool,
    /// The steps of the last record that was found on the disk.
    last: Vec<Redone>,
}

impl TracedChanges {
    /// A record was read.
    pub(super) fn begin_record(&mut self) {
        self.last.clear();
    }

    /// A step of it was repeated; `staged` is the staged state after that.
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
    /// Records an event if the node is traced.
    pub(super) fn trace(
        &mut self,
        effects: &mut Effects,
        detail: impl FnOnce(&Self) -> CausalDetail,
    ) {
        if self.traced.is_some() {
            effects.observe(detail(self));
            self.note_traced();
        }
    }

    /// Makes sure that the end of this commit is reported.
    pub(super) fn note_traced(&mut self) {
        if let Some(traced) = &mut self.traced {
            traced.is_due = true;
        }
    }

    /// A write of this node is about to be applied.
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

    /// Reports what was found on the disk.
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

    /// Reports the members if they have changed.
    pub(super) fn trace_members(&mut self, effects: &mut Effects) {
        let is_due = |traced: &mut TracedChanges| std::mem::take(&mut traced.has_members);
        if self.traced.as_deref_mut().is_some_and(is_due) {
            let members = |causal: &Self| causal.members.keys().copied().collect();
            self.trace(effects, |causal| CausalDetail::CausalMembers { members: members(causal) });
        }
    }

    /// Reports what was dropped from the log since `before`.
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

    /// Reports the durable clock, with which an answer leaves at once.
    pub(super) fn trace_durable(
        &mut self,
        detail: fn(VectorClock) -> CausalDetail,
        effects: &mut Effects,
    ) {
        self.trace(effects, |causal| detail(causal.durable.clock.clone()));
    }

    /// The end of the dropped part of the log, for a later comparison.
    pub(super) fn traced_bases(&self) -> Option<Vec<Dot>> {
        self.traced.as_ref().map(|_| self.log.bases())
    }

    /// Reports the state at the end of a commit.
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
            waiting: self.incoming.dots().collect(),
            keys: self.store.keys(),
            held,
        });
    }
}

fn held(store: &Store) -> KeyDots {
    store.iter().map(|(key, versions)| (key.clone(), dots(versions))).collect()
}

/// The dots of changed keys.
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

/// The tag as a text: not all JSON readers support numbers of 128 bits.
fn tag_of(write: &Write) -> Option<String> {
    let tag = write.request.as_ref().map(|request| request.tag);
    tag.map(|tag| format!("{:032x}:{}", tag.client, tag.seq))
}
