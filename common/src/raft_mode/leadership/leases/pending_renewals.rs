//! The renewals that wait at a leader for a majority, and for the entries before them.

use std::collections::VecDeque;
use std::time::Duration;

use crate::identity::{LeaseId, NodeId};
use crate::kv::command::{Origin, Proposal};
use crate::kv::outcome::{Outcome, Refused};
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::locks::NamedLease;
use crate::ops::request::Request;
use crate::raft::Raft;
use crate::raft_mode::failures::RETRY_AFTER_MS;
use crate::raft_mode::leadership::leases::poll::OpenLeasePoll;
use crate::raft_mode::message::{Answered, LeaseQuestion, POLLED_LEASES_MAX};
use crate::raft_mode::renewal_priority::{RENEWAL_BYTES_MAX, renewed_lease};
use crate::raft_mode::replica::Replica;
use crate::raft_mode::responder::{LeaderRequestOrigin, RaftResponder};
use crate::term::Index;

/// More than three nodes let wait. Further renewals go to the log, which has limits of its own.
const WAITING_MAX: usize = 65_536;

/// The renewals in the order of their arrival.
///
/// Invariant: `judged` and `unjudged` together have the same renewals, in the same order, as
/// `remembered`, `polls` and `unpolled`.
#[derive(Debug, Default)]
pub(super) struct PendingLeaseRenewals {
    judged: VecDeque<(LeaderRequestOrigin, Answered)>,
    unjudged: VecDeque<PendingLeaseRenewal>,
    /// How many a majority remembers.
    remembered: usize,
    polls: VecDeque<OpenLeasePoll>,
    unpolled: Vec<LeaseId>,
}

#[derive(Debug)]
struct PendingLeaseRenewal {
    requester: LeaderRequestOrigin,
    origin: Origin,
    etcd_user: Option<EtcdUser>,
    lease: LeaseId,
    /// The last entry of the log at its arrival.
    after: Index,
}

impl PendingLeaseRenewals {
    /// Takes a renewal of an unlogged lease, and returns the lease with its TTL. One that would be
    /// refused is left to the log, where an entry under way may yet grant its lease.
    pub(super) fn accept(
        &mut self,
        replica: &Replica,
        command: &[u8],
        requester: LeaderRequestOrigin,
    ) -> Option<(LeaseId, Duration)> {
        let state = replica.state();
        let is_full = self.judged.len() + self.unjudged.len() >= WAITING_MAX;
        // An earlier release may have restored unlogged leases from a backup.
        let is_in_use = replica.raft().version() >= 3 && state.leases.has_unlogged();
        if is_full || command.len() > RENEWAL_BYTES_MAX || !is_in_use {
            return None;
        }
        let Proposal { origin, command, .. } = Proposal::read(command)?;
        let request = command.request()?;
        let etcd_user = command.etcd_user().cloned();
        let lease = renewed_lease(request)?;
        state.authorize(etcd_user.as_ref(), request).ok()?;
        // A request id needs no entry, since a repeated renewal is harmless. A `once` id does.
        let ttl_ms = state.renewable(&origin, lease).filter(|_| origin.once.is_none())?.ttl_ms;
        let after = replica.raft().log().last().index;
        self.unjudged.push_back(PendingLeaseRenewal { requester, origin, etcd_user, lease, after });
        self.unpolled.push(lease);
        self.judge(replica);
        Some((lease, Duration::from_millis(ttl_ms)))
    }

    /// The leases whose renewals wait for no entry after this one.
    pub(super) fn waiting_for(&self, last: Index) -> impl Iterator<Item = LeaseId> {
        self.unjudged.iter().take_while(move |it| it.after <= last).map(|it| it.lease)
    }

    /// Finds the outcomes of the renewals that follow the last applied entry.
    pub(super) fn judge(&mut self, replica: &Replica) {
        let state = replica.state();
        let applied = Index(replica.raft().applied_index());
        let count = self.unjudged.partition_point(|it| it.after <= applied);
        for PendingLeaseRenewal { requester, origin, etcd_user, lease, .. } in
            self.unjudged.drain(..count)
        {
            let outcome = match state.renewable(&origin, lease) {
                Some(it) => {
                    Outcome::Leased { lease, ttl_ms: it.ttl_ms, keys: it.keys.len() as u64 }
                }
                None if state.leases.get(lease).is_some() => {
                    let failure = Failure::new(ErrorCode::Overloaded, "the lease has just changed");
                    let answer = Answered::refused(failure.retry_after_ms(RETRY_AFTER_MS));
                    self.judged.push_back((requester, answer));
                    continue;
                }
                None => Outcome::Refused(Refused::NoLease),
            };
            let renewal = Request::LeaseKeepAlive(NamedLease { lease });
            let refusal = state.authorize(etcd_user.as_ref(), &renewal).err();
            let outcome = refusal.map_or(outcome, |why| Outcome::Refused(Refused::Auth(why)));
            let answer = Answered::Applied { outcome, duplicate: false, revision: state.revision };
            self.judged.push_back((requester, answer));
        }
    }

    /// Notifies the voters of the renewals that have arrived.
    pub(super) fn poll(&mut self, polls: &mut u64, out: &mut RaftResponder<'_>) {
        for leases in std::mem::take(&mut self.unpolled).chunks(POLLED_LEASES_MAX) {
            self.polls.push_back(OpenLeasePoll::begin(
                polls,
                LeaseQuestion::Remember,
                leases.to_vec(),
                out,
            ));
        }
    }

    pub(super) fn repeat(&mut self, out: &mut RaftResponder<'_>) {
        for poll in &mut self.polls {
            poll.repeat(out);
        }
    }

    pub(super) fn on_polled(&mut self, voter: NodeId, number: u64) {
        if let Ok(at) = self.polls.binary_search_by_key(&number, OpenLeasePoll::number) {
            self.polls[at].on_answer(voter);
        }
    }

    /// Removes the next renewal that is both remembered and judged. Spec: Confirm.
    pub(super) fn next_confirmed(
        &mut self,
        raft: &Raft,
    ) -> Option<(LeaderRequestOrigin, Answered)> {
        while let Some(poll) = self.polls.front().filter(|poll| poll.has_majority(raft)) {
            self.remembered += poll.leases().len();
            self.polls.pop_front();
        }
        let others = self.remembered.checked_sub(1)?;
        let confirmed = self.judged.pop_front()?;
        self.remembered = others;
        Some(confirmed)
    }

    pub(super) fn into_requesters(self) -> impl Iterator<Item = LeaderRequestOrigin> {
        let judged = self.judged.into_iter().map(|(requester, _)| requester);
        judged.chain(self.unjudged.into_iter().map(|it| it.requester))
    }
}
