//! A node's part in a survey ([`crate::cluster::survey`]), in which `explain` and `recover` ask the
//! running members what they know about the cluster.

use distdb_protocol::ops::status::MemberProgress;

use crate::cluster::generation::Generation;
use crate::cluster::members::Member;
use crate::cluster::recovery::History;
use crate::cluster::survey::Knowledge;
use crate::consensus::Raft;
use crate::node::Node;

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
