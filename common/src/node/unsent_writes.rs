//! Reports causal writes that exist on only one member, and refuses to remove such a member.

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;

use crate::modes::causal::Causal;
use crate::node::Node;

impl Node {
    /// Returns an upper bound on the number of causal writes that only this node has.
    pub fn unsent_causal_writes(&self) -> u64 {
        self.causal.as_ref().map_or(0, Causal::unsent_writes)
    }

    /// Returns the number of writes in causal mode that only this node has, although they should
    /// have reached another member by now. A write counts once it is five seconds old, or at once
    /// while the node has no connected peer.
    pub fn overdue_causal_writes(&self, now: Time) -> u64 {
        self.causal.as_ref().map_or(0, |causal| causal.overdue_writes(now, self.config.node))
    }

    /// Returns an upper bound on the number of causal writes that the cluster lost by removing this
    /// node.
    pub fn causal_writes_lost_by_removal(&self) -> u64 {
        self.causal.as_ref().map_or(0, |causal| causal.writes_lost_by_removal(|_| true))
    }

    /// Returns an upper bound on the number of writes in causal mode that this node made itself,
    /// and that the cluster lost by removing this node.
    pub fn own_causal_writes_lost_by_removal(&self) -> u64 {
        let is_own = |writer| writer == self.config.node;
        self.causal.as_ref().map_or(0, |causal| causal.writes_lost_by_removal(is_own))
    }

    /// Describes each connected member, including this node, that has the only copy of writes in
    /// causal mode which should have reached another member by now.
    pub(crate) fn members_with_unsent_writes(&self, now: Time) -> impl Iterator<Item = String> {
        let members = self.causal.iter().flat_map(move |causal| causal.overdue_members(now));
        members.map(|(name, writes)| describe_unsent(name.as_str(), writes))
    }

    /// Refuses to remove a member if that could lose writes in causal mode. A write counts if no
    /// other connected member has it, although it is old enough to have been replicated. A member
    /// that is down may have any writes, unless it has reported them at a clean stop.
    pub(super) fn check_removal(&self, now: Time, request: &Request) -> Result<(), Failure> {
        let (Request::MemberRemove(removal), Some(causal)) = (request, &self.causal) else {
            return Ok(());
        };
        if removal.force {
            return Ok(());
        }
        let Ok(member) = self.membership.member_called(&removal.member) else { return Ok(()) };
        let is_up = member.id == self.config.node || self.is_connected(member.id);
        if !is_up && self.has_causal_keys() {
            let held = self.writes_at_stop(member.id);
            if held.is_some_and(|clock| causal.writes_only_at(member.id, clock) == 0) {
                return Ok(());
            }
            let message =
                format!("refused: {} is down, and may have unsent causal writes", member.name);
            return Err(Failure::new(ErrorCode::ConditionFailed, message)
                .with_hint("start it, so that it sends them, or discard them with --force"));
        }
        let writes = causal.writes_against_removal(now, member.id);
        if writes == 0 {
            return Ok(());
        }
        let message = format!("refused: {}", describe_unsent(member.name.as_str(), writes));
        Err(Failure::new(ErrorCode::ConditionFailed, message)
            .with_hint("wait until distdbctl health succeeds, or discard them with --force"))
    }
}

fn describe_unsent(member: &str, writes: u64) -> String {
    let noun = if writes == 1 { "write" } else { "writes" };
    format!("{member} has {writes} unsent causal {noun} that no other connected member has")
}
