//! What a node reports and refuses while a member is the only one that has some causal writes.

use crate::causal::Causal;
use crate::node::Node;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::Request;
use crate::time::Time;

impl Node {
    /// The most causal writes that this node has, and no other member.
    #[doc(hidden)]
    pub fn unsent_causal_writes(&self) -> u64 {
        self.causal.as_ref().map_or(0, Causal::unsent_writes)
    }

    /// Those of them that are older than five seconds, or were made without a connection.
    #[doc(hidden)]
    pub fn overdue_causal_writes(&self, now: Time) -> u64 {
        self.causal.as_ref().map_or(0, |causal| causal.overdue_writes(now, self.config.node))
    }

    /// The most causal writes that the cluster lacks, now that it has removed this node.
    #[doc(hidden)]
    pub fn causal_writes_lost_by_removal(&self) -> u64 {
        self.causal.as_ref().map_or(0, |causal| causal.writes_lost_by_removal(|_| true))
    }

    /// The part of [`Self::causal_writes_lost_by_removal`] that this node has written itself.
    #[doc(hidden)]
    pub fn own_causal_writes_lost_by_removal(&self) -> u64 {
        let is_own = |writer| writer == self.config.node;
        self.causal.as_ref().map_or(0, |causal| causal.writes_lost_by_removal(is_own))
    }

    /// This node and the connected members, if they have overdue writes, in words.
    pub(super) fn members_with_unsent_writes(&self, now: Time) -> impl Iterator<Item = String> {
        let members = self.causal.iter().flat_map(move |causal| causal.overdue_members(now));
        members.map(|(name, writes)| in_words(name.as_str(), writes))
    }

    /// Refuses the removal of a member with overdue writes. A forced one becomes an ordinary one.
    pub(super) fn check_removal(&self, now: Time, request: &mut Request) -> Result<(), Failure> {
        if let Request::ForcedMemberRemove(removal) = request {
            *request = Request::MemberRemove(removal.clone());
            return Ok(());
        }
        let (Request::MemberRemove(removal), Some(causal)) = (&*request, &self.causal) else {
            return Ok(());
        };
        let Ok(member) = self.membership.member_called(&removal.member) else { return Ok(()) };
        let writes = causal.writes_against_removal(now, member.id);
        if writes == 0 {
            return Ok(());
        }
        let message = format!("refused: {}", in_words(member.name.as_str(), writes));
        Err(Failure::new(ErrorCode::ConditionFailed, message)
            .with_hint("wait until distdbctl health succeeds, or discard them with --force"))
    }
}

fn in_words(member: &str, writes: u64) -> String {
    let noun = if writes == 1 { "write" } else { "writes" };
    format!("{member} has {writes} unsent causal {noun} that no other connected member has")
}
