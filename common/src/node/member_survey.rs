//! A node's part in a survey ([`crate::cluster::survey`]), in which `explain` and `recover` ask the
//! running members what they know about the cluster.

use distdb_protocol::ops::status::MemberProgress;

use crate::cluster::generation::Generation;
use crate::cluster::members::Member;
use crate::cluster::recovery::History;
use crate::cluster::survey::{Knowledge, Survey};
use crate::node::Node;
use crate::raft::Raft;
use crate::raft_mode::snapshot::Snapshot;

impl Node {
    /// Returns what this node knows about the cluster: the end of its log, its leader, and the
    /// members. `explain` and `recover` collect this from the running members.
    pub fn knowledge(&self) -> Knowledge {
        let logged = |votes: bool| {
            let members = self.raft().into_iter().flat_map(|raft| raft.configuration().members());
            let members = members.filter(|(_, member)| member.votes == votes);
            members.map(|(id, member)| (id, member.name.clone())).collect()
        };
        let leader = self.raft().and_then(Raft::leader).and_then(|id| self.membership.member(id));
        let members = self.other_members().chain(self.membership.own_record());
        let rates =
            |member: &Member| Some((member.name.clone(), self.raft()?.outpaced_rates(member.id)?));
        Knowledge {
            node: self.config.node,
            name: self.config.name.clone(),
            last: self.raft().map(|raft| raft.log().last()).unwrap_or_default(),
            is_estimate: false,
            leader: leader.map(|member| member.name.clone()),
            voters: logged(true),
            non_voters: logged(false),
            members: members.cloned().collect(),
            connected: self.membership.peers().iter().copied().collect(),
            causal: self.causal().map(|causal| causal.clock().clone()).unwrap_or_default(),
            lacks_causal_mode: !self.has_causal_keys(),
            outpaced: self.other_members().filter_map(rates).collect(),
        }
    }

    /// Returns the membership configurations in this node's log, and the id of its last entry.
    #[doc(hidden)]
    pub fn configuration_history(&self) -> History {
        self.raft().map_or_else(History::default, |raft| History {
            configurations: raft.configuration_history(),
            last: raft.log().last(),
        })
    }

    /// Returns the generation of this node's Raft log, a number that rises each time the cluster is
    /// recovered after losing its majority. Returns `None` if the node has no log.
    pub fn generation(&self) -> Option<Generation> {
        Generation::of(self.raft()?.log().last().index)
    }

    /// Returns the snapshot with which this node continues as the only member of its cluster, as
    /// [`Self::into_survivor`] does. It also marks as removed the members that this node knows only
    /// from the other nodes' answers in `survey`.
    pub fn into_survivor_of(self, survey: &Survey) -> Option<Snapshot> {
        self.into_survivor_at(survey, 0)
    }

    /// Returns the snapshot with which this node restarts as a one-member cluster, after the
    /// majority is lost. All other members that this node or `survey` knows are marked as removed.
    ///
    /// The new revision is derived from `unix_us`, the Unix time in microseconds, unless the clock
    /// is obviously wrong. That puts the revision above those of earlier recoveries and restores.
    #[doc(hidden)]
    pub fn into_survivor_at(self, survey: &Survey, unix_us: u64) -> Option<Snapshot> {
        let own = self.config.node;
        let running = survey.running(&self.knowledge());
        let named = survey.knowledge().flat_map(Knowledge::names).map(|(id, _)| id);
        let mut snapshot = self.into_survivor_snapshot(unix_us)?;
        snapshot.configuration =
            snapshot.configuration.only(own, named.chain(running.into_keys()))?;
        Some(snapshot)
    }

    /// Returns whether `explain` should query the other members first. It should if the leader is
    /// unknown or a member is disconnected, and on a follower also if a member is catching up.
    pub fn wants_survey(&self) -> bool {
        let lacks_leader = self.raft().is_some_and(|raft| raft.leader().is_none());
        // If a member is lagging, a follower must ask the leader about it. Only the leader knows
        // whether that member catches up faster than writes arrive.
        let has_lagging_member = self.raft().filter(|raft| !raft.leads()).is_some_and(|raft| {
            let mut members = raft.configuration().members();
            members.any(|(id, _)| raft.progress_of(id) == MemberProgress::CatchingUp)
        });
        lacks_leader
            || has_lagging_member
            || self.other_members().any(|member| !self.is_connected(member.id))
    }
}
