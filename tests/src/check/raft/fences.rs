//! A write with `fences` takes effect only until its lock has had a later holder, and while its
//! lease exists. It is refused for no other fence, and any holder can repeat it with its `once` id.
//!
//! This keeps its own record of the locks' holders, and does not ask the state which tokens are
//! valid. Source: pitfall T6. It catches the mutants `fences_are_ignored` and `fences_are_dropped`.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;
use distdb_protocol::ops::fences::Fences;
use distdb_store::kv::command::Proposal;
use distdb_store::kv::outcome::{Outcome, Refused};
use distdb_store::kv::state::{Applied, State};

/// Who has held each lock, according to the committed entries.
#[derive(Debug, Default)]
pub(super) struct LockHolders {
    /// The tokens of all who ever held a lock.
    granted: BTreeSet<u64>,
    /// For each lock, the holders that have released it since its last grant.
    former: BTreeMap<Key, Vec<u64>>,
    /// For each token whose lock has had a later holder, the revision at which it passed on.
    passed_on_at: BTreeMap<u64, u64>,
}

impl LockHolders {
    pub(super) fn was_granted(&self, token: u64) -> bool {
        self.granted.contains(&token)
    }

    /// Returns the granted tokens, the latest first.
    pub(super) fn tokens(&self) -> impl Iterator<Item = u64> {
        self.granted.iter().rev().copied()
    }

    /// Whether a write with `fences` at `revision` came after its lock had passed on.
    pub(super) fn is_late(&self, fences: Fences, revision: u64) -> bool {
        let passed_on_at = fences.token.and_then(|token| self.passed_on_at.get(&token));
        passed_on_at.is_some_and(|passed_on_at| revision > *passed_on_at)
    }

    /// Records and checks a committed proposal. `state` is the state after it.
    pub(super) fn enter(
        &mut self,
        proposal: &Proposal<'_>,
        applied: &Applied,
        state: &State,
    ) -> Result<(), String> {
        for turn in &applied.turns {
            let former = self.former.entry(turn.name.clone()).or_default();
            if turn.is_granted {
                self.granted.insert(turn.token);
                self.passed_on_at.extend(former.drain(..).map(|token| (token, state.revision)));
            } else if self.granted.contains(&turn.token) {
                former.push(turn.token);
            }
        }
        if applied.duplicate || self.is_right(proposal, &applied.outcome, state) {
            return Ok(());
        }
        Err(format!("despite its fences, {proposal:?} gives {:?}", applied.outcome))
    }

    fn is_right(&self, proposal: &Proposal<'_>, outcome: &Outcome, state: &State) -> bool {
        let Fences { token, lease } = proposal.fences;
        let has_lock = token
            .is_none_or(|token| self.was_granted(token) && !self.passed_on_at.contains_key(&token));
        // The write itself may have ended the lease, if a put with a TTL had created that.
        let had_lease = lease.is_none_or(|lease| {
            let mut changes = state.leases.changes();
            let has_just_ended =
                changes.any(|(before, _)| before.is_some_and(|row| row.id == lease));
            state.leases.get(lease).is_some() || has_just_ended
        });
        let lacks_lease = lease.is_some_and(|lease| state.leases.get(lease).is_none());
        let has_own_token = proposal.command.encode_without_token().is_some();
        // All clients count a key below `o/` with the same request, and with its name as the id.
        let is_shared =
            proposal.origin.once.as_ref().is_some_and(|id| id.as_str().starts_with("o/"));
        if !matches!(outcome, Outcome::Refused(_)) {
            return has_lock && had_lease;
        }
        let is_refused = |why| *outcome == Outcome::Refused(why);
        let is_wrong = is_refused(Refused::Fenced) && has_lock && !has_own_token
            || is_refused(Refused::FencedByLease) && !lacks_lease
            || is_refused(Refused::OtherOnce) && is_shared;
        !is_wrong
    }
}
