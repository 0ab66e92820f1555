//! The *recall*: a new leader asks a majority of the voters, page by page, how long ago each
//! unlogged lease was renewed. From these ages it computes the leases' deadlines.

use std::time::Duration;

use crate::identity::{LeaseId, NodeId};
use crate::raft::Raft;
use crate::raft_mode::leadership::leases::deadlines::LeaseDeadlines;
use crate::raft_mode::leadership::leases::poll::OpenLeasePoll;
use crate::raft_mode::message::{LeaseQuestion, POLLED_LEASES_MAX};
use crate::raft_mode::replica::Replica;
use crate::raft_mode::responder::RaftResponder;
use crate::term::Index;
use crate::time::Time;

/// A new leader must ask the voters when each lease was last renewed. Reads of remaining TTLs wait
/// this many election timeouts for the answers. After that, they show the full TTL for a lease that
/// has no answer yet.
const READ_WAIT_TIMEOUTS: u32 = 2;

/// A new leader's progress in asking the voters how long ago each lease was renewed. It needs this
/// for the leases whose renewals are kept in memory, and not in the log.
#[derive(Debug, Default)]
pub(super) struct LeaseAgeRecovery {
    awaited_until: Time,
    /// The last lease whose renewal time the leader has requested from the voters. The next request
    /// starts after it.
    cursor: Option<(u64, LeaseId)>,
    /// The open request to the voters about one batch of leases. For each lease, the vector has the
    /// shortest time since its renewal that a voter has reported, in milliseconds.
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

    /// Whether a new leader can ask the voters for the renewal times of the next batch of leases.
    ///
    /// A majority must have answered for the previous batch. The leader must also have applied all
    /// entries of earlier terms and every change of the voters, because its own record of the
    /// renewal times is not valid before that.
    pub(super) fn may_advance(&self, raft: &Raft) -> bool {
        let is_applied = |index: Index| index.0 <= raft.applied_index();
        !self.is_complete
            && raft.version() >= 3
            && raft.leads_since().is_some_and(is_applied)
            && is_applied(raft.configuration_id().index)
            && self.page.as_ref().is_none_or(|(poll, _)| poll.has_majority(raft))
    }

    /// Once a majority has reported the renewal times of the current batch of leases, sets the
    /// deadlines of these leases, and asks the voters about the next batch.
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
            // A batch of leases that is not full is the last one. Leases that are granted later get
            // their deadline when the grant is applied.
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

    /// Sets a lease's deadline after an election. `age` is the shortest time since its renewal that
    /// a voter has reported; this node's own value is used if it is shorter.
    ///
    /// A deadline that was already set in this term is kept, because it is newer than any renewal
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
