//! The changes of the voters that wait for their *trial*: the leader appends an empty entry, and
//! makes the change only if a majority of the new voters stores that entry.

use std::time::Duration;

use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::Request;
use crate::raft::Raft;
use crate::raft::configuration::Configuration;
use crate::raft_mode::leadership::members::voter_obstacle;
use crate::raft_mode::responder::LeaderRequestOrigin;
use crate::term::Index;
use crate::time::Time;

/// How long the new voters have to store the trial entry, on top of twice the slowest voter's last
/// sync time. A client waits longer than this by default.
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
    /// The configuration that the change would produce.
    pub(super) next: Configuration,
    /// The index of the empty trial entry that a majority of the voters in `next` must store.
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

    /// Removes a change whose trial entry a majority has stored, or whose trial has timed out.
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
