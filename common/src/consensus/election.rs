//! Elections (Raft §5.2, §5.4.1; thesis §9.6, §4.2.3).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{Ballot, EntryId, Index, Term};
use distdb_protocol::time::{Time, micros};
use rand_chacha::rand_core::Rng;

use crate::cluster::hello::PROTOCOL;
use crate::consensus::disk_latency::LeaderDiskLatency;
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::Message;
use crate::consensus::observers::feeder_assignment::ObserverFeederAssignment;
use crate::consensus::placement::Steering;
use crate::consensus::progress::FollowerProgress;
use crate::consensus::read_index::HeartbeatRounds;
use crate::consensus::replication::send;
use crate::consensus::{Effects, LeaderState, Raft, RaftRole, RaftTimer, SendTiming, Standing};
use crate::observe::{Event, RaftEvent};
use crate::step::Recipients;

/// The longest election timeout of a node that is waiting to shut down and has no leader, as after
/// a failed leadership transfer. The node may be waiting for a leader to promote another voter in
/// its place. The daemon has only seconds to stop, so the election must come quickly.
const STOPPING_TIMEOUT_MAX: Duration = Duration::from_millis(400);

impl Raft {
    /// "If a follower receives no communication over a period of time called the election timeout,
    /// then it assumes there is no viable leader and begins an election" (§5.2).
    pub(super) fn on_election_timeout(&mut self, now: Time, effects: &mut Effects) {
        if self.leads() {
            return;
        }
        if let RaftRole::Follower { leader: Some(_) } = self.role {
            self.role = RaftRole::Follower { leader: None };
        }
        if self.may_lead() && self.is_vote_durable() && !self.postpones_campaign(now) {
            self.campaign(now, effects);
        } else {
            self.report_feeder_failure(now, None, effects);
            self.restart_election_timer(now);
        }
    }

    /// Whether this node may run for leader. It must be a voter, support the cluster version, and
    /// not be about to stop. It also must not have been removed, or have a diverged state machine.
    pub(super) fn may_lead(&self) -> bool {
        self.configuration().is_voter(self.config.node)
            && self.standing == Standing::Good
            && !self.is_retiring
            && self.configuration().version() <= PROTOCOL
    }

    /// Begins a pre-vote: asks the voters whether this node could win an election, without changing
    /// any term (thesis §9.6).
    pub(super) fn campaign(&mut self, now: Time, effects: &mut Effects) {
        let votes = BTreeSet::from([self.config.node]);
        let real_votes = match &mut self.role {
            RaftRole::Candidate { votes, .. } => Some(std::mem::take(votes)),
            RaftRole::PreCandidate { real_votes, .. } => real_votes.take(),
            RaftRole::Follower { .. } | RaftRole::Leader(_) => None,
        };
        self.role = RaftRole::PreCandidate { votes, real_votes, is_withdrawn: false };
        effects.observe(Event::BecomePreCandidate { term: self.term.0 });
        self.restart_election_timer(now);
        if self.has_won() {
            self.become_candidate(now, Ballot::Real, effects);
        } else {
            let term = Term(self.term.0 + 1);
            let message = Message::RequestVote { term, last: self.log.last(), ballot: Ballot::Pre };
            effects.send_early(self.other_voters(), message);
        }
    }

    /// "To begin an election, a follower increments its current term and transitions to candidate
    /// state. It then votes for itself and issues RequestVote RPCs" (§5.2).
    pub(super) fn become_candidate(&mut self, now: Time, ballot: Ballot, effects: &mut Effects) {
        self.term = Term(self.term.0 + 1);
        self.voted_for = Some(self.config.node);
        self.unsaved.vote = true;
        self.round = 0;
        self.acknowledgement = None;
        let votes = BTreeSet::from([self.config.node]);
        self.role = RaftRole::Candidate { votes, refusals: BTreeSet::new() };
        let last = self.log.last();
        effects.observe(Event::BecomeCandidate { term: self.term.0, last });
        self.restart_election_timer(now);
        if self.has_won() {
            self.become_leader(now, effects);
            return;
        }
        let term = self.term;
        for voter in self.other_voters().as_slice() {
            effects.send(*voter, Message::RequestVote { term, last, ballot });
        }
    }

    fn has_won(&self) -> bool {
        let (RaftRole::PreCandidate { votes, .. } | RaftRole::Candidate { votes, .. }) = &self.role
        else {
            return false;
        };
        self.configuration().is_majority(|voter| votes.contains(&voter))
    }

    pub(super) fn other_voters(&self) -> Recipients {
        let voters = self.configuration().voters();
        Recipients::Each(voters.filter(|voter| *voter != self.config.node).collect())
    }

    pub(super) fn on_request_vote(
        &mut self,
        now: Time,
        from: NodeId,
        term: Term,
        last: EntryId,
        ballot: Ballot,
        effects: &mut Effects,
    ) {
        // "If a server receives a RequestVote request within the minimum election timeout of
        // hearing from a current leader, it does not update its term or grant its vote" (thesis
        // §4.2.3), unless that leader has asked for the election (§3.10).
        let is_led = ballot != Ballot::Transfer && self.hears_leader(now);
        if is_led && term >= self.term {
            return;
        }
        // Ignore a pre-vote while this node is still syncing its term or vote to disk. The node is
        // then in the middle of an election, which a new one would disrupt.
        if ballot == Ballot::Pre && !self.is_vote_durable() {
            return;
        }
        if ballot != Ballot::Pre && term > self.term {
            self.become_follower(now, term, None, effects);
        }
        let granted = match ballot {
            Ballot::Pre => term > self.term && self.is_up_to_date(last),
            Ballot::Real | Ballot::Transfer => {
                let is_free = self.voted_for.is_none_or(|candidate| candidate == from);
                term == self.term && is_free && self.is_up_to_date(last)
            }
        };
        let at = self.term.0;
        let asked = term.0;
        effects.observe(Event::HandleRequestVote { from, term: at, asked, ballot, granted });
        if granted && ballot != Ballot::Pre {
            self.voted_for = Some(from);
            self.unsaved.vote = true;
            self.role = RaftRole::Follower { leader: None };
            // Restart the election timer only for a granted vote, not for every vote request (Raft
            // paper, Figure 2; R4 in `spec/PROPERTIES.md`).
            self.restart_election_timer(now);
        }
        if granted && ballot == Ballot::Pre {
            self.defer_to(from, last);
        }
        let term = if granted { term } else { self.term };
        let when = if ballot == Ballot::Pre { SendTiming::Now } else { SendTiming::AfterSync };
        send(from, Message::Vote { term, ballot, granted }, when, effects);
    }

    /// Abandons this node's pre-vote, until its next election timeout, if `rival` has a newer log
    /// or a lower id.
    ///
    /// This breaks the tie when two nodes start a pre-vote at the same time, which is common on
    /// slow links. Otherwise both would win their pre-votes, and then split the real vote.
    fn defer_to(&mut self, rival: NodeId, last: EntryId) {
        let is_preferred = last > self.log.last() || rival < self.config.node;
        if is_preferred && let RaftRole::PreCandidate { is_withdrawn, .. } = &mut self.role {
            *is_withdrawn = true;
        }
    }

    /// Whether this node leads, or has heard from its leader within the election timeout.
    fn hears_leader(&self, now: Time) -> bool {
        match &self.role {
            RaftRole::Leader(_) => true,
            RaftRole::Follower { leader: Some(_) } => {
                now.since(self.leader_heard_at) < self.leader_timeout()
            }
            RaftRole::Follower { leader: None }
            | RaftRole::PreCandidate { .. }
            | RaftRole::Candidate { .. } => false,
        }
    }

    /// "If the logs have last entries with different terms, then the log with the later term is
    /// more up-to-date. If the logs end with the same term, then whichever log is longer" (§5.4.1).
    fn is_up_to_date(&self, candidate: EntryId) -> bool {
        candidate >= self.log.last()
    }

    pub(super) fn on_vote(
        &mut self,
        now: Time,
        from: NodeId,
        term: Term,
        ballot: Ballot,
        granted: bool,
        effects: &mut Effects,
    ) {
        if !granted && term > self.term {
            self.become_follower(now, term, None, effects);
            return;
        }
        let next = Term(self.term.0 + 1);
        if let RaftRole::PreCandidate { real_votes: Some(votes), .. } = &mut self.role
            && ballot != Ballot::Pre
            && term == self.term
            && granted
        {
            self.role =
                RaftRole::Candidate { votes: std::mem::take(votes), refusals: BTreeSet::new() };
        }
        match &mut self.role {
            RaftRole::PreCandidate { votes, is_withdrawn: false, .. }
                if ballot == Ballot::Pre && term == next && granted =>
            {
                votes.insert(from);
                if self.has_won() {
                    self.become_candidate(now, Ballot::Real, effects);
                }
            }
            RaftRole::Candidate { votes, .. }
                if ballot != Ballot::Pre && term == self.term && granted =>
            {
                votes.insert(from);
                self.trace(effects, |_| RaftEvent::HandleVote { from, term: term.0 });
                if self.has_won() {
                    self.become_leader(now, effects);
                }
            }
            RaftRole::Candidate { refusals, .. } if ballot != Ballot::Pre && term == self.term => {
                refusals.insert(from);
                self.retry_if_split(now);
            }
            // A refused pre-vote, or an answer to an earlier request.
            RaftRole::PreCandidate { .. }
            | RaftRole::Candidate { .. }
            | RaftRole::Follower { .. }
            | RaftRole::Leader(_) => {}
        }
    }

    /// Handles a split vote (Raft §5.2). If too many voters have refused or are disconnected, this
    /// candidate can't win. It then retries after a short random pause, instead of a whole election
    /// timeout.
    fn retry_if_split(&mut self, now: Time) {
        let RaftRole::Candidate { refusals, .. } = &self.role else { return };
        let is_reachable = |voter| voter == self.config.node || self.peers.contains_key(&voter);
        let may_grant = |voter| is_reachable(voter) && !refusals.contains(&voter);
        if !self.configuration().is_majority(may_grant) {
            let soon = self.random_duration(self.config.heartbeat_interval * 2);
            self.timers.set(RaftTimer::Election, now + soon);
        }
    }

    fn become_leader(&mut self, now: Time, effects: &mut Effects) {
        effects.observe(Event::BecomeLeader { term: self.term.0 });
        let last = self.log.last().index;
        let others = self.configuration().members().map(|(node, _)| node);
        let others = others.filter(|node| *node != self.config.node);
        // Treat all members as not heard from yet. A leader that hears from no majority steps down,
        // but a new leader first gives the voters a whole election timeout to answer.
        let progress: BTreeMap<_, _> =
            others.map(|node| (node, FollowerProgress::new(now, last))).collect();
        self.role = RaftRole::Leader(Box::new(LeaderState {
            first: last.next(),
            progress,
            rounds: HeartbeatRounds::default(),
            transfer: None,
            must_send_held_back: false,
            state_comparisons: BTreeMap::new(),
            since: now,
            had_space_at: now,
            disk: LeaderDiskLatency::default(),
            feeders: ObserverFeederAssignment::default(),
            steering: Steering::default(),
            has_handed_over: false,
            next_transfer_at: now,
        }));
        self.timers.cancel(RaftTimer::Election);
        self.timers.set(RaftTimer::Heartbeat, now);
        self.pass_on_absences(now, self.config.node, effects);
        // Begin the term with a no-op entry. Until an entry of its own term is committed, a new
        // leader does not know the commit index, and can't answer reads (Raft paper, §8; R3 in
        // `spec/PROPERTIES.md`).
        self.append(Entry { term: self.term, payload: Payload::Noop });
    }

    /// Makes this node a follower of `leader` in `term`. Adopting a later term clears the vote
    /// (Raft §5.1).
    pub(super) fn become_follower(
        &mut self,
        now: Time,
        term: Term,
        leader: Option<NodeId>,
        effects: &mut Effects,
    ) {
        assert!(term >= self.term, "terms never fall");
        if term > self.term {
            self.term = term;
            self.voted_for = None;
            self.unsaved.vote = true;
            self.round = 0;
            self.acknowledgement = None;
            self.trace(effects, |_| RaftEvent::UpdateTerm { term: term.0 });
        }
        let was_leader_or_candidate = !matches!(self.role, RaftRole::Follower { .. });
        let is_new_leader =
            !matches!(self.role, RaftRole::Follower { leader: known } if known == leader);
        self.role = RaftRole::Follower { leader };
        if was_leader_or_candidate {
            effects.observe(Event::StepDown { term: self.term.0 });
            self.restart_election_timer(now);
        }
        if let Some(leader) = leader.filter(|_| is_new_leader) {
            effects.observe(Event::Follow { term: self.term.0, leader });
            self.pass_on_absences(now, leader, effects);
        }
    }

    /// The election timeout to use while following the current leader. If that leader sends
    /// heartbeats less often than this node would, the timeout is longer than the configured one.
    pub(super) fn leader_timeout(&self) -> Duration {
        let RaftRole::Follower { leader: Some(leader) } = &self.role else {
            return self.config.election_timeout;
        };
        self.peers.get(leader).copied().unwrap_or(self.config.election_timeout)
    }

    /// Restarts the election timer with a new random timeout (§5.2; R24).
    pub(super) fn restart_election_timer(&mut self, now: Time) {
        let mut timeout = self.leader_timeout();
        if self.leader().is_none() && self.is_stop_waiting() {
            timeout = timeout.min(STOPPING_TIMEOUT_MAX);
        }
        let after = self.relay_timeout() + timeout + self.random_duration(timeout / 2);
        self.timers.set(RaftTimer::Election, now + after);
    }

    /// A random duration below `most`.
    pub(super) fn random_duration(&mut self, most: Duration) -> Duration {
        let microseconds = micros(most).max(1);
        Duration::from_micros(self.rng.next_u64() % microseconds)
    }

    /// Appends an entry to the log in memory, and marks it as unsaved.
    pub(super) fn append(&mut self, entry: Entry) -> Index {
        let index = self.log.append(entry);
        self.unsaved.log_from(index);
        index
    }
}
