//! The entries that this node has proposed, and who waits for each.

use std::collections::BTreeMap;

use crate::raft_mode::message::Answered;
use crate::raft_mode::responder::LeaderRequestOrigin;
use crate::term::{EntryId, Index, Term};

/// Proposals that wait to be applied, by their log positions. An entry that was removed from this
/// log may still be in another one, and be committed. The entry that is committed at a position
/// decides.
#[derive(Debug, Default)]
pub(super) struct PendingProposals {
    waiting: BTreeMap<(Index, Term), PendingProposal>,
    /// The latest term with an applied entry.
    applied: Term,
}

impl PendingProposals {
    pub(super) fn add(
        &mut self,
        entry: EntryId,
        requester: LeaderRequestOrigin,
        change: Option<Answered>,
    ) {
        let proposal = PendingProposal { requester, change: change.map(Box::new) };
        self.waiting.insert((entry.index, entry.term), proposal);
    }

    /// Whether another node waits for any of them.
    pub(super) fn has_forwarded(&self) -> bool {
        self.waiting.values().any(|it| matches!(it.requester, LeaderRequestOrigin::Peer { .. }))
    }

    /// Removes the next proposal at or before `index`.
    pub(super) fn take_up_to(&mut self, index: Index) -> Option<(EntryId, PendingProposal)> {
        let first = self.waiting.first_entry()?;
        let (index_of_it, term) = *first.key();
        if index_of_it > index {
            return None;
        }
        Some((EntryId { term, index: index_of_it }, first.remove()))
    }

    /// Removes the proposals that can never be applied, because an entry of a later `term` is
    /// committed at `index`: from there on no log can have entries of earlier terms (§5.4.3, Leader
    /// Completeness).
    pub(super) fn take_outdated(
        &mut self,
        EntryId { term, index }: EntryId,
    ) -> Vec<LeaderRequestOrigin> {
        if term <= self.applied {
            return Vec::new();
        }
        self.applied = term;
        let is_outdated = |(_, its): &(Index, Term), _: &mut PendingProposal| *its < term;
        let behind = (index.next(), Term(0))..;
        self.waiting
            .extract_if(behind, is_outdated)
            .map(|(_, proposal)| proposal.requester)
            .collect()
    }
}

#[derive(Debug)]
pub(super) struct PendingProposal {
    pub(super) requester: LeaderRequestOrigin,
    /// What to answer if it changes the members.
    pub(super) change: Option<Box<Answered>>,
}
