//! When snapshots are taken, sent and installed (Raft §7).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use crate::identity::NodeId;
use crate::observe::{Event, RaftEvent};
use crate::protocol::Task;
use crate::raft::configuration::{Configuration, Configurations};
use crate::raft::log::{Entry, Payload};
use crate::raft::message::Message;
use crate::raft::progress::{FollowerProgress, ReplicationPace};
use crate::raft::{Effects, Raft, RaftRole, SendTiming};
use crate::storage::FreeSpace;
use crate::storage::snapshot::{Kind, is_due, is_passed};
use crate::term::{EntryId, Index};
use crate::time::Time;

/// A snapshot that did not arrive is sent again after this many heartbeats. The pause doubles with
/// each failure.
const RETRY_HEARTBEATS: u32 = 5;

/// The longest pause, in heartbeats.
const RETRY_HEARTBEATS_MAX: u32 = 100;

/// The pause is also at least this many times as long as the failed transfer: a full disk
/// may stay full for long, and the link is needed for other things.
const RETRY_SHARE: u32 = 8;

/// Up to this many bytes of the log are written again, rather than take a snapshot, which may be
/// large.
const ANEW_BYTES_MAX: usize = 1024 * 1024;

/// The most entries that one batch drops from memory: it takes about a millisecond.
const TRIMMED_MAX: u64 = 8_192;

/// So many voters reach the limit in bytes at different entries, each a tenth before the next.
const STAGGERED: u64 = 4;

/// About what a disk takes in a second. Each of those voters waits until the one before it has
/// probably written its snapshot, but no longer than [`TURN_MAX`].
const WRITTEN_BYTES_PER_SECOND: u64 = 128 * 1024 * 1024;
const TURN_MAX: Duration = Duration::from_secs(15);

/// The snapshots on the disk, and those being sent.
#[derive(Debug)]
pub(super) struct SnapshotTracker {
    /// The last entry in the newest snapshot on the disk.
    pub(super) index: Index,
    /// The last entry in the snapshot that is being written.
    writing: Option<Index>,
    /// The last applied entry when the last snapshot was written, or had failed.
    pub(super) finished_at: Index,
    /// The log in memory is cut here, as soon as no member that is catching up needs more.
    cut: Index,
    /// The approximate size of the last snapshot taken, in bytes.
    pub(super) bytes: u64,
    /// Whether to take one before it is due.
    is_wanted: bool,
    /// Since when one is due, but waits for its turn.
    due_since: Option<Time>,
    /// The commands and configurations applied since the last snapshot, in bytes.
    pub(super) applied_bytes: u64,
    /// The number of snapshots of causal mode written since the last one.
    passed: u32,
    sending: BTreeMap<NodeId, SnapshotTransfer>,
}

/// The transfer of a snapshot to a member.
#[derive(Debug, Clone, Copy)]
enum SnapshotTransfer {
    /// Under way since that time; the last pause is kept.
    Since(Time, Duration),
    /// Failed; it is sent again after this time. The pause is kept.
    NotBefore(Time, Duration),
}

impl SnapshotTracker {
    pub(super) fn of(index: Index) -> Self {
        let finished_at = index;
        let cut = Index(0);
        Self {
            index,
            finished_at,
            cut,
            writing: None,
            bytes: 0,
            is_wanted: false,
            due_since: None,
            applied_bytes: 0,
            passed: 0,
            sending: BTreeMap::new(),
        }
    }

    /// A member has connected again: an earlier transfer to it is most likely lost.
    pub(super) fn forget(&mut self, to: NodeId) {
        self.sending.remove(&to);
    }

    pub(super) fn forget_all_but(&mut self, members: &Configuration) {
        self.sending.retain(|node, _| members.get(*node).is_some());
    }

    /// Whether the log in memory, which begins after `base`, continues the newest snapshot. If
    /// not, a new one is taken.
    pub(super) fn reach(&mut self, base: Index) -> bool {
        self.is_wanted |= self.index < base && self.writing.is_none();
        self.index >= base
    }

    /// Returns the task that sends the newest snapshot, unless one is under way or has just failed.
    /// If that snapshot `is_old`, a new one is taken first.
    pub(super) fn begin_sending(
        &mut self,
        now: Time,
        to: NodeId,
        is_old: bool,
    ) -> Option<Task<Infallible>> {
        let pause = match self.sending.get(&to) {
            Some(SnapshotTransfer::Since(..)) => return None,
            Some(SnapshotTransfer::NotBefore(time, _)) if now < *time => return None,
            Some(SnapshotTransfer::NotBefore(_, pause)) => *pause,
            None => Duration::ZERO,
        };
        if is_old {
            self.is_wanted |= self.writing.is_none();
            return None;
        }
        self.sending.insert(to, SnapshotTransfer::Since(now, pause));
        Some(Task::SendSnapshot(to))
    }

    /// A transfer has failed.
    fn retry_later(&mut self, now: Time, to: NodeId, heartbeat: Duration) {
        let (took, last_pause) = match self.sending.get(&to) {
            Some(SnapshotTransfer::Since(begun, pause)) => (now.since(*begun), *pause),
            Some(SnapshotTransfer::NotBefore(..)) | None => Default::default(),
        };
        let first = heartbeat * RETRY_HEARTBEATS;
        let longest = heartbeat * RETRY_HEARTBEATS_MAX;
        let pause = (last_pause * 2).clamp(first, longest);
        let not_before = now + pause.max(took * RETRY_SHARE);
        self.sending.insert(to, SnapshotTransfer::NotBefore(not_before, pause));
    }
}

impl Raft {
    /// Whether enough was applied since the last snapshot to take one now. Returns the last applied
    /// entry, and the members there.
    pub(crate) fn begin_snapshot(&mut self, now: Time) -> Option<(EntryId, Configuration)> {
        let index = self.last_applied;
        let every = self.config.snapshot_every;
        // Members take snapshots at different entries: they may share a disk, and a majority should
        // not be slow at the same time.
        let after = every - self.config.node.0 % (every / 4).max(1);
        let behind = index.0 - self.snapshots.index.0;
        let head_start = self.snapshots.applied_bytes / 10 * self.snapshot_rank();
        let applied = (self.snapshots.applied_bytes + head_start, self.config.keeping.log_bytes);
        let is_state_shorter = self.is_state_shorter();
        if is_state_shorter && behind == 0 {
            self.release_log(0);
        }
        let is_due = is_due(self.machine.bytes, (behind, after), applied, self.free_space);
        let due_since = self.snapshots.due_since.take().unwrap_or(now);
        let is_needed = behind > 0 && (self.snapshots.is_wanted || is_state_shorter);
        if !(is_due || is_needed) || self.snapshots.writing.is_some() {
            return None;
        }
        if !is_needed && now.since(due_since) < self.snapshot_delay() {
            self.snapshots.due_since = Some(due_since);
            return None;
        }
        self.snapshots.writing = Some(index);
        self.snapshots.is_wanted = false;
        self.snapshots.applied_bytes = 0;
        self.snapshots.bytes = self.machine.saved_bytes;
        let last = self.log.id_at(index).expect("what is applied is in the log, or its base");
        Some((last, self.configurations.at(index).clone()))
    }

    /// The higher it is, the earlier this node takes its snapshots.
    fn snapshot_rank(&self) -> u64 {
        let position = self.configuration().voters().position(|it| it == self.config.node);
        position.unwrap_or(0) as u64 % STAGGERED
    }

    /// A compaction shrinks the state, and so makes a snapshot due on all members at once.
    fn snapshot_delay(&self) -> Duration {
        let ranks = STAGGERED.min(self.configuration().voters().count() as u64);
        let earlier = ranks.saturating_sub(1 + self.snapshot_rank());
        let turn = (self.machine.saved_bytes / WRITTEN_BYTES_PER_SECOND).min(TURN_MAX.as_secs());
        Duration::from_secs(if self.free_space == FreeSpace::Free { earlier * turn } else { 0 })
    }

    /// Whether a snapshot would be shorter than the log that a member with a full disk lacks. Such
    /// a member may have free space for it; it gets one as soon as the log no longer goes back far
    /// enough.
    fn is_state_shorter(&self) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let bytes = self.machine.saved_bytes;
        let mut full = leader.progress.iter().filter(|(_, progress)| progress.free_space.is_full());
        full.any(|(member, progress)| {
            let lacked =
                self.log.bytes_behind(progress.match_index()).max(self.snapshots.bytes / 2);
            self.peers.contains_key(member) && lacked > bytes
        })
    }

    /// There was no free space for the snapshot. The next one is of a later state, which may be
    /// smaller.
    pub(super) fn on_snapshot_lacking(&mut self) {
        self.snapshots.writing = None;
        self.snapshots.is_wanted = true;
        self.snapshots.finished_at = self.last_applied;
    }

    pub(super) fn on_snapshot_written(&mut self, index: Index, effects: &mut Effects) {
        self.snapshots.writing = None;
        self.snapshots.passed = 0;
        self.snapshots.finished_at = self.last_applied;
        // A received snapshot may have replaced it meanwhile.
        if index > self.snapshots.index {
            self.snapshots.index = index;
            self.trace(effects, |_| RaftEvent::SaveSnapshot { index: index.0 });
            effects.task(Task::Release(Kind::Raft, index.0));
            self.release_log(if self.is_state_shorter() { 0 } else { self.config.log_kept_bytes });
        }
    }

    /// Drops entries that the snapshot on the disk covers, and keeps the last `bytes_kept` of them.
    fn release_log(&mut self, bytes_kept: usize) {
        self.snapshots.cut = self.log.base_after_release(self.snapshots.index, bytes_kept);
        self.cut_log(self.snapshots.cut);
    }

    /// Drops the entries up to `index` that no member needs to catch up.
    fn cut_log(&mut self, index: Index) {
        if index > self.log.base().index {
            self.log.release(self.retained_after().map_or(index, |it| it.min(index)), 0);
            self.configurations.compact(self.log.base().index);
        }
    }

    /// Drops old entries from memory without a snapshot, which may wait until the log is as large
    /// as the state. Entries that a member lacks stay on every node: any may be the next leader,
    /// and then have no free space for a snapshot.
    pub(super) fn trim_log(&mut self) {
        let saved = self.unsaved.from.map_or(self.durable, Index::previous).min(self.durable);
        let index = self.everywhere.min(saved).min(self.saved_commit()).min(self.last_applied);
        let limit = Index(self.log.base().index.0 + TRIMMED_MAX);
        self.cut_log(self.snapshots.cut.min(limit));
        self.log.release(index.min(limit), self.config.keeping.log_memory_bytes);
        self.configurations.compact(self.log.base().index);
    }

    /// Announces to the members which entries all of them have, if the log is long enough to
    /// matter.
    pub(super) fn announce_everywhere(&mut self, effects: &mut Effects) {
        if let RaftRole::Leader(leader) = &self.role
            && self.log.bytes() > self.config.keeping.log_memory_bytes as u64 / 2
        {
            let awaited = leader.progress.iter().filter(|(member, _)| self.keeps_log_for(**member));
            let matched = awaited.map(|(_, progress)| progress.match_index());
            self.everywhere = matched.fold(self.commit_index, Index::min);
            // Relayed heartbeats inform the others.
            let is_direct =
                |it: &FollowerProgress| it.pace != ReplicationPace::Fed || !self.has_relay();
            for (member, _) in leader.progress.iter().filter(|(_, it)| is_direct(it)) {
                self.send_if_connected(
                    *member,
                    Message::Everywhere(self.everywhere),
                    SendTiming::Now,
                    effects,
                );
            }
        }
    }

    /// A snapshot of causal mode is on the disk.
    pub(super) fn on_causal_written(&mut self) {
        self.snapshots.passed += 1;
    }

    /// Makes sure that Raft's entries after its own snapshot do not keep old segments of the log on
    /// the disk while causal mode goes on. If they are short, they are written again at the end of
    /// the log. This also works without a majority, when they can't be committed.
    pub(super) fn let_disk_log_go(&mut self, effects: &mut Effects) {
        if !is_passed(self.snapshots.passed, self.free_space) || self.free_space.is_full() {
            return;
        }
        self.snapshots.passed = 0;
        let from = self.snapshots.index.next();
        let last = self.log.last().index;
        let saved = self.log.slice(from, ANEW_BYTES_MAX);
        let bytes = saved.iter().map(Entry::bytes).sum();
        let is_all = from.0 + saved.len() as u64 > last.0 && bytes <= effects.bytes_left();
        if !is_all {
            self.snapshots.is_wanted = true;
        } else if !saved.is_empty() && effects.may_add(bytes) {
            self.unsaved.log_from(from);
        }
    }

    /// A snapshot has arrived, and is on the disk. "If existing log entry has same index and term
    /// as snapshot's last included entry, retain log entries following it. Otherwise discard the
    /// entire log" (Raft Figure 13). Returns whether the snapshot's state replaces the current one.
    pub(crate) fn install(
        &mut self,
        now: Time,
        last: EntryId,
        configuration: Configuration,
        effects: &mut Effects,
    ) -> bool {
        if last.index <= self.commit_index {
            return false; // This node is further by now (R18).
        }
        if last.term > self.term {
            // Its sender may now be in a later term than when it was leader here.
            self.become_follower(now, last.term, None, effects);
        }
        self.log.restart(last);
        self.configurations = Configurations::behind(last.index, configuration);
        for index in last.index.0 + 1..=self.log.last().index.0 {
            if let Some(Payload::Configuration(later)) = self.payload_at(Index(index)) {
                self.configurations.append(Index(index), *later);
            }
        }
        // New entries up to the snapshot's end are in the snapshot, which is on the disk. Later
        // entries that were saved stay saved: they must never be missing.
        let end = self.log.last().index;
        self.unsaved.from = self.unsaved.from.map(|from| from.clamp(last.index.next(), end.next()));
        self.keep_only(end);
        self.durable = self.durable.max(last.index);
        self.checkpoints.clear();
        self.commit_index = last.index;
        self.last_applied = last.index;
        self.snapshots.index = last.index;
        effects.observe(Event::InstallSnapshot { last });
        effects.task(Task::Release(Kind::Raft, last.index.0));
        true
    }

    /// The transfer of a snapshot has ended.
    pub(super) fn on_snapshot_sent(&mut self, now: Time, to: NodeId, index: Option<Index>) {
        match index {
            Some(_) => self.snapshots.forget(to),
            None => {
                self.snapshots.retry_later(now, to, self.config.heartbeat_interval);
                // The member may have free space only for a smaller one. The size of a
                // snapshot that this process did not take is unknown.
                let old = self.snapshots.bytes;
                let new = self.machine.saved_bytes;
                self.snapshots.is_wanted |= old == 0 || new < old / 8 * 7;
            }
        }
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        if progress.pace == ReplicationPace::Snapshot {
            let next = index.map_or(progress.next_index(), Index::next);
            progress.probe(next);
            progress.rate.restart_window();
            progress.last_snapshot_round = index.map(|_| leader.rounds.last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Effects, Input, Protocol};
    use crate::raft::tests::{append, recover, voters_up_to};
    use crate::term::Term;

    /// D4: a disk without free space for a snapshot may stay full for long, and refuses it only at
    /// its end.
    #[test]
    fn a_snapshot_that_did_not_arrive_is_sent_again_ever_later() {
        let at = |seconds| Time(Duration::from_secs(seconds));
        let mut snapshots = SnapshotTracker::of(Index(1));
        let to = NodeId(2);
        assert!(snapshots.begin_sending(at(0), to, false).is_some());
        snapshots.retry_later(at(10), to, Duration::from_secs(1));
        assert!(snapshots.begin_sending(at(89), to, false).is_none());
        assert!(snapshots.begin_sending(at(90), to, false).is_some());
    }

    /// R18: a snapshot may arrive in the same batch as entries that it covers. Found by the
    /// simulator: unsaved entries were looked up in the log after the snapshot had replaced it.
    #[test]
    fn a_snapshot_replaces_entries_that_are_not_saved() {
        let mut raft = recover(2);
        let mut effects = Effects::default();
        let message: Message = append(1, (0, 0), &[1, 1, 1], 0);
        let input = Input::Message { from: NodeId(1), message };
        raft.step(Time::default(), input, &mut effects);
        let last = EntryId { term: Term(1), index: Index(5) };
        assert!(raft.install(Time::default(), last, voters_up_to(1), &mut effects));
        raft.flush(Time::default(), &mut effects);
        assert_eq!((raft.log.base(), raft.last_applied, raft.durable), (last, Index(5), Index(5)));
    }
}
