//! A leader's side of [feeding](super::feeding): it names each observer's feeder, and
//! polls the observers in rotation.
//!
//! The leader feeds a member itself until it has caught up, while it is a candidate for promotion,
//! and if others can't. Only the leader sends snapshots. The tree is checked at each heartbeat. A
//! member feeds no others if it has not caught up, leaves a poll unanswered, or lags, or if an
//! observer has complained about it and it has not answered since.
//!
//! A slow transfer is limited at one of its ends, and that end answers the leader later than usual.
//! If it is the feeder, the observer gets another one at once. Otherwise a second copy would only
//! compete with the first for the observer's link.
//!
//! A poll is an `Append` without entries. At version 1, each observer gets one at each heartbeat,
//! since it has no other contact with the leader. From version 2 on, [`super::heartbeat_relay`] is
//! that contact, and the number of polls does not depend on the number of observers.
//!
//! At version 1, the leader itself takes over an observer if either end is slow.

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

/// A member lags if it lacks what was committed so many heartbeats ago.
const LAG_BEATS: usize = 10;

/// If no follower can feed, so many observers are the roots: one can fail.
const ROOTS: usize = 2;

/// The most observers that are polled in turn at a heartbeat while entries flow.
const POLLS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(in crate::raft) struct ObserverFeederAssignment {
    /// The commit index at the last [`LAG_BEATS`] heartbeats, the latest last.
    commits: VecDeque<Index>,
    /// The last observer that was polled in turn.
    polled: Option<NodeId>,
    /// The number of heartbeats that were sent down the tree, and the time of the last.
    relayed: (usize, Time),
    /// Until then, observers may be silent because this leader was late.
    excused_until: Time,
}

impl ObserverFeederAssignment {
    /// A member that lacks this entry lags.
    fn overdue(&self) -> Index {
        let oldest = self.commits.front().filter(|_| self.commits.len() == LAG_BEATS);
        oldest.copied().unwrap_or_default()
    }
}

impl Raft {
    /// The leader's work for the observers at each heartbeat.
    pub(in crate::raft) fn name_feeders(&mut self, now: Time, effects: &mut Effects) {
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
            // Only a new round is answered, or relayed.
            self.begin_due_round();
            self.poll(now, &polls, effects);
        }
        if is_relayed {
            let feeders = roots.iter().filter(|root| tree.values().any(|it| it == *root));
            for root in feeders {
                self.relay_to(now, *root, effects);
            }
            self.remind_directly_fed(effects);
        }
    }

    /// Updates what is known of each member. Returns the commit index at the last heartbeat.
    fn review_members(&mut self, now: Time) -> Index {
        let RaftRole::Leader(leader) = &mut self.role else { return self.commit_index };
        let overdue = leader.feeders.overdue();
        let timeout = self.config.election_timeout;
        for progress in leader.progress.values_mut() {
            let matched = progress.match_index();
            progress.feed.forgive(now, |feeder| self.peers.contains_key(feeder));
            match progress.pace {
                ReplicationPace::Stream => {
                    progress.feed.on_position(now, matched, overdue, timeout);
                    // This heartbeat begins the next round.
                    progress.feed.round_trip.on_sent(now, leader.rounds.last + 1);
                }
                // It owes no answer, so its silence means nothing.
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

    /// The members at the top of the tree: the followers, or else some observers.
    fn roots(&self, now: Time) -> Vec<NodeId> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let can_feed =
            |id: &NodeId| leader.progress.get(id).is_some_and(|it| self.can_feed(now, *id, it));
        let mut roots: Vec<_> = self.configuration().voters().filter(can_feed).collect();
        if roots.is_empty() {
            roots.extend(leader.progress.keys().copied().filter(can_feed));
            roots.sort_by_key(|id| leader.progress[id].pace == ReplicationPace::Fed);
            roots.truncate(ROOTS);
        }
        roots
    }

    /// The members that others may feed. A new one must have had the entry `committed`.
    fn observers(
        &self,
        now: Time,
        roots: &[NodeId],
        committed: Index,
    ) -> Vec<ObserverNeedingFeeder<'_>> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let members = self.configuration();
        // Only their own answers show in time that they have stored the trial entry.
        let candidates = &leader.steering.successors;
        // While a seat is free, all observers count as learners.
        let are_many = members.len() - members.voters().count() > FED_MAX;
        let may_be_fed = |(id, it): &(&NodeId, &FollowerProgress)| {
            (it.pace == ReplicationPace::Fed
                || it.pace == ReplicationPace::Stream && it.match_index() >= committed)
                && (members.is_observer(**id) || are_many && !members.is_voter(**id))
                && self.peers.contains_key(*id)
                && !(roots.contains(*id) || candidates.contains(*id) || self.is_losing_vote(**id))
                && !(it.free_space.is_full() || it.feed.needs_leader(now))
        };
        let observers =
            leader.progress.iter().filter(may_be_fed).map(|(id, it)| ObserverNeedingFeeder {
                node: *id,
                feeder: it.feed.feeder,
                is_fit: self.can_feed(now, *id, it),
                avoided: it.feed.avoided(),
                reachable: it.feed.reachable.as_ref(),
            });
        observers.collect()
    }

    /// Gives each member its feeder in `tree`, or else this leader. Returns whether any is new.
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

    /// Whether this heartbeat goes down the tree. One does in each election timeout.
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
            everywhere: self.everywhere.min(self.commit_index),
            has_space: self.check_disks(now).is_ok(),
            interval_ms: millis(self.config.election_timeout).max(1).try_into().unwrap_or(u32::MAX),
            hops: 0,
        };
        self.send_in_term(root, Message::Relayed(relayed), effects);
    }

    /// Repeats `FeedFrom` to the observers that this leader feeds, as polls do for the others. One
    /// that has missed the change does not complain as long as relayed heartbeats reach it.
    fn remind_directly_fed(&self, effects: &mut Effects) {
        let RaftRole::Leader(leader) = &self.role else { return };
        for (member, _) in leader.progress.iter().filter(|(_, it)| it.pace != ReplicationPace::Fed)
        {
            if !self.configuration().is_voter(*member) && self.is_connected(*member) {
                self.send_in_term(*member, Message::FeedFrom(self.config.node), effects);
            }
        }
    }

    /// The observers to poll: those that are due, and the next ones that may lack entries. With
    /// each relayed heartbeat, one more is polled whatever it has.
    fn choose_polls(&mut self, is_relayed: bool) -> BTreeSet<NodeId> {
        let has_relay = self.has_relay();
        let commit = self.commit_index;
        let RaftRole::Leader(leader) = &mut self.role else { return BTreeSet::new() };
        let fed: Vec<_> =
            leader.progress.iter().filter(|(_, it)| it.pace == ReplicationPace::Fed).collect();
        let due = fed.iter().filter(|(_, it)| !has_relay || it.feed.is_poll_due);
        let mut polls: BTreeSet<_> = due.map(|(id, _)| **id).collect();
        let (before, after) =
            fed.split_at(fed.partition_point(|(id, _)| Some(**id) <= leader.feeders.polled));
        let in_turn = after.iter().chain(before);
        let open = in_turn.filter(|(_, it)| it.feed.is_polled || it.match_index() < commit);
        for (id, _) in open.take(POLLS_MAX) {
            polls.insert(**id);
            leader.feeders.polled = Some(**id);
        }
        if is_relayed && let Some(next) = leader.feeders.relayed.0.checked_rem(fed.len()) {
            polls.insert(*fed[next].0);
        }
        polls
    }

    /// Asks observers how far they are, and repeats who feeds them.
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

    /// A member has answered a poll, or any other `Append`.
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

    /// A member reports that a long message is arriving.
    pub(in crate::raft) fn on_still_receiving(&mut self, now: Time, member: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&member) else { return };
        progress.feed.on_receiving();
        let matched = progress.match_index();
        let lags = matched < leader.feeders.overdue();
        let Some(feeder) = progress.feed.feeder.filter(|_| lags) else { return };
        let Some(above) = leader.progress.get_mut(&feeder) else { return };
        // Only polls measure the round trip of an observer.
        above.feed.is_poll_due |= above.pace == ReplicationPace::Fed;
        let feed = |node| &leader.progress[&node].feed;
        if feed(feeder).is_bottleneck_of(now, feed(member)) {
            let timeout = self.config.election_timeout;
            let observer = leader.progress.entry(member);
            observer.and_modify(|it| it.feed.leave_feeder(now, matched, timeout));
        }
    }

    /// An observer has links only to these members.
    pub(in crate::raft) fn on_reaches(&mut self, from: NodeId, members: Vec<NodeId>) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let reachable = Some(members.into_iter().collect());
        leader.progress.entry(from).and_modify(|it| it.feed.reachable = reachable);
    }

    /// An observer gets nothing or too little from `feeder`, or has lost contact and names nobody.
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
        if let Some(blamed) =
            leader.progress.get_mut(&feeder).filter(|it| it.pace == ReplicationPace::Fed)
        {
            blamed.feed.is_poll_due = true;
            blamed.feed.is_polled = true;
            blamed.last_heard_at = None;
        }
    }
}
