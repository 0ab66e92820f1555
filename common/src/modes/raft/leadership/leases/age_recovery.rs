//! The *recall*: a new leader asks a majority of the voters, page by page, how long ago each
//! unlogged lease was renewed. From these ages it computes the leases' deadlines.

use std::time::Duration;

use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::Raft;
use crate::modes::raft::leadership::leases::deadlines::LeaseDeadlines;
use crate::modes::raft::leadership::leases::poll::OpenLeasePoll;
use crate::modes::raft::message::{LeaseQuestion, POLLED_LEASES_MAX};
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::RaftResponder;

/// How many election timeouts a read of a lease's remaining TTL may wait at a new leader. The
/// leader must first learn from the voters when the lease was last renewed. If it has not by then,
/// the read reports the full TTL.
const READ_WAIT_TIMEOUTS: u32 = 2;

/// A new leader's progress in asking the voters how long ago each lease was renewed. It needs this
/// for the leases whose renewals are kept in memory, and not in the log.
#[derive(Debug, Default)]
pub(super) struct LeaseAgeRecovery {
    awaited_until: Time,
    /// The last lease whose renewal time the leader has requested from the voters. The next request
    /// starts after it.
    cursor: Option<(u64, LeaseId)>,
    /// The batch of leases for which a new leader is asking the voters how long ago each was
    /// renewed. The vector has the lowest answer so far for each lease, in milliseconds.
    page: Option<(OpenLeasePoll, Vec<u64>)>,
    is_complete: bool,
}

impl LeaseAgeRecovery {
    pub(super) fn new(replica: &Replica) -> Self {
        let awaited_until = replica.now() + replica.config().election_timeout * READ_WAIT_TIMEOUTS;
        Self { awaited_until, ..Self::default() }
    }

    pub(super) fn is_awaited(&self, now: Time) -> bool {
        !self.is_complete && now < self.awaited_until
    }

    /// Whether a new leader is ready to request the next batch of lease renewal times from the
    /// voters.
    ///
    /// A majority must have answered for the previous batch. The leader must also have applied all
    /// entries of earlier terms, and the latest membership change. Its own renewal times count
    /// towards the majority, and those entries could still change them.
    pub(super) fn may_advance(&self, raft: &Raft) -> bool {
        let is_applied = |index: Index| index.0 <= raft.applied_index();
        !self.is_complete
            && raft.leads_since().is_some_and(is_applied)
            && is_applied(raft.configuration_id().index)
            && self.page.as_ref().is_none_or(|(poll, _)| poll.has_majority(raft))
    }

    /// Takes the next step in rebuilding the lease deadlines after an election.
    ///
    /// Renewals are kept only in the voters' memory, so a new leader must collect them, in batches
    /// of leases. Once a majority has answered for a batch, this sets those leases' deadlines and
    /// requests the next batch.
    pub(super) fn advance(
        &mut self,
        deadlines: &mut LeaseDeadlines,
        polls: &mut u64,
        out: &mut RaftResponder<'_>,
    ) {
        let replica = out.replica();
        if !self.may_advance(replica.raft()) {
            return;
        }
        if let Some((poll, ages_ms)) = self.page.take() {
            for (lease, age_ms) in poll.leases().iter().zip(ages_ms) {
                self.conclude(*lease, Duration::from_millis(age_ms), deadlines, replica);
            }
            // A batch that is not full means that all existing leases are covered. Leases granted
            // from now on need no poll, because applying a grant sets the deadline.
            self.is_complete = poll.leases().len() < POLLED_LEASES_MAX;
        }
        let next = replica.state().leases.unlogged_after(self.cursor).take(POLLED_LEASES_MAX);
        let leases: Vec<_> = next.map(|position| self.cursor.insert(position).1).collect();
        self.is_complete |= leases.is_empty();
        if !self.is_complete {
            let question = LeaseQuestion::Recall { applied: Index(replica.raft().applied_index()) };
            let ages_ms = vec![u64::MAX; leases.len()];
            self.page = Some((OpenLeasePoll::begin(polls, question, leases, out), ages_ms));
        }
    }

    pub(super) fn on_polled(&mut self, voter: NodeId, number: u64, ages_ms: &[u64]) {
        if let Some((poll, lowest)) = &mut self.page
            && poll.number() == number
            && lowest.len() == ages_ms.len()
        {
            poll.on_answer(voter);
            for (lowest, age) in lowest.iter_mut().zip(ages_ms) {
                *lowest = *age.min(lowest);
            }
        }
    }

    pub(super) fn repeat(&mut self, out: &mut RaftResponder<'_>) {
        if let Some((poll, _)) = &mut self.page {
            poll.repeat(out);
        }
    }

    /// Sets the deadline of the lease `id` after an election, to one TTL after its latest renewal.
    /// `age` is how long ago the other voters last saw it renewed. This node's own record is used
    /// if it is more recent.
    ///
    /// Does nothing if this leader has already set a deadline, since that is newer than any renewal
    /// under a former leader.
    fn conclude(
        &self,
        id: LeaseId,
        age: Duration,
        deadlines: &mut LeaseDeadlines,
        replica: &Replica,
    ) {
        if let (Some(lease), None) = (replica.state().leases.unlogged(id), deadlines.get(id)) {
            let age = age.min(replica.age_of(id));
            let remaining = Duration::from_millis(lease.ttl_ms).saturating_sub(age);
            deadlines.set(id, replica.running_time() + remaining);
        }
    }
}
