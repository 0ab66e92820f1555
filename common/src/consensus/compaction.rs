//! When snapshots are taken, sent and installed (Raft §7).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::consensus::configuration::{Configuration, Configurations};
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::Message;
use crate::consensus::progress::{FollowerProgress, ReplicationPace};
use crate::consensus::{Effects, Raft, RaftRole, SendTiming};
use crate::observe::{Event, RaftEvent};
use crate::step::Task;
use crate::storage::FreeSpace;
use crate::storage::snapshot::{Kind, is_due, is_passed};

/// After a failed transfer, a snapshot is sent again after this many heartbeats. The pause doubles
/// with each failure.
const RETRY_HEARTBEATS: u32 = 5;

/// The longest pause before a snapshot is sent again, in heartbeats.
const RETRY_HEARTBEATS_MAX: u32 = 100;

/// After a failed snapshot transfer, the retry waits at least this many times as long as the
/// transfer took. The receiver's disk may stay full for a long time, and constant retries would
/// take the bandwidth from other traffic.
const RETRY_DURATION_FACTOR: u32 = 8;

/// A few old Raft entries can keep a whole segment of the write-ahead log from being deleted. Up to
/// this many bytes of them are copied to the end of the log, which frees the segment. That is
/// cheaper than a snapshot, which is taken if there are more.
const REWRITTEN_BYTES_MAX: usize = 1024 * 1024;

/// The most Raft log entries that one flush drops from memory. This keeps the pause short: freeing
/// that many takes about a millisecond.
const TRIMMED_MAX: u64 = 8_192;

/// While a voter is absent, the log entries kept for it pile up in memory. A node takes an early
/// snapshot to free them once they reach `1 / PILED_UP_PARTS` of the state's size; see
/// [`Raft::is_log_piling_up`]. A larger value saves memory, but writes more to the disk.
const PILED_UP_PARTS: u64 = 3;

/// The number of groups (ranks) into which the voters are divided, so that they don't all take
/// snapshots at once. A voter of rank 2, for example, counts its log as 20 % larger than it is, and
/// so reaches the snapshot threshold before rank 1 (10 %) and rank 0.
const SNAPSHOT_RANKS: u64 = 4;

/// The assumed disk speed, for estimating how long a snapshot takes to write. Voters stagger their
/// snapshots in groups (ranks). A voter waits this estimated time for each group that goes before
/// it, but at most [`RANK_DELAY_MAX`] per group.
const WRITTEN_BYTES_PER_SECOND: u64 = 128 * 1024 * 1024;
const RANK_DELAY_MAX: Duration = Duration::from_secs(15);

/// The state of this node's snapshots: the newest one on the disk, the one being written, and the
/// transfers to other members.
#[derive(Debug)]
pub(super) struct SnapshotTracker {
    /// The last entry in the newest snapshot on the disk.
    pub(super) index: Index,
    /// The last entry in the snapshot that is being written.
    writing: Option<Index>,
    /// The applied index at the moment when this node last finished writing a snapshot, or failed
    /// to. The snapshot's age is measured by the entries applied since then.
    pub(super) finished_at: Index,
    /// The index up to which the in-memory log is to be compacted; a snapshot covers these entries.
    /// Dropping them is delayed while a member still needs them to catch up.
    cut: Index,
    /// The approximate size of the last snapshot taken, in bytes.
    pub(super) bytes: u64,
    /// Whether a snapshot has been requested ahead of the regular schedule, for example because a
    /// member needs a newer one.
    is_wanted: bool,
    /// Since when a snapshot has been due, but delayed so that other voters take theirs first.
    due_since: Option<Time>,
    /// The size of the commands and configurations that were applied since the last snapshot.
    pub(super) applied_bytes: u64,
    /// How many more writes than entries were applied since the last snapshot, because of batches.
    pub(super) batched_writes: u64,
    /// How many snapshots causal mode has written since Raft's last snapshot.
    ///
    /// Raft and causal mode share one write-ahead log. A high count suggests that only Raft's
    /// entries still keep old segments from being deleted. It then triggers `release_old_segments`.
    passed: u32,
    sending: BTreeMap<NodeId, SnapshotTransfer>,
}

/// The transfer of a snapshot to a member.
#[derive(Debug, Clone, Copy)]
enum SnapshotTransfer {
    /// The snapshot transfer has been running since the given `Time`. The `Duration` is the backoff
    /// before this attempt, which doubles if it fails.
    Since(Time, Duration),
    /// The snapshot transfer has failed, and may be retried from the given `Time` on. The
    /// `Duration` is the current backoff, which doubles at the next failure.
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
            batched_writes: 0,
            passed: 0,
            sending: BTreeMap::new(),
        }
    }

    /// Forgets the snapshot transfer to the member `to`, including its retry backoff. Call this
    /// when the transfer has succeeded, or when the member has reconnected, which most likely broke
    /// it off.
    pub(super) fn forget(&mut self, to: NodeId) {
        self.sending.remove(&to);
    }

    pub(super) fn forget_all_but(&mut self, members: &Configuration) {
        self.sending.retain(|node, _| members.get(*node).is_some());
    }

    /// Returns whether the newest snapshot reaches `base`, the last index that was dropped from the
    /// in-memory log. If not, the snapshot plus that log would leave a gap, so this requests a new
    /// snapshot.
    pub(super) fn ensure_covers(&mut self, base: Index) -> bool {
        self.is_wanted |= self.index < base && self.writing.is_none();
        self.index >= base
    }

    /// Returns a task that sends the newest snapshot to the member `to`. Returns `None` if a
    /// transfer to it is running, or is backing off after a failure. Also returns `None` if the
    /// snapshot `is_old`; a new snapshot is then requested.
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

    /// Schedules the next attempt after a transfer has failed.
    fn retry_later(&mut self, now: Time, to: NodeId, heartbeat: Duration) {
        let (took, last_pause) = match self.sending.get(&to) {
            Some(SnapshotTransfer::Since(begun, pause)) => (now.since(*begun), *pause),
            Some(SnapshotTransfer::NotBefore(..)) | None => Default::default(),
        };
        let first = heartbeat * RETRY_HEARTBEATS;
        let longest = heartbeat * RETRY_HEARTBEATS_MAX;
        let pause = (last_pause * 2).clamp(first, longest);
        let not_before = now + pause.max(took * RETRY_DURATION_FACTOR);
        self.sending.insert(to, SnapshotTransfer::NotBefore(not_before, pause));
    }
}

impl Raft {
    /// Starts a snapshot if one is due. Returns the id of the last applied entry and the membership
    /// at that entry, which the caller must save along with the state. Returns `None` if no
    /// snapshot was started.
    pub(crate) fn begin_snapshot(&mut self, now: Time) -> Option<(EntryId, Configuration)> {
        let index = self.last_applied;
        let every = self.config.snapshot_every;
        // Vary the number of entries between snapshots by node id, so that members don't write
        // theirs at the same time. They may share a disk, and a majority should not be slow at
        // once.
        let after = every - self.config.node.0 % (every / 4).max(1);
        let behind = index.0 - self.snapshots.index.0;
        let head_start = self.snapshots.applied_bytes / 10 * self.snapshot_rank();
        let applied = (self.snapshots.applied_bytes + head_start, self.config.keeping.log_bytes);
        let is_snapshot_smaller_than_lag = self.is_snapshot_smaller_than_lag();
        if is_snapshot_smaller_than_lag && behind == 0 {
            self.release_log(0);
        }
        let writes = if behind == 0 { 0 } else { behind + self.snapshots.batched_writes };
        let is_due = is_due(self.machine.bytes, (writes, after), applied, self.free_space);
        let due_since = self.snapshots.due_since.take().unwrap_or(now);
        let is_log_too_large = is_snapshot_smaller_than_lag || self.is_log_piling_up();
        let is_needed = behind > 0 && (self.snapshots.is_wanted || is_log_too_large);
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
        self.snapshots.batched_writes = 0;
        self.snapshots.bytes = self.machine.saved_bytes;
        let last = self.log.id_at(index).expect("what is applied is in the log, or its base");
        Some((last, self.configurations.at(index).clone()))
    }

    /// Returns a number below `SNAPSHOT_RANKS`, derived from this node's position in the list of
    /// voters. A node with a higher number takes its snapshots earlier, so that the voters don't
    /// all write them at once.
    fn snapshot_rank(&self) -> u64 {
        let position = self.configuration().voters().position(|voter| voter == self.config.node);
        position.unwrap_or(0) as u64 % SNAPSHOT_RANKS
    }

    /// How long this node postpones a regular snapshot, so that the voters write theirs one after
    /// another. They could otherwise all start together: compacting the key history shrinks the
    /// state on all members at once, and a smaller state lowers the threshold for a snapshot.
    fn snapshot_delay(&self) -> Duration {
        let ranks = SNAPSHOT_RANKS.min(self.configuration().voters().count() as u64);
        let earlier = ranks.saturating_sub(1 + self.snapshot_rank());
        let turn =
            (self.machine.saved_bytes / WRITTEN_BYTES_PER_SECOND).min(RANK_DELAY_MAX.as_secs());
        Duration::from_secs(if self.free_space == FreeSpace::Free { earlier * turn } else { 0 })
    }

    /// On the leader: whether a connected member with a full disk is so far behind that a new
    /// snapshot is smaller than the entries it lacks. The snapshot may fit on that disk although
    /// the entries don't. The caller then drops those entries from the log, so that the snapshot is
    /// sent instead.
    fn is_snapshot_smaller_than_lag(&self) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let bytes = self.machine.saved_bytes;
        let mut full = leader.progress.iter().filter(|(_, progress)| progress.free_space.is_full());
        full.any(|(member, progress)| {
            let lacked =
                self.log.bytes_behind(progress.match_index()).max(self.snapshots.bytes / 2);
            self.peers.contains_key(member) && lacked > bytes
        })
    }

    /// Whether to take an early snapshot to free memory, because log entries have piled up for a
    /// disconnected voter. Only applied entries that no snapshot covers are counted.
    ///
    /// Voters normally take turns with their snapshots. An early one does not wait for its turn,
    /// because the log would keep growing. Instead, each voter has a slightly different threshold.
    ///
    /// Returns false once all voters are connected, so that no early snapshot disturbs their
    /// catching up.
    fn is_log_piling_up(&self) -> bool {
        let uncovered = self.log.bytes_behind(self.snapshots.index);
        let releasable = uncovered.saturating_sub(self.unapplied_bytes());
        let head_start = releasable / 10 * self.snapshot_rank();
        // The entries must reach twice the log's usual size in memory, and also a fraction of the
        // state's size.
        let bytes_min = (self.config.keeping.log_memory_bytes as u64).saturating_mul(2);
        let threshold = bytes_min.max(self.machine.bytes / PILED_UP_PARTS);
        let is_absent = |voter| voter != self.config.node && !self.is_connected(voter);
        // Check `is_snapshot_old` too, so that a slow disk does not write snapshots back to back.
        // It ignores the entries that were applied while the last snapshot was being written.
        releasable + head_start >= threshold
            && self.is_snapshot_old()
            && self.configuration().voters().any(is_absent)
    }

    /// Handles a snapshot that could not be written for lack of disk space. Requests another one,
    /// because a later state may be smaller.
    pub(super) fn on_snapshot_lacking(&mut self) {
        self.snapshots.writing = None;
        self.snapshots.is_wanted = true;
        self.snapshots.finished_at = self.last_applied;
    }

    pub(super) fn on_snapshot_written(&mut self, index: Index, effects: &mut Effects) {
        self.snapshots.writing = None;
        self.snapshots.passed = 0;
        self.snapshots.finished_at = self.last_applied;
        // A newer snapshot may have been received while this one was being written.
        if index > self.snapshots.index {
            self.snapshots.index = index;
            self.trace(effects, |_| RaftEvent::SaveSnapshot { index: index.0 });
            effects.task(Task::Release(Kind::Raft, index.0));
            let bytes_kept =
                if self.is_snapshot_smaller_than_lag() { 0 } else { self.config.log_kept_bytes };
            self.release_log(bytes_kept);
        }
    }

    /// Shrinks the log in memory towards `bytes_kept` bytes. Only entries that the snapshot on the
    /// disk covers are dropped.
    fn release_log(&mut self, bytes_kept: usize) {
        self.snapshots.cut = self.log.base_after_release(self.snapshots.index, bytes_kept);
        self.cut_log(self.snapshots.cut);
    }

    /// Drops the entries up to `index` from memory, except those that a member needs to catch up.
    fn cut_log(&mut self, index: Index) {
        if index > self.log.base().index {
            self.log
                .release(self.retained_after().map_or(index, |retained| retained.min(index)), 0);
            self.configurations.compact(self.log.base().index);
        }
    }

    /// Drops old log entries from memory without waiting for the next snapshot, which may not come
    /// until the log is as large as the state.
    ///
    /// Even a follower keeps the entries that some member still lacks. If it became the leader
    /// without them, it would have to write a snapshot for that member, and might lack the disk
    /// space.
    pub(super) fn trim_log(&mut self) {
        let saved = self.unsaved.from.map_or(self.durable, Index::previous).min(self.durable);
        let index = self.stored_by_all.min(saved).min(self.saved_commit()).min(self.last_applied);
        let limit = Index(self.log.base().index.0 + TRIMMED_MAX);
        self.cut_log(self.snapshots.cut.min(limit));
        self.log.release(index.min(limit), self.config.keeping.log_memory_bytes);
        self.configurations.compact(self.log.base().index);
    }

    /// At the leader: announces the last entry that all members have, so that they can drop it from
    /// memory. Does nothing while the log is short.
    pub(super) fn announce_stored_by_all(&mut self, effects: &mut Effects) {
        if let RaftRole::Leader(leader) = &self.role
            && self.log.bytes() > self.config.keeping.log_memory_bytes as u64 / 2
        {
            let awaited = leader.progress.iter().filter(|(member, _)| self.keeps_log_for(**member));
            let matched = awaited.map(|(_, progress)| progress.match_index());
            self.stored_by_all = matched.fold(self.commit_index, Index::min);
            // Send `stored_by_all` only to the members that get their heartbeats directly from the
            // leader. The others get theirs relayed by another member, and those already carry the
            // value.
            let is_direct = |progress: &FollowerProgress| progress.pace != ReplicationPace::Fed;
            for (member, _) in leader.progress.iter().filter(|(_, progress)| is_direct(progress)) {
                self.send_if_connected(
                    *member,
                    Message::Everywhere(self.stored_by_all),
                    SendTiming::Now,
                    effects,
                );
            }
        }
    }

    /// Counts a snapshot that causal mode has written. Raft shares its write-ahead log with causal
    /// mode, and uses this count to notice when only its own entries keep old segments from being
    /// deleted.
    pub(super) fn on_causal_written(&mut self) {
        self.snapshots.passed += 1;
    }

    /// Makes old segments of the write-ahead log deletable, when only Raft's entries are still
    /// needed from them. Causal mode shares that log.
    ///
    /// If few entries follow Raft's last snapshot, they are copied to the end of the log. Copying
    /// works even without a majority, whereas a snapshot covers only committed entries. If there
    /// are many entries, a new snapshot is requested.
    pub(super) fn release_old_segments(&mut self, effects: &mut Effects) {
        if !is_passed(self.snapshots.passed, self.free_space) || self.free_space.is_full() {
            return;
        }
        self.snapshots.passed = 0;
        let from = self.snapshots.index.next();
        let last = self.log.last().index;
        let saved = self.log.slice(from, REWRITTEN_BYTES_MAX);
        let bytes = saved.iter().map(Entry::bytes).sum();
        let is_all = from.0 + saved.len() as u64 > last.0 && bytes <= effects.bytes_left();
        if !is_all {
            self.snapshots.is_wanted = true;
        } else if !saved.is_empty() && effects.may_add(bytes) {
            self.unsaved.log_from(from);
        }
    }

    /// Installs a received snapshot that is already on the disk. Returns whether its state replaces
    /// the current one. "If existing log entry has same index and term as snapshot's last included
    /// entry, retain log entries following it. Otherwise discard the entire log" (Raft Figure 13).
    pub(crate) fn install(
        &mut self,
        now: Time,
        last: EntryId,
        configuration: Configuration,
        effects: &mut Effects,
    ) -> bool {
        if last.index <= self.commit_index {
            return false; // This node has already committed all that the snapshot covers (R18).
        }
        if last.term > self.term {
            // The snapshot contains entries of a term that this node has not seen yet.
            self.become_follower(now, last.term, None, effects);
        }
        self.log.restart(last);
        self.configurations = Configurations::behind(last.index, configuration);
        for index in last.index.0 + 1..=self.log.last().index.0 {
            if let Some(Payload::Configuration(later)) = self.payload_at(Index(index)) {
                self.configurations.append(Index(index), *later);
            }
        }
        // `unsaved.from` is the first log index that still has to be written. Move it past the
        // snapshot, which is already on the disk, but at most to the end of the log. Don't mark
        // saved entries after the snapshot as unsaved: they must never go missing from the disk.
        let end = self.log.last().index;
        self.unsaved.from = self.unsaved.from.map(|from| from.clamp(last.index.next(), end.next()));
        self.limit_durable_to(end);
        self.durable = self.durable.max(last.index);
        self.checkpoints.clear();
        self.commit_index = last.index;
        self.last_applied = last.index;
        self.snapshots.index = last.index;
        effects.observe(Event::InstallSnapshot { last });
        effects.task(Task::Release(Kind::Raft, last.index.0));
        true
    }

    /// Handles the end of a snapshot transfer. `index` is the snapshot's last entry, or `None` if
    /// the transfer has failed.
    pub(super) fn on_snapshot_sent(&mut self, now: Time, to: NodeId, index: Option<Index>) {
        match index {
            Some(_) => self.snapshots.forget(to),
            None => {
                self.snapshots.retry_later(now, to, self.config.heartbeat_interval);
                // The snapshot may have been too large for the member's disk. So request a new one
                // if the state has shrunk by more than an eighth since. Do the same if the
                // snapshot's size is unknown (0), because this process did not write it.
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
    use distdb_protocol::term::Term;

    use super::*;
    use crate::consensus::tests::{append, recover, voters_up_to};
    use crate::step::{Effects, Input, Protocol};

    /// D4: a member whose disk has no space for a snapshot refuses it only at the end of the
    /// transfer, and the disk may stay full for long.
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
