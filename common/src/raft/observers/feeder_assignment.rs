//! A leader's side of [feeding](super::feeding): it assigns each observer a feeder, and polls the
//! observers in rotation.
//!
//! The leader feeds a member itself until the member has caught up, while it is a candidate for
//! promotion, and if no other feeder can. Only the leader sends snapshots. The leader reviews the
//! tree at each heartbeat. A member is unfit to feed if it has not caught up, lags, or leaves a
//! poll unanswered. It is also unfit if an observer has reported it and it has not answered since.
//!
//! A slow transfer is limited by the link of either the feeder or the observer, and that member
//! answers the leader later than usual. If it is the feeder, the observer gets another feeder at
//! once. If it is the observer, a second copy would only compete with the first for its link.
//!
//! A poll is an `Append` without entries. At cluster version 1, each observer is polled at each
//! heartbeat, since it has no other contact with the leader. From version 2 on,
//! [`super::heartbeat_relay`] keeps that contact, and the number of polls does not depend on the
//! number of observers.
//!
//! At cluster version 1, the leader feeds an observer itself if either end of the transfer is slow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::message::{Append, Message, Relayed};
use crate::raft::observers::tree::{self, FED_MAX, ObserverNeedingFeeder};
use crate::raft::progress::{FollowerProgress, ReplicationPace};
use crate::raft::replication::send;
use crate::raft::{Effects, Raft, RaftRole, trace};
use crate::term::Index;
use crate::time::{Time, millis};

/// A member lags if it lacks an entry that was committed this many heartbeats ago.
const LAG_BEATS: usize = 10;

/// If no follower can feed, this many observers become the roots of the tree, so that one may fail.
const ROOTS: usize = 2;

/// The most observers that are polled in rotation at one heartbeat while entries are being
/// committed.
const POLLS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(in crate::raft) struct ObserverFeederAssignment {
    /// The commit index at the last [`LAG_BEATS`] heartbeats, the latest last.
    commits: VecDeque<Index>,
    /// The observer that was last polled in the rotation.
    polled: Option<NodeId>,
    /// The number of heartbeats that were sent down the tree, and when the last one was sent.
    relayed: (usize, Time),
    /// Until this time, feeders are not blamed for missing heartbeats, because this leader sent one
    /// late.
    excused_until: Time,
}

impl ObserverFeederAssignment {
    /// The commit index of [`LAG_BEATS`] heartbeats ago. A member that lacks this entry lags.
    fn overdue(&self) -> Index {
        let oldest = self.commits.front().filter(|_| self.commits.len() == LAG_BEATS);
        oldest.copied().unwrap_or_default()
    }
}

impl Raft {
    /// At each heartbeat of the leader: rebuilds the tree of observers, polls some of them, and
    /// sends a heartbeat down the tree if one is due.
    pub(in crate::raft) fn assign_feeders(&mut self, now: Time, effects: &mut Effects) {
        let members = self.configuration();
        if !self.leads() || members.len() == members.voters().count() {
            return;
        }
        let committed = self.review_members(now);
        let roots = self.roots(now);
        let tree = tree::arrange(&roots, &self.observers(now, &roots, committed));
        let is_changed = self.assign(&tree, effects);
        let is_relayed = self.has_relay() && !tree.is_empty() && self.begin_relay(now, is_changed);
        let polls = self.choose_polls(is_relayed);
        if is_relayed || !polls.is_empty() {
            // Observers answer or relay a heartbeat only if its round is new.
            self.begin_due_round();
            self.poll(now, &polls, effects);
        }
        if is_relayed {
            let feeders = roots.iter().filter(|root| tree.values().any(|feeder| feeder == *root));
            for root in feeders {
                self.relay_to(now, *root, effects);
            }
            self.remind_directly_fed(effects);
        }
    }

    /// Updates each member's lag and avoided feeders. Returns the commit index at the previous
    /// heartbeat.
    fn review_members(&mut self, now: Time) -> Index {
        let RaftRole::Leader(leader) = &mut self.role else { return self.commit_index };
        let overdue = leader.feeders.overdue();
        let timeout = self.config.election_timeout;
        for progress in leader.progress.values_mut() {
            let matched = progress.match_index();
            progress.feed.expire_avoided_feeders(now, |feeder| self.peers.contains_key(feeder));
            match progress.pace {
                ReplicationPace::Stream => {
                    progress.feed.on_position(now, matched, overdue, timeout);
                    // Time the round that this heartbeat begins.
                    progress.feed.round_trip.on_sent(now, leader.rounds.last + 1);
                }
                // An observer that was not polled owes no answer, so it still counts as alive.
                ReplicationPace::Fed if !progress.feed.is_polled => {
                    progress.last_heard_at = Some(now);
                }
                ReplicationPace::Fed
                | ReplicationPace::Probe { .. }
                | ReplicationPace::Snapshot => {}
            }
        }
        let commits = &mut leader.feeders.commits;
        let last = commits.back().copied().unwrap_or(self.commit_index);
        if commits.len() == LAG_BEATS {
            commits.pop_front();
        }
        commits.push_back(self.commit_index);
        last
    }

    fn can_feed(&self, now: Time, member: NodeId, progress: &FollowerProgress) -> bool {
        self.progress_of(member) == MemberProgress::CaughtUp
            && progress.is_active(now, self.config.election_timeout)
            && progress.pace != ReplicationPace::Snapshot
            && !progress.free_space.is_full()
            && !progress.feed.lags(now)
    }

    /// The members at the top of the tree: the followers that can feed or, if there are none, a few
    /// observers.
    fn roots(&self, now: Time) -> Vec<NodeId> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let can_feed = |id: &NodeId| {
            leader.progress.get(id).is_some_and(|progress| self.can_feed(now, *id, progress))
        };
        let mut roots: Vec<_> = self.configuration().voters().filter(can_feed).collect();
        if roots.is_empty() {
            roots.extend(leader.progress.keys().copied().filter(can_feed));
            roots.sort_by_key(|id| leader.progress[id].pace == ReplicationPace::Fed);
            roots.truncate(ROOTS);
        }
        roots
    }

    /// The members that may get their entries from a feeder instead of the leader. A member that
    /// has no feeder yet must have the entry `committed`.
    fn observers(
        &self,
        now: Time,
        roots: &[NodeId],
        committed: Index,
    ) -> Vec<ObserverNeedingFeeder<'_>> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let members = self.configuration();
        // The leader keeps feeding the candidates for promotion, so that it learns promptly when
        // they have stored the entry that tests their disks.
        let candidates = &leader.steering.successors;
        // While the cluster lacks a voter, the observers count as learners. If there are many, they
        // stay in the tree anyway.
        let are_many = members.len() - members.voters().count() > FED_MAX;
        let may_be_fed = |(id, progress): &(&NodeId, &FollowerProgress)| {
            (progress.pace == ReplicationPace::Fed
                || progress.pace == ReplicationPace::Stream && progress.match_index() >= committed)
                && (members.is_observer(**id) || are_many && !members.is_voter(**id))
                && self.peers.contains_key(*id)
                && !(roots.contains(*id) || candidates.contains(*id) || self.is_losing_vote(**id))
                && !(progress.free_space.is_full() || progress.feed.needs_leader(now))
        };
        let observers =
            leader.progress.iter().filter(may_be_fed).map(|(id, progress)| ObserverNeedingFeeder {
                node: *id,
                feeder: progress.feed.feeder,
                is_fit: self.can_feed(now, *id, progress),
                avoided: progress.feed.avoided(),
                reachable: progress.feed.reachable.as_ref(),
            });
        observers.collect()
    }

    /// Gives each member its feeder from `tree`; the leader feeds those that are not in it. Returns
    /// whether any feeder has changed.
    fn assign(&mut self, tree: &BTreeMap<NodeId, NodeId>, effects: &mut Effects) -> bool {
        let has_relay = self.has_relay();
        let when = self.when_term_is_durable();
        let own = self.config.node;
        let RaftRole::Leader(leader) = &mut self.role else { return false };
        let mut is_changed = false;
        for (member, progress) in &mut leader.progress {
            let feeder = tree.get(member).copied();
            if progress.set_feeder(feeder) {
                is_changed = true;
                if feeder.is_none() && has_relay && self.peers.contains_key(member) {
                    send(*member, Message::FeedFrom(own), when, effects);
                }
            }
        }
        is_changed
    }

    /// Returns whether this heartbeat is sent down the tree, and if so records that. One is sent in
    /// each election timeout, and whenever the tree `is_changed`.
    fn begin_relay(&mut self, now: Time, is_changed: bool) -> bool {
        let timeout = self.config.election_timeout;
        let heartbeat = self.config.heartbeat_interval;
        let RaftRole::Leader(leader) = &mut self.role else { return false };
        let (count, last) = leader.feeders.relayed;
        if !is_changed && now.since(last) + heartbeat / 2 < timeout {
            return false;
        }
        if now.since(last) > timeout + heartbeat * 2 {
            leader.feeders.excused_until = now + timeout;
        }
        leader.feeders.relayed = (count.wrapping_add(1), now);
        true
    }

    fn relay_to(&self, now: Time, root: NodeId, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        let relayed = Relayed {
            term: self.term,
            round: leader.rounds.last,
            commit: self.commit_index,
            everywhere: self.stored_by_all.min(self.commit_index),
            has_space: self.check_disks(now).is_ok(),
            interval_ms: millis(self.config.election_timeout).max(1).try_into().unwrap_or(u32::MAX),
            hops: 0,
        };
        self.send_in_term(root, Message::Relayed(relayed), effects);
    }

    /// Repeats `FeedFrom` to the non-voters that this leader feeds itself; polls do the same for
    /// the other observers. An observer that has missed the change would not notice as long as
    /// relayed heartbeats reach it.
    fn remind_directly_fed(&self, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        for (member, _) in
            leader.progress.iter().filter(|(_, progress)| progress.pace != ReplicationPace::Fed)
        {
            if !self.configuration().is_voter(*member) && self.is_connected(*member) {
                self.send_in_term(*member, Message::FeedFrom(self.config.node), effects);
            }
        }
    }

    /// Chooses the observers to poll: those with a poll due, and the next few in rotation that may
    /// lack entries. With each relayed heartbeat, one more is polled even if it is up to date.
    fn choose_polls(&mut self, is_relayed: bool) -> BTreeSet<NodeId> {
        let has_relay = self.has_relay();
        let commit = self.commit_index;
        let RaftRole::Leader(leader) = &mut self.role else { return BTreeSet::new() };
        let fed: Vec<_> = leader
            .progress
            .iter()
            .filter(|(_, progress)| progress.pace == ReplicationPace::Fed)
            .collect();
        let due = fed.iter().filter(|(_, progress)| !has_relay || progress.feed.is_poll_due);
        let mut polls: BTreeSet<_> = due.map(|(id, _)| **id).collect();
        let (before, after) =
            fed.split_at(fed.partition_point(|(id, _)| Some(**id) <= leader.feeders.polled));
        let in_turn = after.iter().chain(before);
        let open = in_turn
            .filter(|(_, progress)| progress.feed.is_polled || progress.match_index() < commit);
        for (id, _) in open.take(POLLS_MAX) {
            polls.insert(**id);
            leader.feeders.polled = Some(**id);
        }
        if is_relayed && let Some(next) = leader.feeders.relayed.0.checked_rem(fed.len()) {
            polls.insert(*fed[next].0);
        }
        polls
    }

    /// Asks `observers` for their match index, and repeats to each who its feeder is.
    fn poll(&mut self, now: Time, observers: &BTreeSet<NodeId>, effects: &mut Effects) {
        let has_space = self.check_disks(now).is_ok();
        let when = self.when_term_is_durable();
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let term = self.term;
        let commit = self.commit_index;
        let round = leader.rounds.last;
        for member in observers {
            let Some(progress) = leader.progress.get_mut(member) else { continue };
            let Some(feeder) = progress.feed.feeder else { continue };
            let feed = &mut progress.feed;
            feed.is_silent = feed.is_polled;
            feed.is_polled = true;
            feed.is_poll_due = false;
            feed.round_trip.on_sent(now, round);
            let prev = self.log.id_at(progress.match_index()).unwrap_or(self.log.base());
            let beat =
                Append { term, prev, entries: Vec::new(), commit, round, has_room: has_space };
            if self.config.is_traced {
                effects.observe(trace::sent(*member, &beat));
            }
            send(*member, Message::Append(beat), when, effects);
            send(*member, Message::FeedFrom(feeder), when, effects);
        }
    }

    /// Updates a member's lag and round-trip time after it has answered a poll or any other
    /// `Append`.
    pub(in crate::raft) fn on_position(&mut self, now: Time, member: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&member) else { return };
        let matched = progress.match_index();
        let feed = &mut progress.feed;
        feed.is_polled = false;
        feed.is_silent = false;
        feed.on_answer(now, progress.round);
        feed.lag = self.log.last().index.0 - matched.0;
        if progress.pace == ReplicationPace::Fed {
            let timeout = self.config.election_timeout;
            feed.on_position(now, matched, leader.feeders.overdue(), timeout);
        }
    }

    /// Handles a member's report that a long message is arriving. If the member lags and its
    /// feeder's link is the bottleneck, the member gets another feeder.
    pub(in crate::raft) fn on_still_receiving(&mut self, now: Time, member: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&member) else { return };
        progress.feed.on_receiving();
        let matched = progress.match_index();
        let lags = matched < leader.feeders.overdue();
        let Some(feeder) = progress.feed.feeder.filter(|_| lags) else { return };
        let Some(above) = leader.progress.get_mut(&feeder) else { return };
        // If the feeder is itself fed by another member, only a poll measures its round-trip time.
        above.feed.is_poll_due |= above.pace == ReplicationPace::Fed;
        let feed = |node| &leader.progress[&node].feed;
        if feed(feeder).is_bottleneck_of(now, feed(member)) {
            let timeout = self.config.election_timeout;
            let observer = leader.progress.entry(member);
            observer.and_modify(|progress| progress.feed.leave_feeder(now, matched, timeout));
        }
    }

    /// Records that the observer `from` has links only to `members`.
    pub(in crate::raft) fn on_reaches(&mut self, from: NodeId, members: Vec<NodeId>) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let reachable = Some(members.into_iter().collect());
        leader.progress.entry(from).and_modify(|progress| progress.feed.reachable = reachable);
    }

    /// Handles an observer's report that it gets nothing or too little from `feeder`. With `None`,
    /// the observer has lost contact with the leader and blames no feeder.
    pub(in crate::raft) fn on_unfed(
        &mut self,
        now: Time,
        from: NodeId,
        feeder: Option<NodeId>,
        effects: &mut Effects,
    ) {
        let timeout = self.config.election_timeout;
        let heartbeat = self.config.heartbeat_interval;
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if progress.pace != ReplicationPace::Fed {
            return self.send_in_term(from, Message::FeedFrom(self.config.node), effects);
        }
        progress.feed.is_poll_due = true;
        let is_late = now.since(leader.feeders.relayed.1) > timeout + heartbeat * 2;
        let is_excused = is_late || now < leader.feeders.excused_until;
        let Some(feeder) = feeder.filter(|_| feeder == progress.feed.feeder && !is_excused) else {
            return;
        };
        progress.feed.avoid(now, feeder, timeout);
        if let Some(blamed) = leader
            .progress
            .get_mut(&feeder)
            .filter(|progress| progress.pace == ReplicationPace::Fed)
        {
            blamed.feed.is_poll_due = true;
            blamed.feed.is_polled = true;
            blamed.last_heard_at = None;
        }
    }
}
