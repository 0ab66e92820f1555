//! The renewals of unlogged leases that wait at the leader. Each waits until a majority remembers
//! it, and until the log entries before it are applied.

use std::collections::VecDeque;
use std::time::Duration;

use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::locks::NamedLease;
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::Index;
use distdb_store::kv::command::{Origin, Proposal};
use distdb_store::kv::outcome::{Outcome, Refused};

use crate::consensus::Raft;
use crate::modes::raft::failures::RETRY_AFTER_MS;
use crate::modes::raft::leadership::leases::poll::OpenLeasePoll;
use crate::modes::raft::message::{Answered, LeaseQuestion, POLLED_LEASES_MAX};
use crate::modes::raft::renewal_priority::{RENEWAL_BYTES_MAX, renewed_lease};
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::{LeaderRequestOrigin, RaftResponder};

/// The most lease renewals that may wait in the leader's memory. Further renewals take the slower
/// path through the Raft log, which has its own limits. A node allows about 20,000 pending
/// requests, so a three-node cluster stays below this number.
const WAITING_MAX: usize = 65_536;

/// The lease renewals that the leader has not yet answered, in order of arrival. They bypass the
/// Raft log.
///
/// A renewal is answered after two independent steps:
/// - The log entries that preceded it are applied, which shows whether it succeeds.
/// - A majority of the voters acknowledges it.
///
/// Invariant: `judged` and `unjudged` track the first step; `remembered`, `polls` and `unpolled`
/// track the second. Both groups cover the same renewals, in the same order.
#[derive(Debug, Default)]
pub(super) struct PendingLeaseRenewals {
    /// The renewals whose preceding log entries are applied, each with its answer.
    judged: VecDeque<(LeaderRequestOrigin, Answered)>,
    /// The renewals that still wait for preceding log entries to be applied.
    unjudged: VecDeque<PendingLeaseRenewal>,
    /// How many of the waiting lease renewals, counted from the oldest, a majority of the voters
    /// has acknowledged.
    remembered: usize,
    /// The batches of renewals that were sent to the voters, and await a majority.
    polls: VecDeque<OpenLeasePoll>,
    /// The leases whose renewals have not been sent to the voters yet.
    unpolled: Vec<LeaseId>,
}

#[derive(Debug)]
struct PendingLeaseRenewal {
    requester: LeaderRequestOrigin,
    origin: Origin,
    etcd_user: Option<EtcdUser>,
    lease: LeaseId,
    /// The index of the last log entry when this lease renewal arrived. Whether the renewal
    /// succeeds is decided once that entry is applied.
    after: Index,
}

impl PendingLeaseRenewals {
    /// Queues `command` if it is a lease renewal that can bypass the Raft log, and returns the
    /// lease and its TTL. Returns `None` if the command must go through the log.
    ///
    /// An invalid renewal is not refused here, but left to the log: its lease may be granted by an
    /// entry that is not applied yet.
    pub(super) fn accept(
        &mut self,
        replica: &Replica,
        command: &[u8],
        requester: LeaderRequestOrigin,
    ) -> Option<(LeaseId, Duration)> {
        let state = replica.state();
        let is_full = self.judged.len() + self.unjudged.len() >= WAITING_MAX;
        if is_full || command.len() > RENEWAL_BYTES_MAX || !state.leases.has_unlogged() {
            return None;
        }
        let Proposal { origin, command, .. } = Proposal::read(command)?;
        let request = command.request()?;
        let etcd_user = command.etcd_user().cloned();
        let lease = renewed_lease(request)?;
        state.authorize(etcd_user.as_ref(), request).ok()?;
        // A renewal with an idempotency key (`once`) must go through the log, because the key has
        // to be stored in the replicated state. A request id need not be stored: it only prevents a
        // retry from running twice, which is harmless for a renewal.
        let ttl_ms = state.renewable(&origin, lease).filter(|_| origin.once.is_none())?.ttl_ms;
        let after = replica.raft().log().last().index;
        self.unjudged.push_back(PendingLeaseRenewal { requester, origin, etcd_user, lease, after });
        self.unpolled.push(lease);
        self.judge(replica);
        Some((lease, Duration::from_millis(ttl_ms)))
    }

    /// Returns the leases of the renewals that are still waiting for earlier log entries to be
    /// applied. Includes only the renewals that arrived when the log ended at or before `last`.
    pub(super) fn waiting_for(&self, last: Index) -> impl Iterator<Item = LeaseId> {
        self.unjudged
            .iter()
            .take_while(move |renewal| renewal.after <= last)
            .map(|renewal| renewal.lease)
    }

    /// Decides whether each queued lease renewal succeeds, once the log entries that preceded it
    /// are applied.
    pub(super) fn judge(&mut self, replica: &Replica) {
        let state = replica.state();
        let applied = Index(replica.raft().applied_index());
        let count = self.unjudged.partition_point(|renewal| renewal.after <= applied);
        for PendingLeaseRenewal { requester, origin, etcd_user, lease, .. } in
            self.unjudged.drain(..count)
        {
            let outcome = match state.renewable(&origin, lease) {
                Some(renewed) => Outcome::Leased {
                    lease,
                    ttl_ms: renewed.ttl_ms,
                    keys: renewed.keys.len() as u64,
                },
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

    /// Sends all unsent lease renewals to the voters, which keep them in memory.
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

    /// Dequeues the oldest lease renewal and returns its answer, if it is ready. It is ready once a
    /// majority of the voters has acknowledged it, and the log entries that preceded it are
    /// applied. Spec: the action `Confirm` in `spec/Lease.tla`.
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
        judged.chain(self.unjudged.into_iter().map(|renewal| renewal.requester))
    }
}
