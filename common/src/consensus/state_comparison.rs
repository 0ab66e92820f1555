//! Tracks applied entries, and compares the members' states. A member whose state differs from that
//! of the others must stop serving.

use std::collections::VecDeque;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::cluster::hello::PROTOCOL;
use crate::consensus::log::Entry;
use crate::consensus::message::Message;
use crate::consensus::{Effects, Raft, RaftRole, SendTiming, Standing};
use crate::observe::Event;

/// The state's hash is recorded as a checkpoint at each log index that is a multiple of this
/// number.
const CHECKPOINT_EVERY: u64 = 256;

/// How many recent hashes of the state machine a node keeps, for detecting divergence. If a
/// follower reports an older one, which is rare, the leader skips that comparison.
const CHECKPOINTS_MAX: usize = 64;

/// The hash and size of the replicated state machine. Raft knows nothing else about its contents.
#[derive(Debug, Clone, Copy, Default)]
pub struct Machine {
    /// A hash that is the same for equal states.
    pub hash: u64,
    /// The state's size in memory, in bytes.
    pub bytes: u64,
    /// The size of a snapshot of the state, in bytes.
    pub saved_bytes: u64,
}

/// The result of comparing a member's state with the leader's.
#[derive(Debug, Clone, Copy)]
pub(super) struct StateHashComparison {
    index: Index,
    agrees: bool,
}

/// The state's hashes at recent checkpoint indexes, the latest last.
#[derive(Debug, Default)]
pub(super) struct StateHashCheckpoints {
    all: VecDeque<(Index, u64)>,
}

impl StateHashCheckpoints {
    fn note(&mut self, index: Index, hash: u64) {
        if self.all.len() == CHECKPOINTS_MAX {
            self.all.pop_front();
        }
        self.all.push_back((index, hash));
    }

    fn at(&self, index: Index) -> Option<u64> {
        self.all.iter().rev().find(|(at, _)| *at == index).map(|(_, hash)| *hash)
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }
}

impl Raft {
    /// The next entry to apply: "If commitIndex > lastApplied: increment lastApplied, apply
    /// `log[lastApplied]` to state machine" (Raft Figure 2). Applying stops before an entry that
    /// raises the cluster version beyond what this node supports, because the node could misread
    /// later entries.
    pub fn next_committed(&self) -> Option<(EntryId, Entry)> {
        let index = self.last_applied.next();
        (index <= self.commit_index && self.configurations.at(index).version() <= PROTOCOL).then(
            || {
                let entry = self.log.get(index).expect("what is committed is in the log").clone();
                (EntryId { term: entry.term, index }, entry)
            },
        )
    }

    /// Records that the entry from [`Self::next_committed`] was applied. `hash` computes the
    /// state's hash, and is called only at checkpoints.
    pub fn on_applied(&mut self, hash: impl FnOnce() -> u64) {
        self.last_applied = self.last_applied.next();
        assert!(self.last_applied <= self.commit_index, "only what is committed is applied");
        if let Some(entry) = self.log.get(self.last_applied) {
            self.snapshots.applied_bytes += (entry.bytes() - Entry::OVERHEAD) as u64;
            self.snapshots.batched_writes += entry.writes() - 1;
        }
        if self.last_applied.0.is_multiple_of(CHECKPOINT_EVERY) {
            self.checkpoints.note(self.last_applied, hash());
        }
    }

    /// Records the hash and size of the state after the last applied entry.
    pub fn describe(&mut self, machine: Machine) {
        self.machine = machine;
    }

    /// Returns a log index and this follower's state hash at that index. The leader compares that
    /// hash with its own, to detect divergence.
    ///
    /// The leader knows its own hash only at its current index, and at each multiple of
    /// `CHECKPOINT_EVERY`. An idle leader (`is_idle`) is probably at the same index as this
    /// follower, so the current hash is returned. A busy leader has moved on, so the hash at the
    /// last such multiple is returned.
    pub(super) fn checkpoint(&self, is_idle: bool) -> Option<(Index, u64)> {
        if is_idle {
            Some((self.last_applied, self.machine.hash))
        } else {
            self.checkpoints.all.back().copied()
        }
    }

    /// At the leader: compares the state hash that a follower has reported with the leader's own. A
    /// member whose state differs from that of a majority has diverged, and that may be the leader
    /// itself.
    pub(super) fn compare_checkpoint(
        &mut self,
        now: Time,
        from: NodeId,
        checkpoint: Option<(Index, u64)>,
        effects: &mut Effects,
    ) {
        let Some((index, theirs)) = checkpoint else { return };
        let is_now = index == self.last_applied;
        let ours = if is_now { Some(self.machine.hash) } else { self.checkpoints.at(index) };
        let Some(ours) = ours else { return };
        let node = self.config.node;
        let RaftRole::Leader(leader) = &mut self.role else { return };
        leader
            .state_comparisons
            .insert(from, StateHashComparison { index, agrees: ours == theirs });
        let compared = &leader.state_comparisons;
        let Some(first) = compared.values().filter(|c| !c.agrees).map(|c| c.index).min() else {
            return;
        };
        // Decide who has diverged, by majority. `first` is the earliest index at which a member's
        // state hash differed from the leader's. A voter sides with the leader if its hash matched
        // at `first` or later. It sides against the leader if its last reported hash differed.
        let agrees = |voter| {
            let is_known = compared.get(&voter).is_some_and(|c| c.agrees && c.index >= first);
            voter == node || is_known
        };
        let differs = |voter| compared.get(&voter).is_some_and(|compared| !compared.agrees);
        let configuration = self.configurations.latest();
        if configuration.is_majority(agrees) {
            let wrong: Vec<_> =
                compared.keys().copied().filter(|member| differs(*member)).collect();
            for member in wrong {
                self.send_if_connected(
                    member,
                    Message::Diverged { index: first },
                    SendTiming::Now,
                    effects,
                );
            }
        } else if configuration.is_majority(differs) {
            self.on_diverged(now, first, effects);
        }
    }

    /// Marks this node's state as diverged from the others': the node serves no requests, and can't
    /// lead. Its log may be intact, so it still votes and acknowledges entries.
    pub(super) fn on_diverged(&mut self, now: Time, index: Index, effects: &mut Effects) {
        if self.standing == Standing::Good {
            self.standing = Standing::Diverged;
            effects.observe(Event::Diverged { index: index.0 });
            if self.leads() {
                self.become_follower(now, self.term, None, effects);
            }
        }
    }
}
