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

/// How many election timeouts a read of remaining times waits for the voters to report the leases'
/// ages. After that, a lease of unknown age is shown with its full TTL.
const READ_WAIT_TIMEOUTS: u32 = 2;

/// A new leader's progress in asking the voters how long ago each unlogged lease was renewed.
#[derive(Debug, Default)]
pub(super) struct LeaseAgeRecovery {
    awaited_until: Time,
    /// The last lease whose age was requested. The next page starts after it.
    cursor: Option<(u64, LeaseId)>,
    /// The poll for the current page, and the lowest age in milliseconds reported for each of its
    /// leases.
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

    /// Whether the next page can be requested. A majority must have answered the current page. This
    /// node must also have applied the former leaders' entries and each change of the voters, or
    /// its own ages would not be valid.
    pub(super) fn may_advance(&self, raft: &Raft) -> bool {
        let is_applied = |index: Index| index.0 <= raft.applied_index();
        !self.is_complete
            && raft.version() >= 3
            && raft.leads_since().is_some_and(is_applied)
            && is_applied(raft.configuration_id().index)
            && self.page.as_ref().is_none_or(|(poll, _)| poll.has_majority(raft))
    }

    /// Sets the deadlines of the page of leases that a majority has answered, and requests the next
    /// page.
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
            // A short page is the last. Leases granted later get a deadline when the grant is
            // applied.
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

    /// Sets a lease's deadline from the lowest age that the voters or this node know. A deadline
    /// that was set in this term stays, because it is newer than any renewal under a former leader.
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
