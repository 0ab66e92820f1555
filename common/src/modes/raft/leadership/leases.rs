//! Unlogged leases: their renewals are kept in memory, so that an idle cluster writes nothing.
//!
//! The log has the grant and the end of such a lease. The leader decides when it ends.
//!
//! 1. A renewal is confirmed when a majority of the voters remembers it. A voter ignores the
//!    leaders of earlier terms.
//! 2. A renewal is ordered after the last entry of the leader's log, and its outcome is decided
//!    when that entry is applied. So no renewal is confirmed once the lease's expiry is proposed,
//!    by this leader or a former one.
//! 3. A new leader applies its log, and then *recalls*: it asks a majority for each lease's age,
//!    the time since its last renewal. The lowest age counts. The voters leave out the time without
//!    a leader, because nobody could renew then.
//! 4. A node counts all leases as just renewed when it starts, installs a snapshot, or applies a
//!    change of the voters: the majority that remembers a renewal may be gone.
//! 5. A renewal may always go through the log instead. Every node remembers it then, and it voids
//!    an expiry that was decided before it was applied.
//! 6. If a full disk has no space to list the expired leases, and all have expired, one short entry
//!    turns them into logged leases.
//! 7. Ages and deadlines are in running time (`modes/raft/clock.rs`), so a stall does not count.
//!
//! ```text
//!  client        leader                     voter                 next leader
//!    │── renew ───▶│── Remember ──────────────▶│                       │
//!    │◀── ok ──────│◀──────────────────────────│                       │
//!                                              │◀────────── Recall ────│
//!                                              │── ages ──────────────▶│ proposes Expire
//! ```
//!
//! # Invariants
//!
//! - A lease lasts for its TTL after a confirmed renewal was sent. Spec: NoEarlyExpiry.
//! - An election adds only the time without a leader, so elections alone keep no lease alive.
//!   Spec: ElectionsRenewNothing.
//!
//! # Not done
//!
//! - Ages are never saved. If the members restart within each TTL, a lease lasts without renewals.

mod age_recovery;
mod deadlines;
mod pending_renewals;
mod poll;

use std::time::Duration;

use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::term::{Index, Term};
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::command::Command;
use distdb_store::kv::lease::Lease;
use distdb_store::kv::page::PAGE_ITEMS_MAX;

use crate::consensus::Raft;
use crate::modes::raft::leadership::leases::age_recovery::LeaseAgeRecovery;
use crate::modes::raft::leadership::leases::deadlines::LeaseDeadlines;
use crate::modes::raft::leadership::leases::pending_renewals::PendingLeaseRenewals;
use crate::modes::raft::leadership::maintenance::expiry_pause;
use crate::modes::raft::message::{Answered, LeaseRange};
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::{LeaderRequestOrigin, RaftResponder};

/// The most leases that one `Expire` entry ends, which limits the entry to about 3 KB.
const EXPIRED_MAX: usize = 256;

/// Renews and expires the unlogged leases (those renewed in memory) during one term of a leader.
#[derive(Debug, Default)]
pub(super) struct UnloggedLeaseTracker {
    term: Term,
    deadlines: LeaseDeadlines,
    renewing: PendingLeaseRenewals,
    recall: LeaseAgeRecovery,
    /// The sequence number of the last `LeasePoll` message sent to the voters in this term.
    polls: u64,
    /// The pending reads of leases' remaining TTLs, each with its requester. A new leader can't
    /// answer them at once: it must first ask the voters when each lease was last renewed.
    readers: Vec<(LeaderRequestOrigin, LeaseRange)>,
    /// The index of the last proposed entry that expires leases. No other such entry is proposed
    /// until it is applied.
    proposed: Index,
    /// The earliest time at which the leader may propose the next log entry that expires leases.
    /// Compare it with `Replica::running_time`, a clock that stops while this node is stalled.
    expires_from: Time,
}

impl UnloggedLeaseTracker {
    /// Creates the tracker for a newly elected leader, which knows no lease's deadline yet.
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            term: Term(replica.raft().term()),
            recall: LeaseAgeRecovery::new(replica),
            ..Self::default()
        }
    }

    /// Handles `command` if it is a lease renewal that needs no log entry. Returns false if the
    /// caller must propose the command instead. Spec: Renew.
    pub(super) fn renew(
        &mut self,
        replica: &mut Replica,
        command: &[u8],
        by: LeaderRequestOrigin,
    ) -> bool {
        let Some((lease, ttl)) = self.renewing.accept(replica, command, by) else { return false };
        self.deadlines.set(lease, replica.running_time() + ttl);
        replica.remember_renewal(lease);
        true
    }

    pub(super) fn read(&mut self, reader: LeaderRequestOrigin, range: LeaseRange) {
        self.readers.push((reader, range));
    }

    /// Called after a log entry is applied. Updates the deadlines of the leases that the entry
    /// changed. Then decides the outcome of the lease renewals that were waiting for this entry to
    /// be applied.
    pub(super) fn on_applied(&mut self, replica: &Replica, has_command: bool) {
        if !self.is_current(replica.raft()) {
            return;
        }
        let leases = &replica.state().leases;
        for id in leases.changed().take_while(|_| has_command) {
            match leases.unlogged(id) {
                Some(lease) => {
                    self.deadlines
                        .set(id, replica.running_time() + Duration::from_millis(lease.ttl_ms));
                }
                None => self.deadlines.remove(id),
            }
        }
        self.prolong_waiting(replica, Index(replica.raft().applied_index()));
        self.renewing.judge(replica);
    }

    /// Keeps leases alive while their renewals wait for earlier log entries to be applied. The
    /// client sends no new renewal until it has an answer, so its lease could otherwise expire.
    ///
    /// Restarts the TTL for each waiting renewal that arrived when the log ended at or before
    /// `last`.
    fn prolong_waiting(&mut self, replica: &Replica, last: Index) {
        for id in self.renewing.waiting_for(last) {
            if let Some(lease) = replica.state().leases.unlogged(id) {
                self.deadlines
                    .set(id, replica.running_time() + Duration::from_millis(lease.ttl_ms));
            }
        }
    }

    pub(super) fn on_polled(&mut self, voter: NodeId, term: Term, number: u64, ages_ms: &[u64]) {
        if term == self.term {
            self.renewing.on_polled(voter, number);
            self.recall.on_polled(voter, number, ages_ms);
        }
    }

    /// Sends new lease renewals to the voters, which keep them in memory. A newly elected leader
    /// also uses this to collect the voters' earlier renewal times, one batch of leases per call.
    pub(super) fn poll(&mut self, out: &mut RaftResponder<'_>) {
        if self.is_current(out.replica().raft()) {
            self.renewing.poll(&mut self.polls, out);
            self.recall.advance(&mut self.deadlines, &mut self.polls, out);
        }
    }

    /// Whether the leader can now ask the voters for more lease renewal times ([`Self::poll`]), or
    /// propose to expire leases ([`Self::due`]).
    pub(super) fn has_work(&self, replica: &Replica) -> bool {
        let now = replica.running_time();
        let raft = replica.raft();
        self.is_current(raft) && self.recall.may_advance(raft) || self.may_expire(now, raft)
    }

    /// Resends the `LeasePoll` messages that no majority has answered yet, in case they were lost.
    pub(super) fn repeat(&mut self, out: &mut RaftResponder<'_>) {
        self.renewing.repeat(out);
        self.recall.repeat(out);
    }

    /// Dequeues a waiting request that can be answered now, and returns its requester and answer.
    /// The request is either a lease renewal or a read of leases' remaining TTLs.
    pub(super) fn next_answer(
        &mut self,
        replica: &Replica,
    ) -> Option<(LeaderRequestOrigin, Answered)> {
        if !self.is_current(replica.raft()) {
            return None;
        }
        let read = self.readers.pop_if(|_| !self.recall.is_awaited(replica.now()));
        match read {
            Some((reader, range)) => Some((reader, self.times(replica, range))),
            None => self.renewing.next_confirmed(replica.raft()),
        }
    }

    /// Returns the command that ends the expired leases, if one should be proposed now. Spec: the
    /// action `ProposeExpiry` in `spec/Lease.tla`.
    pub(super) fn due(&mut self, replica: &Replica) -> Option<Command> {
        let now = replica.running_time();
        if !self.may_expire(now, replica.raft()) {
            return None;
        }
        self.prolong_waiting(replica, replica.raft().log().last().index);
        self.deadlines.due(now).next()?;
        let named = |id| Some((id, replica.state().leases.get(id)?.logged_at()?));
        self.expires_from = now + expiry_pause(replica);
        Some(Command::Expire(self.deadlines.due(now).take(EXPIRED_MAX).filter_map(named).collect()))
    }

    /// Records that an entry that expires leases was proposed at `index`. If more leases have
    /// expired than fit into one entry, the next entry may follow without the usual pause.
    pub(super) fn on_proposed(&mut self, now: Time, index: Index) {
        self.proposed = index;
        if self.deadlines.due(now).nth(EXPIRED_MAX).is_some() {
            self.expires_from = now;
        }
    }

    pub(super) fn are_all_due(&self, replica: &Replica) -> bool {
        let mut all = replica.state().leases.unlogged_after(None);
        all.all(|(_, id)| self.deadlines.get(id).is_some_and(|at| at <= replica.running_time()))
    }

    /// Resets the tracker when this node stops leading. Returns the requesters that still wait.
    pub(super) fn resign(&mut self) -> impl Iterator<Item = LeaderRequestOrigin> + use<> {
        let Self { renewing, readers, .. } = std::mem::take(self);
        renewing.into_requesters().chain(readers.into_iter().map(|(reader, _)| reader))
    }

    fn is_current(&self, raft: &Raft) -> bool {
        raft.leads() && raft.term() == self.term.0
    }

    fn may_expire(&self, now: Time, raft: &Raft) -> bool {
        let is_settled = raft.applied_index() >= self.proposed.0 && !raft.is_transferring();
        let is_due = now >= self.expires_from && self.deadlines.due(now).next().is_some();
        self.is_current(raft) && is_settled && is_due
    }

    fn times(&self, replica: &Replica, LeaseRange { start, count }: LeaseRange) -> Answered {
        let now = replica.running_time();
        let log_ms = replica.stamp().log_ms;
        let remaining = |(id, lease): (LeaseId, &Lease)| match self.deadlines.get(id) {
            Some(deadline) => (id, millis(deadline.since(now))),
            None => (id, lease.remaining_ms(log_ms)),
        };
        let page = replica.state().leases.since(start).take(count.min(PAGE_ITEMS_MAX));
        Answered::LeaseTimes(Index(replica.raft().applied_index()), page.map(remaining).collect())
    }
}
