//! Applies what is committed, and tells those who proposed it the outcome.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::identity::NodeId;
use crate::kv::outcome::Outcome;
use crate::kv::state::Applied;
use crate::observe::Event;
use crate::protocol::RequestId;
use crate::raft::log::Payload;
use crate::raft::{Machine, Way};
use crate::raft_mode::answer::lost;
use crate::raft_mode::forward::refused;
use crate::raft_mode::message::Answered;
use crate::raft_mode::{Effects, RaftMode};
use crate::term::{EntryId, Index, Term};

/// Who asked the leader for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client of this node.
    Client(RequestId),
    /// Another node, which forwarded it.
    Peer { node: NodeId, ask: u64 },
    /// The leader itself: no client waits for it.
    Upkeep,
}

/// Proposals that wait to be applied, by their log positions. An entry that was removed from this
/// log may still be in another one, and be committed. The entry that is committed at a position
/// decides.
#[derive(Debug, Default)]
pub(super) struct Proposed {
    waiting: BTreeMap<(Index, Term), Proposal>,
    /// The latest term with an applied entry.
    applied: Term,
}

#[derive(Debug)]
struct Proposal {
    origin: Origin,
    /// What to answer if it changes the members.
    change: Option<Box<Answered>>,
}

impl Proposed {
    pub(super) fn add(&mut self, entry: EntryId, origin: Origin, change: Option<Answered>) {
        let proposal = Proposal { origin, change: change.map(Box::new) };
        self.waiting.insert((entry.index, entry.term), proposal);
    }

    /// Removes the next proposal at or before `index`.
    fn take_up_to(&mut self, index: Index) -> Option<(EntryId, Proposal)> {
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
    fn take_outdated(&mut self, EntryId { term, index }: EntryId) -> Vec<Origin> {
        if term <= self.applied {
            return Vec::new();
        }
        self.applied = term;
        let is_outdated = |(_, its): &(Index, Term), _: &mut Proposal| *its < term;
        let behind = (index.next(), Term(0))..;
        self.waiting.extract_if(behind, is_outdated).map(|(_, proposal)| proposal.origin).collect()
    }
}

impl RaftMode {
    /// Proposes a command. The caller has checked that this node leads.
    pub(super) fn propose(&mut self, command: Bytes, origin: Origin, effects: &mut Effects) {
        let entry = self.raft.propose(self.clock.stamp(), command.clone());
        self.expect_once(entry.index, &command);
        effects.observe(Event::Propose { entry });
        self.proposed.add(entry, origin, None);
    }

    pub(super) fn apply(&mut self, way: Way, effects: &mut Effects) {
        let before = self.raft.applied_index();
        while let Some((id, entry)) = self.raft.next_committed() {
            self.apply_next(id, &entry.payload, way, effects);
        }
        let index = self.raft.applied_index();
        if index == before {
            return;
        }
        self.pass_once();
        let hash = self.describe_state();
        effects.observe(Event::Apply { index, hash });
        self.serve_reached(way, effects);
        self.take_turns(way, effects);
    }

    /// Tells consensus how the state is now. Returns its hash.
    pub(super) fn describe_state(&mut self) -> u64 {
        let (hash, bytes) = (self.state.hash(), self.state.bytes());
        self.raft.describe(Machine { hash, bytes, saved_bytes: self.state.saved_bytes() });
        hash
    }

    /// Answers the reads that have waited for this state.
    pub(super) fn serve_reached(&mut self, way: Way, effects: &mut Effects) {
        let applied = Index(self.raft.applied_index());
        while let Some((index, _)) = self.requests.at_index.first()
            && *index <= applied
            && let Some((_, id)) = self.requests.at_index.pop_first()
        {
            self.read_now(id, way, effects);
        }
        while let Some(first) = self.requests.at_revision.first()
            && self.has_reached(first.0)
            && let Some((_, id)) = self.requests.at_revision.pop_first()
        {
            self.read_now(id, way, effects);
        }
        self.tell_change(way, effects);
    }

    fn apply_next(&mut self, id: EntryId, payload: &Payload, way: Way, effects: &mut Effects) {
        let outcome = payload.command().map(|(stamp, command)| {
            let Applied { outcome, duplicate, turns } =
                self.state.apply(id.index.0, stamp, command);
            self.journal.record(id.index.0, stamp.unix_ms, &self.state);
            self.requests.turns.extend(turns);
            // After a restart without the others, a node must know modes and rules. So the commit
            // of this entry is saved now, and not only with the next heartbeat.
            if matches!(outcome, Outcome::ModeSet | Outcome::RulesSet | Outcome::ModeAwaited { .. })
            {
                self.raft.save_commit();
            }
            (outcome, duplicate)
        });
        self.reserve_seat(id.index, payload);
        self.raft.on_applied(|| self.state.hash());
        while let Some((proposed, Proposal { origin, change })) = self.proposed.take_up_to(id.index)
        {
            let answered = match (&outcome, change) {
                (Some((outcome, duplicate)), _) if proposed == id => {
                    let (outcome, duplicate) = (outcome.clone(), *duplicate);
                    Answered::Applied { outcome, duplicate, revision: self.state.revision }
                }
                (None, Some(change)) if proposed == id => *change,
                // A different entry was committed at this index: this one will never be applied
                // (R12).
                _ => Answered::NotLeader,
            };
            self.respond(origin, answered, way, effects);
        }
        self.pass_back_outdated(id, way, effects);
    }

    fn pass_back_outdated(&mut self, applied: EntryId, way: Way, effects: &mut Effects) {
        for origin in self.proposed.take_outdated(applied) {
            self.respond(origin, Answered::NotLeader, way, effects);
        }
    }

    /// Applies the entries that the disk knows as committed, before there are any clients.
    pub(super) fn apply_silently(&mut self) {
        while let Some((id, entry)) = self.raft.next_committed() {
            if let Some((stamp, command)) = entry.payload.command() {
                self.state.apply(id.index.0, stamp, command);
                self.journal.record(id.index.0, stamp.unix_ms, &self.state);
            }
            self.reserve_seat(id.index, &entry.payload);
            self.raft.on_applied(|| self.state.hash());
        }
        self.describe_state();
    }

    /// Clients whose proposals are at or before `last` won't learn the outcome: a snapshot has
    /// skipped these entries.
    pub(super) fn forget_proposed(&mut self, last: EntryId, effects: &mut Effects) {
        while let Some((_, Proposal { origin, .. })) = self.proposed.take_up_to(last.index) {
            match origin {
                Origin::Client(id) => self.on_lost(vec![id], effects),
                Origin::Peer { .. } => {
                    self.respond(origin, refused(lost()), Way::Early, effects);
                }
                Origin::Upkeep => {}
            }
        }
        self.pass_back_outdated(last, Way::Early, effects);
    }
}
