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
//! A poll is an `Append` without entries. [`super::heartbeat_relay`] keeps the observers in contact
//! with the leader, so the number of polls does not depend on the number of observers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::Index;
use distdb_protocol::time::{Time, millis};

use crate::consensus::message::{Append, Message, Relayed};
use crate::consensus::observers::tree::{self, FED_MAX, ObserverNeedingFeeder};
use crate::consensus::progress::{FollowerProgress, ReplicationPace};
use crate::consensus::replication::send;
use crate::consensus::{Effects, Raft, RaftRole, trace};

/// A member lags if it lacks an entry that was committed this many heartbeats ago.
const LAG_BEATS: usize = 10;

/// If no follower can relay the log to the observers, the leader picks this many observers to do
/// so. With two, one of them may fail.
const ROOTS: usize = 2;

/// The leader asks the observers for their match index in rotation. This is the most that it asks
/// per heartbeat while entries are being committed.
const POLLS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(in crate::consensus) struct ObserverFeederAssignment {
    /// The leader's commit index at each of its last [`LAG_BEATS`] heartbeats, oldest first. Used
    /// to detect lagging members.
    commits: VecDeque<Index>,
    /// The leader asks the observers for their match index in rotation. This is the last one that
    /// it asked.
    polled: Option<NodeId>,
    /// How many heartbeats the leader has sent for members to relay to observers, and when it sent
    /// the last one.
    relayed: (usize, Time),
    /// Until this time, the leader ignores observers' complaints that a member has failed to relay
    /// a heartbeat. Set when the leader itself has sent a heartbeat late, so that the member is not
    /// to blame.
    excused_until: Time,
}

impl ObserverFeederAssignment {
    /// The commit index as it was [`LAG_BEATS`] heartbeats ago. A member whose match index is below
    /// it counts as lagging.
    fn overdue(&self) -> Index {
        let oldest = self.commits.front().filter(|_| self.commits.len() == LAG_BEATS);
        oldest.copied().unwrap_or_default()
    }
}

impl Raft {
    /// At each heartbeat of the leader: maintains the tree in which members relay the log to
    /// observers.
    ///
    /// 1. Chooses the member from which each observer gets its entries.
    /// 2. Asks some observers for their match index, to find out whether they keep up.
    /// 3. Periodically sends a heartbeat down the tree.
    pub(in crate::consensus) fn assign_feeders(&mut self, now: Time, effects: &mut Effects) {
        let members = self.configuration();
        if !self.leads() || members.len() == members.voters().count() {
            return;
        }
        let committed = self.review_members(now);
        let roots = self.roots(now);
        let tree = tree::arrange(&roots, &self.observers(now, &roots, committed));
        let is_changed = self.assign(&tree, effects);
        let is_relayed = !tree.is_empty() && self.begin_relay(now, is_changed);
        let polls = self.choose_polls(is_relayed);
        if is_relayed || !polls.is_empty() {
            // The polls and the relayed heartbeat below carry the leader's heartbeat number, which
            // `begin_due_round` increments. Do that first, because observers neither answer nor
            // relay a number that they have already seen.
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

    /// At each heartbeat of the leader: updates the records that decide which members may relay the
    /// log to observers. Marks the members that lag, and forgets old failures to relay.
    ///
    /// Returns the commit index as it was at the previous heartbeat.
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
                    // Measure the round-trip time of the next heartbeat, which is about to be sent.
                    progress.feed.round_trip.on_sent(now, leader.rounds.last + 1);
                }
                // An observer that gets its entries from another member answers the leader only
                // when polled. With no poll pending, its silence is normal, so count it as alive.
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

    /// The members that get the log from the leader and relay it to observers: all followers that
    /// are fit to do so or, if there are none, a few observers.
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

    /// Lists the non-voters for which the leader should find a member to relay the log.
    ///
    /// The leader itself brings a non-voter up to date before it hands that job over. So a
    /// non-voter that it still supplies is listed only once it has reached the index `committed`.
    fn observers(
        &self,
        now: Time,
        roots: &[NodeId],
        committed: Index,
    ) -> Vec<ObserverNeedingFeeder<'_>> {
        let RaftRole::Leader(leader) = &self.role else { return Vec::new() };
        let members = self.configuration();
        // Observers that are about to be promoted get their entries directly from the leader. The
        // leader waits for their acknowledgement as proof that their disks work, and relaying would
        // delay it.
        let candidates = &leader.steering.successors;
        // While the cluster is short of voters, the leader normally sends directly to the
        // non-voters that it could promote. Make an exception if there are many non-voters, because
        // that would overload the leader.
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

    /// Sets the source of each member's entries. `tree` maps an observer to the member that relays
    /// the log to it; the leader supplies all others. Returns whether any source has changed.
    fn assign(&mut self, tree: &BTreeMap<NodeId, NodeId>, effects: &mut Effects) -> bool {
        let when = self.when_term_is_durable();
        let own = self.config.node;
        let RaftRole::Leader(leader) = &mut self.role else { return false };
        let mut is_changed = false;
        for (member, progress) in &mut leader.progress {
            let feeder = tree.get(member).copied();
            if progress.set_feeder(feeder) {
                is_changed = true;
                if feeder.is_none() && self.peers.contains_key(member) {
                    send(*member, Message::FeedFrom(own), when, effects);
                }
            }
        }
        is_changed
    }

    /// Returns whether it is time to send a heartbeat down the tree of members that relay the log
    /// to observers. If so, records it as sent.
    ///
    /// One is due every election timeout, and at once if the tree has just changed (`is_changed`).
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

    /// Repeats the message `FeedFrom(leader)`, "get your entries from me", to each non-voter that
    /// the leader supplies directly.
    ///
    /// Suppose the first such message was lost. The non-voter then still relies on the member that
    /// relayed the log to it before. It notices nothing wrong while that member keeps forwarding
    /// heartbeats.
    ///
    /// Non-voters that should get relayed entries are reminded by `poll` instead.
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

    /// Chooses the observers that the leader asks for their match index at this heartbeat.
    /// Observers that get the log through another member report their progress only when asked.
    ///
    /// The leader asks:
    ///
    /// - those marked for a prompt check, for example because they were just assigned another
    ///   source;
    /// - a few, in rotation, that may lack entries;
    /// - one more, in rotation, whenever a heartbeat is relayed to the observers (`is_relayed`).
    ///   That way, even up-to-date observers are checked now and then.
    fn choose_polls(&mut self, is_relayed: bool) -> BTreeSet<NodeId> {
        let commit = self.commit_index;
        let RaftRole::Leader(leader) = &mut self.role else { return BTreeSet::new() };
        let fed: Vec<_> = leader
            .progress
            .iter()
            .filter(|(_, progress)| progress.pace == ReplicationPace::Fed)
            .collect();
        let due = fed.iter().filter(|(_, progress)| progress.feed.is_poll_due);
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

    /// Asks `observers` for their match index with an empty `Append`, and reminds each of which
    /// member relays the log to it.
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
            let beat = Append { term, prev, entries: Vec::new(), commit, round, has_space };
            if self.config.is_traced {
                effects.observe(trace::sent(*member, &beat));
            }
            send(*member, Message::Append(beat), when, effects);
            send(*member, Message::FeedFrom(feeder), when, effects);
        }
    }

    /// Updates the leader's record of a member's lag and round-trip time, after the member has
    /// answered an `Append`.
    pub(in crate::consensus) fn on_position(&mut self, now: Time, member: NodeId) {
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

    /// At the leader: handles a member's report that it is still receiving a long message. If the
    /// member lags because the node that relays the log to it has a congested link, the leader
    /// picks another node to relay it.
    pub(in crate::consensus) fn on_still_receiving(&mut self, now: Time, member: NodeId) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&member) else { return };
        progress.feed.on_receiving();
        let matched = progress.match_index();
        let lags = matched < leader.feeders.overdue();
        let Some(feeder) = progress.feed.feeder.filter(|_| lags) else { return };
        let Some(above) = leader.progress.get_mut(&feeder) else { return };
        // The congestion check below needs fresh round-trip times to `feeder`, which relays the log
        // to `member`. If `feeder` itself gets relayed entries, it answers the leader only when
        // polled. So schedule a poll in its record, `above`.
        above.feed.is_poll_due |= above.pace == ReplicationPace::Fed;
        let feed = |node| &leader.progress[&node].feed;
        if feed(feeder).is_bottleneck_of(now, feed(member)) {
            let timeout = self.config.election_timeout;
            let observer = leader.progress.entry(member);
            observer.and_modify(|progress| progress.feed.leave_feeder(now, matched, timeout));
        }
    }

    /// At the leader: records that the observer `from` is connected only to `members`, so that no
    /// other member is chosen to relay the log to it.
    pub(in crate::consensus) fn on_reaches(&mut self, from: NodeId, members: Vec<NodeId>) {
        let RaftRole::Leader(leader) = &mut self.role else { return };
        let reachable = Some(members.into_iter().collect());
        leader.progress.entry(from).and_modify(|progress| progress.feed.reachable = reachable);
    }

    /// At the leader: handles an observer's complaint that `feeder` relays the log to it too slowly
    /// or not at all. `None` means that the observer has lost contact with the leader, and blames
    /// no member.
    pub(in crate::consensus) fn on_unfed(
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
