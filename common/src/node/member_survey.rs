//! A node's part in a survey ([`crate::cluster::survey`]).

use crate::cluster::generation::Generation;
use crate::cluster::members::Member;
use crate::cluster::recovery::History;
use crate::cluster::survey::{Knowledge, Survey};
use crate::node::Node;
use crate::ops::status::MemberProgress;
use crate::raft::Raft;
use crate::raft_mode::snapshot::Snapshot;

impl Node {
    /// What this node knows of its log and its cluster.
    pub fn knowledge(&self) -> Knowledge {
        let logged = |votes: bool| {
            let members = self.raft().into_iter().flat_map(|raft| raft.configuration().members());
            let members = members.filter(|(_, member)| member.votes == votes);
            members.map(|(id, member)| (id, member.name.clone())).collect()
        };
        let leader = self.raft().and_then(Raft::leader).and_then(|id| self.membership.member(id));
        let members = self.other_members().chain(self.membership.own_record());
        let rates = |it: &Member| Some((it.name.clone(), self.raft()?.outpaced_rates(it.id)?));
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

    /// The configurations in this node's log.
    #[doc(hidden)]
    pub fn configuration_history(&self) -> History {
        self.raft().map_or_else(History::default, |raft| History {
            configurations: raft.configuration_history(),
            last: raft.log().last(),
        })
    }

    /// The generation of this node's log, if it has one.
    pub fn generation(&self) -> Option<Generation> {
        Generation::of(self.raft()?.log().last().index)
    }

    /// [`Self::into_survivor`], which also shuts out the members that only others have heard of.
    pub fn into_survivor_of(self, survey: &Survey) -> Option<Snapshot> {
        self.into_survivor_at(survey, 0)
    }

    /// [`Self::into_survivor_of`], whose revision follows from the Unix time, if that can be
    /// right. So it is above those of earlier recoveries and restores.
    #[doc(hidden)]
    pub fn into_survivor_at(self, survey: &Survey, unix_us: u64) -> Option<Snapshot> {
        let own = self.config.node;
        let running = survey.running(&self.knowledge());
        let named = survey.knowledge().flat_map(Knowledge::names).map(|(id, _)| id);
        let mut snapshot = self.survive(unix_us)?;
        snapshot.configuration =
            snapshot.configuration.only(own, named.chain(running.into_keys()))?;
        Some(snapshot)
    }

    /// Whether `explain` should ask the other members first.
    pub fn wants_survey(&self) -> bool {
        let lacks_leader = self.raft().is_some_and(|raft| raft.leader().is_none());
        // Only the leader knows whether such a member gains on the writes.
        let has_lagging_member = self.raft().filter(|raft| !raft.leads()).is_some_and(|raft| {
            let mut members = raft.configuration().members();
            members.any(|(id, _)| raft.progress_of(id) == MemberProgress::CatchingUp)
        });
        lacks_leader
            || has_lagging_member
            || self.other_members().any(|member| !self.is_connected(member.id))
    }
}
