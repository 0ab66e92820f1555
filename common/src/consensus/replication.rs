//! A leader's side of replication (Raft §5.3, §5.4.2; thesis §10.2).

use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::{EntryId, Index, Match, Stamp};
use distdb_protocol::time::Time;

use crate::consensus::free_space::{cost, entries_for};
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::{Append, Appended, Message};
use crate::consensus::progress::{FollowerProgress, ReplicationPace};
use crate::consensus::slow_link_liveness::STILL_RECEIVING;
use crate::consensus::{Effects, Raft, RaftRole, RaftTimer, SendTiming, trace};
use crate::observe::Event;
use crate::step::Recipients;
use crate::step::held_effects::FlushSaveMode;

/// How long the leader may wait before it sends a new commit index to the followers. Under load,
/// new entries come within this time and carry the index along, so it needs no message of its own.
const COMMIT_HOLD_TIME_MAX: Duration = Duration::from_millis(2);

impl Raft {
    /// Appends a command to the log, and returns the id of its entry. The caller has checked that
    /// this node leads.
    pub fn propose(&mut self, stamp: Stamp, command: Bytes) -> EntryId {
        self.free_space.take(cost(command.len() + Entry::OVERHEAD));
        let payload = Payload::Written { stamp, command };
        let index = self.append(Entry { term: self.term, payload });
        EntryId { term: self.term, index }
    }

    /// At each heartbeat of the leader: steps down unless a majority has answered recently (thesis
    /// §6.2), and begins a heartbeat round. Also hands over the leadership if the disk is full or
    /// slow.
    pub(super) fn on_leader_heartbeat(&mut self, now: Time, effects: &mut Effects) {
        let timeout = self.config.election_timeout;
        let node = self.config.node;
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let is_active = |voter: NodeId| {
            voter == node
                || now.since(leader.since) < timeout
                || leader.progress.get(&voter).is_some_and(|p| p.is_active(now, timeout))
        };
        if !self.configurations.latest().is_majority(is_active) {
            effects.observe(Event::LoseQuorum { term: self.term.0 });
            self.become_follower(now, self.term, None, effects);
            return;
        }
        // Send a heartbeat in the next flush. This also recovers from a lost `Append`, because the
        // answer shows whether the member's log matches. That is cheaper than resending the
        // `Append`, which may be large and still in flight.
        leader.rounds.is_due = true;
        for progress in leader.progress.values_mut() {
            progress.messages = 0;
        }
        self.end_late_transfer(now);
        self.transfer_if_disk_full(now, effects);
        self.transfer_if_disk_slow(now, effects);
    }

    /// At the leader: sends the members the entries, commit index and heartbeat round that they
    /// lack.
    pub(super) fn replicate(&mut self, now: Time, effects: &mut Effects) {
        if !self.is_term_durable() && effects.saving != FlushSaveMode::Blocking {
            return;
        }
        let has_space = self.check_disks(now).is_ok();
        for member in self.choose_members(now) {
            if self.replicate_to(now, member, has_space, effects) {
                self.timers.set_first(RaftTimer::HeldBack, now + COMMIT_HOLD_TIME_MAX);
            }
        }
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.must_send_held_back = false;
            leader.had_space_at = if has_space { now } else { leader.had_space_at };
        }
    }

    /// Makes the leader send its commit index and entries at once if `member` lacks them, instead
    /// of delaying them for batching. Call it when a client of `member` is waiting for them.
    pub(crate) fn tell_commit(&mut self, member: NodeId) {
        let commit = self.commit_index;
        if let RaftRole::Leader(leader) = &self.role
            && leader
                .progress
                .get(&member)
                .is_some_and(|progress| progress.lacks(commit, commit, 0))
        {
            self.send_held_back();
        }
    }

    /// Whether this node leads, and has found where the member's log matches its own.
    pub fn is_streaming_to(&self, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        leader
            .progress
            .get(&member)
            .is_some_and(|progress| progress.pace == ReplicationPace::Stream)
    }

    /// Makes the next flush send the commit index and the entries that the leader has held back.
    pub(super) fn send_held_back(&mut self) {
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.must_send_held_back = true;
        }
    }

    /// Sends the member `to` its next entries, or starts a snapshot transfer. Also sends it a
    /// heartbeat if one is due.
    ///
    /// Returns true if the member has yet to be told the latest commit index. The leader briefly
    /// holds that index back, so that it can go out with the next entries and save a message.
    fn replicate_to(
        &mut self,
        now: Time,
        to: NodeId,
        has_space: bool,
        effects: &mut Effects,
    ) -> bool {
        let when = self.when_term_is_durable();
        let is_old = self.is_snapshot_old();
        let RaftRole::Leader(leader) = &mut self.role else { return false };
        let round = leader.rounds.last;
        let must_send_held_back = leader.must_send_held_back;
        let Some(progress) = leader.progress.get_mut(&to) else { return false };
        let last = self.log.last().index;
        let base = self.log.base().index;
        let commit = self.commit_index;
        let term = self.term;
        let is_traced = self.config.is_traced;
        let send = |prev, entries, effects: &mut Effects| {
            let append = Append { term, prev, entries, commit, round, has_space };
            if is_traced {
                effects.observe(trace::sent(to, &append));
            }
            send(to, Message::Append(append), when, effects);
        };
        if progress.next_index().previous() < base
            && progress.pace != ReplicationPace::Snapshot
            && self.snapshots.ensure_covers(base)
            && let Some(task) = self.snapshots.begin_sending(now, to, is_old)
        {
            progress.begin_snapshot(self.snapshots.index);
            // The member will need the entries after the snapshot, so they must stay in memory. But
            // entries up to `stored_by_all` may be dropped. If the member has just joined, that
            // index was computed without it, and may be past the snapshot. So lower it.
            self.stored_by_all = self.stored_by_all.min(self.snapshots.index);
            effects.observe(Event::SendSnapshot { to });
            effects.task(task);
        }
        while progress.can_send() && progress.next_index() <= last {
            let from = progress.next_index();
            let Some(prev) = self.log.id_at(from.previous()) else { break };
            let entries = entries_for(progress, &self.log, has_space);
            if entries.is_empty() {
                break;
            }
            let bytes = entries.iter().map(Entry::bytes).sum();
            let end = Index(prev.index.0 + entries.len() as u64);
            progress.on_sent(end, bytes);
            progress.delay.on_sent(now, end);
            progress.on_append_sent(round, commit);
            send(prev, entries, effects);
        }
        let prev = progress.last_sent().min(last).max(base);
        let prev = self.log.id_at(prev).expect("it is between the log's ends");
        let is_begun = progress.round_sent < round;
        let is_new = progress.commit_sent < commit;
        if is_begun {
            progress.on_append_sent(round, commit);
            send(prev, Vec::new(), effects);
        } else if is_new && must_send_held_back {
            progress.commit_sent = commit;
            send(prev, Vec::new(), effects);
        }
        progress.commit_sent < commit
    }

    pub(super) fn on_appended(
        &mut self,
        now: Time,
        from: NodeId,
        appended: Appended,
        effects: &mut Effects,
    ) {
        if appended.term > self.term {
            self.become_follower(now, appended.term, None, effects);
            return;
        }
        let last = self.log.last().index;
        let reported = self.progress_of(from);
        let RaftRole::Leader(leader) = &mut self.role else {
            return self.on_stray_answer(from, &appended, effects);
        };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if appended.term < self.term {
            return; // The answer is for an earlier term, even if this node led that one (R8).
        }
        progress.last_heard_at = Some(now);
        progress.free_space = appended.free_space;
        let is_stalled = reported == MemberProgress::Stalled;
        progress.last_working_at = if is_stalled { progress.last_working_at } else { now };
        if appended.round <= leader.rounds.last {
            progress.round = progress.round.max(appended.round);
        }
        match appended.outcome {
            Match::Up(index) if index <= last => {
                let is_new = progress.on_match(index);
                progress.delay.on_stored(now, index);
                if is_new {
                    progress.on_advanced(now, leader.rounds.last, reported, &self.log);
                    leader.steering.on_stored();
                }
                if appended.free_space.is_full() {
                    // The member's disk is full, so it will also reject the other messages in
                    // flight. Stop pipelining, and continue after its last stored entry.
                    progress.probe(progress.match_index().next());
                }
                effects.observe(appended_event(from, &appended, true, index));
                if is_new {
                    self.advance_commit(now, effects, SendTiming::Now);
                }
            }
            STILL_RECEIVING => self.on_still_receiving(now, from),
            Match::Up(_) => {}
            Match::Conflict { prev, hint } => {
                if progress.has_fallen_back(prev, appended.round) {
                    // The member has lost entries that it had acknowledged, as when its disk is
                    // restored from an older copy. Report that, and send the entries again.
                    let acknowledged = progress.match_index().0;
                    effects.observe(Event::FellBack { member: from, acknowledged });
                    let members = self.configurations.latest();
                    self.fell_back.retain(|member, _| members.get(*member).is_some());
                    self.fell_back.insert(from, now);
                    progress.forget_match(prev.next());
                }
                if progress.is_current_rejection(prev)
                    && !progress.may_precede_snapshot(appended.round)
                {
                    // Step back to the position that the follower has suggested in `hint`. That
                    // skips all entries of a conflicting term at once, instead of one per round
                    // trip (Raft §5.3).
                    let index = hint.index.min(prev.min(progress.next_index()).previous());
                    progress.probe(self.log.last_up_to_term(index, hint.term).next());
                }
                if self.config.is_traced {
                    effects.observe(appended_event(from, &appended, false, prev));
                }
            }
        }
        self.on_position(now, from);
        self.compare_checkpoint(now, from, appended.checkpoint, effects);
        self.hand_over_if_ready(effects);
    }

    /// Advances the commit index to the last entry that a majority has on disk, if that entry is of
    /// the current term. That commits all earlier entries too.
    ///
    /// A majority is not enough for an entry of an older term, which could still be overwritten
    /// (Raft paper, §5.4.2 and Figure 8; R2 in `spec/PROPERTIES.md`). This function is the action
    /// `AdvanceCommit` in `spec/Raft.tla`.
    pub(super) fn advance_commit(&mut self, now: Time, effects: &mut Effects, when: SendTiming) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let node = self.config.node;
        let durable = self.durable;
        let stored = |voter: NodeId| {
            if voter == node {
                return durable;
            }
            leader.progress.get(&voter).map_or(Index(0), FollowerProgress::match_index)
        };
        let index = self.configurations.latest().stored_by_majority(stored);
        if index > self.commit_index && self.term_of(index) == self.term {
            self.commit_up_to(now, index, when, effects);
        }
    }

    /// Sends a message to a node, if it is connected.
    pub(super) fn send_if_connected(
        &self,
        to: NodeId,
        message: Message,
        when: SendTiming,
        effects: &mut Effects,
    ) {
        if self.peers.contains_key(&to) {
            send(to, message, when, effects);
        }
    }

    /// Sends a message that depends on no unsynced state except the current term: at once if the
    /// term is durable, or else after the sync.
    pub(super) fn send_in_term(&self, to: NodeId, message: Message, effects: &mut Effects) {
        send(to, message, self.when_term_is_durable(), effects);
    }

    pub(super) fn when_term_is_durable(&self) -> SendTiming {
        if self.is_term_durable() { SendTiming::Now } else { SendTiming::AfterSync }
    }
}

pub(super) fn send(to: NodeId, message: Message, when: SendTiming, effects: &mut Effects) {
    match when {
        SendTiming::Now => effects.send_early(Recipients::One(to), message),
        SendTiming::AfterSync => effects.send(to, message),
    }
}

fn appended_event(from: NodeId, appended: &Appended, ok: bool, Index(index): Index) -> Event {
    let term = appended.term.0;
    let round = appended.round;
    Event::HandleAppended { from, term, round, ok, index }
}
