//! Changes of the voters that wait until those of the new majority have stored a trial entry.

use std::time::Duration;

use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::Request;
use crate::raft::Raft;
use crate::raft::configuration::Configuration;
use crate::raft_mode::leadership::members::defect_of;
use crate::raft_mode::responder::LeaderRequestOrigin;
use crate::term::Index;
use crate::time::Time;

/// How long the voters have, beside the time of their last syncs. A client waits longer by default.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Changes are made by operators, one at a time.
const WAITING_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct PendingVoterChanges {
    waiting: Vec<PendingVoterChange>,
}

#[derive(Debug)]
pub(super) struct PendingVoterChange {
    pub(super) requester: LeaderRequestOrigin,
    pub(super) request: Request,
    /// The members after the change.
    pub(super) next: Configuration,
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

    /// Removes one that has succeeded, or whose time is over.
    pub(super) fn take_ended(&mut self, now: Time, raft: &Raft) -> Option<PendingVoterChange> {
        self.first_ended(now, raft).map(|at| self.waiting.remove(at))
    }

    pub(super) fn first_ended(&self, now: Time, raft: &Raft) -> Option<usize> {
        let has_ended = |it: &PendingVoterChange| {
            it.next.is_majority(|voter| defect_of(raft, now, voter, Some(it.entry)).is_none())
                || now.since(it.since) >= TRIAL_TIMEOUT + raft.longest_delay(&it.next) * 2
        };
        self.waiting.iter().position(has_ended)
    }

    pub(super) fn take_requesters(&mut self) -> Vec<LeaderRequestOrigin> {
        self.waiting.drain(..).map(|trial| trial.requester).collect()
    }
}
