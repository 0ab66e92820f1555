//! Membership changes (thesis §4: one server at a time).
//!
//! A new node is first a learner ([`crate::cluster::joining`]). The autopilot promotes it once it
//! has caught up (thesis §4.2.1).

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::cluster::hello::PROTOCOL_MIN;
use crate::consensus::configuration::{Change, Configuration};
use crate::consensus::free_space::cost;
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::Message;
use crate::consensus::progress::{FollowerProgress, ReplicationPace};
use crate::consensus::{Effects, Raft, RaftRole, RaftTimer, SendTiming, Standing};
use crate::observe::Event;
use crate::step::Task;

/// The reason why the members can't be changed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotNow {
    /// This node does not lead.
    Follower,
    /// The leader has not committed an entry of its own term yet. A membership change before that
    /// is unsafe (Ongaro's erratum of 2015).
    NothingCommitted,
    /// An earlier change is not committed yet, and only one change at a time is safe (thesis §4.1;
    /// M2).
    OtherChange,
    /// The cluster version is below [`PROTOCOL_MIN`], and the leader has yet to raise it. Only the
    /// raise and the removal of a member may be proposed.
    OldVersion,
}

impl Raft {
    /// Whether `node` is a member in the latest committed configuration.
    pub fn has_taken_in(&self, node: NodeId) -> bool {
        self.configurations.at(self.commit_index).get(node).is_some()
    }

    /// Checks that this node may propose a membership change now.
    ///
    /// # Errors
    ///
    /// Returns the condition that is not met.
    pub fn check_change(&self) -> Result<(), NotNow> {
        let RaftRole::Leader(leader) = &self.role else { return Err(NotNow::Follower) };
        if self.commit_index < leader.first {
            return Err(NotNow::NothingCommitted);
        }
        if self.configurations.latest_index() > self.commit_index {
            return Err(NotNow::OtherChange);
        }
        if self.version() < PROTOCOL_MIN {
            return Err(NotNow::OldVersion);
        }
        Ok(())
    }

    /// At the leader: proposes to raise a cluster version below [`PROTOCOL_MIN`] to that version,
    /// with [`Configuration::admins`].
    ///
    /// Unlike `upgrade finalize`, this needs only a majority, because a member that lacks the
    /// version can't connect. The entries of earlier leaders precede the raise in the log, so all
    /// members apply them by the old rules.
    pub(crate) fn raise_old_version(
        &mut self,
        now: Time,
        admins: Vec<String>,
        effects: &mut Effects,
    ) {
        if self.check_change() == Err(NotNow::OldVersion)
            && !self.is_transferring()
            && self.check_reserves(now, self.configuration()).is_ok()
            && let Some(next) = self.configuration().after(&Change::Version(PROTOCOL_MIN))
        {
            self.propose_configuration(now, next.with_admins(admins), effects);
        }
    }

    /// Whether this leader may now propose a routine configuration change that leaves the voters
    /// alone, such as recording a member's zone. False on other nodes.
    pub(super) fn may_reconfigure(&self, now: Time) -> bool {
        self.check_change().is_ok()
            && !self.is_transferring()
            && !self.is_stopping(self.config.node)
            && self.has_quorum(now, self.configuration())
            && self.check_reserves(now, self.configuration()).is_ok()
    }

    /// Appends the configuration `next` to the log. The caller has called [`Self::check_change`].
    pub(crate) fn propose_configuration(
        &mut self,
        now: Time,
        next: Configuration,
        effects: &mut Effects,
    ) -> EntryId {
        let is_safe = matches!(self.check_change(), Ok(()) | Err(NotNow::OldVersion));
        assert!(is_safe, "one change at a time");
        let before = self.configuration();
        let removed = next.removed().last().filter(|node| !before.is_removed(**node)).copied();
        let payload = Payload::Configuration(Box::new(next.clone()));
        let entry = Entry { term: self.term, payload };
        self.free_space.take(cost(entry.bytes()));
        let index = self.append(entry);
        self.configurations.append(index, next.clone());
        effects.observe(Event::ProposeConfiguration {
            index: index.0,
            voters: next.voters().collect(),
            members: next.members().map(|(node, _)| node).collect(),
            removed,
        });
        let node = self.config.node;
        let id = self.log.last();
        let RaftRole::Leader(leader) = &mut self.role else { return id };
        leader.progress.retain(|member, _| next.get(*member).is_some());
        leader.state_comparisons.retain(|member, _| next.get(*member).is_some());
        for (member, _) in next.members().filter(|(member, _)| *member != node) {
            let progress =
                leader.progress.entry(member).or_insert_with(|| FollowerProgress::new(now, index));
            if progress.pace == ReplicationPace::Fed && next.is_voter(member) {
                progress.set_feeder(None);
            }
        }
        id
    }

    /// Proposes to ban `node`, which gossip lists as a member although the Raft configuration does
    /// not. A removed member can forge such a listing, by gossiping to a peer that has not heard of
    /// the removal.
    ///
    /// A real member is never banned by mistake. Suppose `node` is real, but missing from this
    /// leader's log. Then a newer leader has added it, so this leader is deposed and can't commit
    /// the ban.
    pub(crate) fn expel(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        if self.configuration().get(node).is_none()
            && self.check_change().is_ok()
            && self.check_reserves(now, self.configuration()).is_ok()
            && let Some(next) = self.configuration().after(&Change::Remove(node))
        {
            self.propose_configuration(now, next, effects);
        }
    }

    /// Whether this node leads, and `member` is this node or is connected and was heard within an
    /// election timeout.
    pub fn is_heard(&self, now: Time, member: NodeId) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let timeout = self.config.election_timeout;
        member == self.config.node
            || self.peers.contains_key(&member)
                && leader.progress.get(&member).is_some_and(|p| p.is_active(now, timeout))
    }

    /// Whether this node is a new leader that still expects the first answer from a connected
    /// voter. False once it has led for an election timeout.
    pub(crate) fn is_yet_to_hear(&self, now: Time) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let is_unheard = |voter: NodeId| {
            self.peers.contains_key(&voter)
                && leader
                    .progress
                    .get(&voter)
                    .is_some_and(|progress| progress.last_heard_at.is_none())
        };
        now.since(leader.since) < self.config.election_timeout
            && self.configuration().voters().any(is_unheard)
    }

    /// At the leader: whether a majority of the voters of `configuration` answers and is not
    /// stalled.
    pub(crate) fn has_quorum(&self, now: Time, configuration: &Configuration) -> bool {
        configuration.voters().next().is_some()
            && configuration.is_majority(|voter| self.is_working(now, voter))
    }

    /// Whether the demotion of the voter `member` is in the log, but not committed yet.
    ///
    /// The leader sends such a member no entries until the commit. Otherwise a crash of the leader
    /// could block elections: the member could not run for leader, being demoted in its own log. It
    /// would also refuse to vote for the others, if their logs lack the demotion.
    pub(super) fn is_losing_vote(&self, member: NodeId) -> bool {
        !self.configuration().is_voter(member)
            && self.configurations.at(self.commit_index).is_voter(member)
    }

    pub(super) fn on_configuration_committed(
        &mut self,
        now: Time,
        index: Index,
        configuration: &Configuration,
        when: SendTiming,
        effects: &mut Effects,
    ) {
        effects.observe(Event::Members { index: index.0, voters: configuration.voters().count() });
        self.snapshots.forget_all_but(self.configurations.latest());
        self.review_placement();
        // Notify the removed nodes. They then shut down for good, so the removal must be durable
        // first. A sole voter can commit the removal before its own disk sync has finished. In that
        // case the caller sets `when` to delay the message until after the sync.
        for node in self.peers.keys().filter(|node| configuration.is_removed(**node)) {
            self.send_if_connected(*node, Message::Removed, when, effects);
        }
        if configuration.is_removed(self.config.node) {
            // A leader that has removed itself "steps down once it has committed the Cnew", which
            // is the new configuration (thesis §4.2.2).
            if self.leads() {
                self.become_follower(now, self.term, None, effects);
            }
            self.on_removed(effects);
        }
    }

    /// Handles this node's removal from the cluster: it takes part in no more elections, and stops
    /// (R14).
    pub(super) fn on_removed(&mut self, effects: &mut Effects) {
        if self.standing != Standing::Removed {
            self.standing = Standing::Removed;
            self.role = RaftRole::Follower { leader: None };
            self.timers.cancel(RaftTimer::Election);
            effects.observe(Event::Removed);
            effects.task(Task::Retire);
        }
    }

    /// Returns whether `node` was removed from the cluster, and if so, notifies it.
    pub(super) fn notify_if_removed(&self, node: NodeId, effects: &mut Effects) -> bool {
        let is_removed = self.has_removed(node);
        if is_removed {
            self.send_if_connected(node, Message::Removed, SendTiming::Now, effects);
        }
        is_removed
    }
}
