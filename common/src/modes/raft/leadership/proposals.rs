//! The entries that this node has proposed, and who waits for each.

use std::collections::BTreeMap;

use distdb_protocol::term::{EntryId, Index, Term};

use crate::modes::raft::message::Answered;
use crate::modes::raft::responder::LeaderRequestOrigin;

/// The log entries that this node has proposed and whose outcome is not known yet, by index and
/// term. A proposal stays here even if it is truncated from this node's log, because another leader
/// may still commit it. It has failed if a different entry is committed at its index.
#[derive(Debug, Default)]
pub(super) struct PendingProposals {
    waiting: BTreeMap<(Index, Term), PendingProposal>,
    /// The term of the last applied entry.
    applied: Term,
}

impl PendingProposals {
    pub(super) fn add(
        &mut self,
        entry: EntryId,
        requesters: Vec<LeaderRequestOrigin>,
        change: Option<Answered>,
    ) {
        let proposal = PendingProposal { requesters, change: change.map(Box::new) };
        self.waiting.insert((entry.index, entry.term), proposal);
    }

    /// Whether any waiting proposal was forwarded by another node.
    pub(super) fn has_forwarded(&self) -> bool {
        self.waiting
            .values()
            .flat_map(|proposal| &proposal.requesters)
            .any(|requester| matches!(requester, LeaderRequestOrigin::Peer { .. }))
    }

    /// Removes and returns the pending proposal with the lowest log index, if that is at most
    /// `index`.
    pub(super) fn take_up_to(&mut self, index: Index) -> Option<(EntryId, PendingProposal)> {
        let first = self.waiting.first_entry()?;
        let (first_index, term) = *first.key();
        if first_index > index {
            return None;
        }
        Some((EntryId { term, index: first_index }, first.remove()))
    }

    /// Called with an entry that was just applied. Removes the pending proposals that have a later
    /// index but an earlier term, and returns their requesters. These can never be committed, since
    /// terms never decrease along the log (Raft §5.4.3, Leader Completeness).
    pub(super) fn take_outdated(
        &mut self,
        EntryId { term, index }: EntryId,
    ) -> Vec<LeaderRequestOrigin> {
        if term <= self.applied {
            return Vec::new();
        }
        self.applied = term;
        let is_outdated =
            |(_, proposed_in): &(Index, Term), _: &mut PendingProposal| *proposed_in < term;
        let behind = (index.next(), Term(0))..;
        self.waiting
            .extract_if(behind, is_outdated)
            .flat_map(|(_, proposal)| proposal.requesters)
            .collect()
    }
}

#[derive(Debug)]
pub(super) struct PendingProposal {
    /// Who waits for each proposal of the entry, in order.
    pub(super) requesters: Vec<LeaderRequestOrigin>,
    /// If this proposal changes the Raft configuration: the answer to send to the requester once it
    /// is applied. `None` for an ordinary command, whose answer comes from applying it.
    pub(super) change: Option<Box<Answered>>,
}
