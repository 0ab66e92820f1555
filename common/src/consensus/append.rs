//! A follower's side of replication (Raft §5.3), and the rule by which a non-voter gets committed
//! entries from a member other than the leader.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index, Match, Term};
use distdb_protocol::time::Time;

use crate::consensus::free_space::{APPEND_BYTES_MAX, cost};
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::{Append, Appended, Message};
use crate::consensus::replication::send;
use crate::consensus::{Effects, Raft, SendTiming, Standing};
use crate::observe::Event;

/// A response to AppendEntries that this follower has yet to send to the current leader, typically
/// because the entries are not on its disk yet.
#[derive(Debug)]
pub(super) struct PendingAppendAck {
    leader: NodeId,
    /// The index up to which this follower's log matches the leader's. It acknowledges the entries
    /// up to here only as they reach its disk.
    matched: Index,
    /// The last durable index that this follower has reported to the leader. Comparing with it
    /// shows whether there is progress to report. It starts at the follower's durable index.
    reported: Index,
    /// The rejection to send to the leader, if its last entries did not match this node's log.
    conflict: Option<Match>,
    /// Whether to respond to the leader even if no more entries have reached the disk. Set when the
    /// logs don't match, or when a new round of heartbeats arrives: the leader needs the response
    /// to confirm reads, or to see that this follower is alive.
    is_urgent: bool,
    /// Whether the leader's last message had no entries.
    is_idle: bool,
}

/// What a node has done with the committed entries that its feeder sent. A feeder is a member that
/// relays the log to non-voters in place of the leader.
#[derive(Debug, Clone, Copy)]
pub(super) enum FedOutcome {
    /// The relayed entries were ignored, because this node is a voter, and voters accept entries
    /// only from the leader.
    Ignored,
    /// The relayed entries were accepted, and this node has committed those that it appended. If
    /// its disk was too full, that may be only some of them, or none.
    Committed,
    /// The relayed entries were rejected, because this node's log lacks the entry that precedes
    /// them.
    Gap,
    /// The relayed entries contradict entries that this node has committed. No error is reported
    /// here, because the leader will find the contradiction too.
    Contradiction,
}

impl Raft {
    pub(super) fn on_append(
        &mut self,
        now: Time,
        from: NodeId,
        append: Append,
        effects: &mut Effects,
    ) {
        if append.term < self.term {
            // "If a server receives a request with a stale term number, it rejects the request"
            // (§5.1); the answer carries the term, and the old leader steps down.
            self.acknowledge_at_once(from, append.round, effects);
            return;
        }
        if append.term == self.term && self.leads() {
            return; // Two leaders in a term: the peer is broken (§5.2).
        }
        self.become_follower(now, append.term, Some(from), effects);
        self.leader_heard_at = now;
        self.relay.leader = Some(from);
        self.restart_election_timer(now);
        let Append { term, prev, entries, commit, round, has_space } = append;
        self.leader_has_space = has_space;
        self.leader_commit = commit;
        let count = entries.len();
        let outcome = match self.accept_entries(prev, entries, has_space) {
            Ok(outcome) => outcome,
            Err(CommittedEntryConflict) => {
                if self.standing != Standing::Diverged {
                    effects.observe(Event::Contradiction { from, index: prev.index.0 });
                }
                // The leader contradicts a committed entry, so either the leader or this node was
                // restored from an older copy. This node's state can't be trusted.
                self.on_diverged(now, prev.index, effects);
                return;
            }
        };
        effects.observe(Event::HandleAppend {
            from,
            term: term.0,
            prev,
            entries: count,
            commit: commit.0,
            round,
            outcome,
        });
        if let Match::Up(index) = outcome {
            // "set commitIndex = min(leaderCommit, index of last new entry)" (Figure 2; R7).
            // Entries after the last new one may come from another leader.
            self.commit_up_to(now, commit.min(index), SendTiming::Now, effects);
        }
        if count > 0 {
            self.set_feeder(now, None, effects);
        }
        // A non-voter may get its entries from another member (its feeder), and so be further along
        // than this message shows. Committed entries are in the leader's log too, so report a match
        // at least up to this node's commit index.
        let outcome = match outcome {
            Match::Up(index) if self.feeder().is_some() => Match::Up(index.max(self.commit_index)),
            Match::Up(_) | Match::Conflict { .. } => outcome,
        };
        let is_urgent = round > self.round || matches!(outcome, Match::Conflict { .. });
        self.round = self.round.max(round);
        if is_urgent || count > 0 {
            self.prepare_answer(from, outcome, is_urgent, count == 0);
        }
    }

    /// Returns the entries after the index `after` that this node may relay to an observer in one
    /// message. Only committed entries are returned, because the observer commits all that is
    /// relayed to it ([rule 9](crate::consensus)).
    pub(super) fn committed_entries_after(&self, after: Index) -> Vec<Entry> {
        let committed = self.commit_index.0.saturating_sub(after.0);
        let mut entries = self.log.slice(after.next(), APPEND_BYTES_MAX);
        entries.truncate(usize::try_from(committed).unwrap_or(usize::MAX));
        entries
    }

    /// On a non-voter, appends and commits the entries that another member has relayed in place of
    /// the leader. Only committed entries are relayed ([rule 9](crate::consensus)). As with
    /// AppendEntries, this may raise the term and truncate the log. Spec: TraceHandleFed.
    pub(super) fn append_fed(
        &mut self,
        now: Time,
        from: NodeId,
        fed: Append,
        effects: &mut Effects,
    ) -> FedOutcome {
        if self.configuration().is_voter(self.config.node) {
            return FedOutcome::Ignored;
        }
        if fed.term > self.term {
            // Adopt the sender's term, so that this node rejects leaders of earlier terms from now
            // on. The relayed entries may overwrite entries that such a leader has sent.
            self.become_follower(now, fed.term, None, effects);
        }
        let traced = self.traced_fed(from, &fed);
        match self.accept_entries(fed.prev, fed.entries, fed.has_space) {
            Ok(Match::Up(index)) => {
                if let Some(event) = traced {
                    effects.observe(event(index));
                }
                self.commit_up_to(now, index, SendTiming::Now, effects);
                FedOutcome::Committed
            }
            Ok(Match::Conflict { .. }) => FedOutcome::Gap,
            Err(CommittedEntryConflict) => FedOutcome::Contradiction,
        }
    }

    /// Appends the received `entries` after `prev`, and returns how far the log matches the
    /// sender's. An existing entry is removed only if it conflicts with a new one, so a delayed
    /// message can't delete newer entries (R6 in `spec/PROPERTIES.md`). `has_space` is the sender's
    /// report on whether the cluster has disk space for writes.
    fn accept_entries(
        &mut self,
        prev: EntryId,
        entries: Vec<Entry>,
        has_space: bool,
    ) -> Result<Match, CommittedEntryConflict> {
        let base = self.log.base();
        let end = Index(prev.index.0 + entries.len() as u64);
        let mut at = prev.index;
        let mut entries = entries.into_iter();
        if at < base.index {
            // Skip the received entries that this node has already compacted out of its log. They
            // were committed, so they can't differ from the sender's.
            let known = usize::try_from(base.index.0 - at.0).unwrap_or(usize::MAX);
            for _ in entries.by_ref().take(known) {}
            at = base.index;
        } else if self.log.term_at(at) != Some(prev.term) {
            let hint = self.log.last_up_to_term(at.previous(), prev.term);
            let hint = self.log.id_at(hint).unwrap_or(base);
            return Ok(Match::Conflict { prev: at, hint });
        }
        while let Some(entry) = entries.next() {
            let index = at.next();
            if self.log.term_at(index) == Some(entry.term) {
                at = index;
                continue;
            }
            if !self.has_space_for(&entry, has_space) {
                let rest = entries.map(|entry| cost(entry.bytes())).sum::<u64>();
                self.rejected_entries = (self.term, index, cost(entry.bytes()) + rest);
                break; // The entries before this one are still acknowledged.
            }
            if index <= self.log.last().index {
                // "If an existing entry conflicts with a new one, delete the existing entry and
                // all that follow it" (Figure 2).
                self.truncate_log(index)?;
            }
            self.append_received(index, entry)?;
            at = index;
        }
        Ok(Match::Up(at.min(end).max(base.index.min(self.commit_index))))
    }

    fn append_received(
        &mut self,
        index: Index,
        entry: Entry,
    ) -> Result<(), CommittedEntryConflict> {
        if entry.term < self.log.last().term {
            return Err(CommittedEntryConflict);
        }
        if let Payload::Configuration(configuration) = &entry.payload {
            // "a server always uses the latest configuration in its log" (thesis §4.1; case M1 in
            // `spec/PROPERTIES.md`).
            self.configurations.append(index, (**configuration).clone());
        }
        self.append(entry);
        Ok(())
    }

    fn truncate_log(&mut self, from: Index) -> Result<(), CommittedEntryConflict> {
        if from <= self.commit_index {
            return Err(CommittedEntryConflict);
        }
        self.log.truncate(from);
        self.configurations.truncate(from);
        self.unsaved.log_from(from);
        self.limit_durable_to(from.previous());
        Ok(())
    }

    pub(super) fn commit_up_to(
        &mut self,
        now: Time,
        index: Index,
        when: SendTiming,
        effects: &mut Effects,
    ) {
        if index <= self.commit_index {
            return;
        }
        let before = std::mem::replace(&mut self.commit_index, index);
        effects.observe(Event::AdvanceCommit { index: index.0 });
        for (index, configuration) in self.configurations.between(before, index) {
            self.on_configuration_committed(now, index, &configuration, when, effects);
        }
    }

    /// Prepares the response to AppendEntries that the next flush sends to the leader. If an
    /// earlier response is still unsent, merges the two, keeping the higher match index.
    fn prepare_answer(&mut self, leader: NodeId, outcome: Match, is_urgent: bool, is_idle: bool) {
        let before = self.acknowledgement.take().filter(|before| before.leader == leader);
        let (matched, reported, was_urgent) = before
            .map_or((Index(0), self.durable, false), |ack| {
                (ack.matched, ack.reported, ack.is_urgent)
            });
        let (matched, conflict) = match outcome {
            Match::Up(index) => (matched.max(index), None),
            Match::Conflict { .. } => (matched, Some(outcome)),
        };
        let is_urgent = is_urgent || was_urgent;
        self.acknowledgement =
            Some(PendingAppendAck { leader, matched, reported, conflict, is_urgent, is_idle });
    }

    /// Reports to the leader how much of its log is durable on this node, if more has become
    /// durable or the leader waits for an answer.
    pub(super) fn acknowledge(&mut self, when: SendTiming, effects: &mut Effects) {
        let is_term_durable = self.is_term_durable();
        let Some(owed) = self.acknowledgement.as_mut().filter(|_| is_term_durable) else { return };
        let stored = owed.matched.min(self.durable);
        let is_complete = stored == owed.matched;
        if !is_complete && !owed.is_urgent && stored <= owed.reported {
            return;
        }
        let leader = owed.leader;
        let is_idle = owed.is_idle;
        let outcome = owed.conflict.take().unwrap_or(Match::Up(stored));
        owed.reported = stored;
        owed.is_urgent = false;
        owed.is_idle = false;
        self.acknowledgement.take_if(|_| is_complete);
        let checkpoint = self.checkpoint(is_idle);
        let term = self.term;
        let round = self.round;
        let free_space = self.free_space;
        let appended = Appended { term, round, outcome, checkpoint, free_space };
        self.trace_appended(leader, &appended, effects);
        send(leader, Message::Appended(appended), when, effects);
    }

    /// Answers the leader of an earlier term, which only needs to learn the current term.
    fn acknowledge_at_once(&self, leader: NodeId, round: u64, effects: &mut Effects) {
        let outcome = Match::Up(Index(0));
        let term = self.term;
        let free_space = self.free_space;
        let appended = Appended { term, round, outcome, checkpoint: None, free_space };
        self.send_in_term(leader, Message::Appended(appended), effects);
    }

    /// The term of the entry at `index`; 0 if it is not in the log.
    pub(super) fn term_of(&self, index: Index) -> Term {
        self.log.term_at(index).unwrap_or_default()
    }
}

/// A message contradicts committed entries, so either its sender or this node is broken. No
/// committed entry was changed.
#[derive(Debug)]
struct CommittedEntryConflict;
