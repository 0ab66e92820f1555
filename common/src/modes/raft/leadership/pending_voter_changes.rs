//! The changes of the voters that wait for their *trial*: the leader appends an empty entry, and
//! makes the change only if a majority of the new voters stores that entry.

use std::time::Duration;

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::Raft;
use crate::consensus::configuration::Configuration;
use crate::modes::raft::leadership::members::voter_obstacle;
use crate::modes::raft::responder::LeaderRequestOrigin;

/// How long a membership change waits for a majority of the new voters to store an empty test
/// entry. Twice the duration of the slowest voter's last disk sync is added. This value is below a
/// client's default timeout.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The most voter changes that may wait. Operators make them one at a time, so few ever do.
const WAITING_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct PendingVoterChanges {
    waiting: Vec<PendingVoterChange>,
}

#[derive(Debug)]
pub(super) struct PendingVoterChange {
    pub(super) requester: LeaderRequestOrigin,
    pub(super) request: Request,
    /// The Raft configuration that would result from this change of the voters.
    pub(super) next: Configuration,
    /// The index of an empty log entry that tests the new voters. The change is made only if a
    /// majority of the voters in `next` stores it.
    pub(super) entry: Index,
    pub(super) since: Time,
}

impl PendingVoterChanges {
    pub(super) fn check_limit(&self) -> Result<(), Failure> {
        if self.waiting.len() < WAITING_MAX {
            return Ok(());
        }
        let message = "too many membership changes are waiting";
        Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100))
    }

    pub(super) fn add(&mut self, trial: PendingVoterChange) {
        self.waiting.push(trial);
    }

    /// Removes and returns a membership change that has finished its trial, if there is one. In the
    /// trial, the leader appends an empty log entry. The trial ends when a majority of the new
    /// voters has stored that entry, or on a timeout.
    pub(super) fn take_ended(&mut self, now: Time, raft: &Raft) -> Option<PendingVoterChange> {
        self.first_ended(now, raft).map(|at| self.waiting.remove(at))
    }

    pub(super) fn first_ended(&self, now: Time, raft: &Raft) -> Option<usize> {
        let has_ended = |change: &PendingVoterChange| {
            change
                .next
                .is_majority(|voter| voter_obstacle(raft, now, voter, Some(change.entry)).is_none())
                || now.since(change.since) >= TRIAL_TIMEOUT + raft.longest_delay(&change.next) * 2
        };
        self.waiting.iter().position(has_ended)
    }

    pub(super) fn take_requesters(&mut self) -> Vec<LeaderRequestOrigin> {
        self.waiting.drain(..).map(|trial| trial.requester).collect()
    }
}
