//! A claim to a lock that can be given up without revoking its lease.
//!
//! `unlock` would also release a lock that was just granted, or that an earlier run has acquired.
//! So the claim is given up with `cancel`: the node then withdraws it through the log only if it
//! still waits, and answers the `lock` request with either the token or `busy`. After a lost
//! connection, the request is repeated first, because `cancel` works only on the same connection.
//!
//! All attempts carry one request id. An attempt that a stalled node passes on after the withdrawal
//! is therefore a duplicate, and does not join the queue again.
//!
//! *Not done*: the cluster remembers a request id for [`distdb_protocol::ops::REMEMBERED`]. A node
//! that stalls for longer with an unread attempt can still add the claim. It ends with its lease.

use std::collections::VecDeque;
use std::time::Duration;

use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::{Error, ErrorKind, Machine, Output, Patience, Policy, decode};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::Cancel;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::Claimed;
use distdb_protocol::ops::request::{Call, Request, RequestTag};
use distdb_protocol::time::Time;
use serde::Deserialize;

const LOCK_ID: Id = Id::Unsigned(1);
const CANCEL_ID: Id = Id::Unsigned(2);

/// The delay between sending a `lock` request and cancelling it, and between repeated
/// cancellations.
///
/// Suppose the request is a retry, and the first attempt was granted but its reply was lost. Only
/// the leader's answer reveals that. A request that is cancelled too soon is dropped by the node
/// before it reaches the leader.
const CANCEL_INTERVAL: Duration = Duration::from_millis(250);

/// While cancelling a `lock` request, the client switches to another node, if it has one, after
/// this long without an answer.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How the cluster has decided a claim.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClaimDecision {
    /// The lease holds the lock, under this token.
    Granted(u64),
    /// The lock is taken, and the lease is not in its queue.
    Busy,
    /// The lease neither holds nor waits for the lock any more: it has ended, or another request
    /// has removed it from the lock's queue.
    Ended,
}

/// A state machine that retries a `lock` request until the cluster grants or refuses the lock, and
/// then outputs that decision. The caller can withdraw the request while it waits.
///
/// Invariant: an error says `applied: unknown` if any attempt may have reached the Raft log.
#[derive(Debug)]
pub(super) struct WithdrawableClaim {
    request: Request,
    request_id: RequestTag,
    policy: Policy,
    attempt: ClaimAttempt,
    /// Whether an earlier attempt of this `lock` request may have reached the Raft log, so that the
    /// lease may already hold or wait for the lock.
    may_be_queued: bool,
    /// `Some` once the caller has given up on the lock: the deadline for the cluster to confirm the
    /// withdrawal, or to report that the lock was granted first.
    decide_by: Option<Time>,
    outputs: VecDeque<Output<ClaimDecision>>,
}

#[derive(Debug, Clone, Copy)]
enum ClaimAttempt {
    Due { at: Time },
    Waiting,
    Cancelling { cancel_at: Time, leave_at: Option<Time> },
}

/// The `id` field of a reply, which shows whether it answers the `lock` or the `cancel` request.
#[derive(Deserialize)]
struct ReplyId {
    id: Option<Id>,
}

impl WithdrawableClaim {
    /// Creates the state machine that sends the `lock` request `request`. `client` becomes part of
    /// the request id, and must be random. Pass `decide_by` for a try-lock: the request is
    /// cancelled unless it is granted at once, and `decide_by` is the deadline for the outcome.
    pub(super) fn new(
        now: Time,
        request: Request,
        client: u128,
        decide_by: Option<Time>,
        policy: Policy,
    ) -> Self {
        Self {
            request,
            request_id: RequestTag { client: format!("{client:032x}"), seq: 1 },
            policy,
            attempt: ClaimAttempt::Due { at: now },
            may_be_queued: false,
            decide_by,
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.decide_by.is_some()
    }

    /// Stops waiting for the lock: withdraws the request, unless the lock is already granted. The
    /// cluster gets at most `limit` to say which of the two has happened.
    pub(super) fn give_up(&mut self, now: Time, limit: Duration) {
        self.decide_by = Some(if self.may_exist() { now + limit } else { now });
        if matches!(self.attempt, ClaimAttempt::Waiting) {
            self.attempt = self.cancelling(now, now);
        }
    }

    /// Schedules the `lock` request to be sent again at once. Call it after closing the connection
    /// to a node that stopped answering the lease's keep-alives.
    pub(super) fn on_moved(&mut self, now: Time) {
        self.may_be_queued = self.may_exist();
        self.attempt = ClaimAttempt::Due { at: now };
    }

    /// Whether any attempt of this `lock` request, including the current one, may have reached the
    /// Raft log.
    fn may_exist(&self) -> bool {
        self.may_be_queued || !matches!(self.attempt, ClaimAttempt::Due { .. })
    }

    fn cancelling(&self, now: Time, cancel_at: Time) -> ClaimAttempt {
        let leave_at = self.policy.has_others.then(|| now + SILENCE_MAX);
        ClaimAttempt::Cancelling { cancel_at, leave_at }
    }

    fn send_attempt(&mut self, now: Time) {
        let tag = Some(self.request_id.clone());
        let call = Call { id: Some(LOCK_ID), tag, ..Call::new(self.request.clone()) };
        self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
        self.attempt = if self.is_given_up() {
            self.cancelling(now, now + CANCEL_INTERVAL)
        } else {
            ClaimAttempt::Waiting
        };
    }

    /// Schedules the next attempt after a failed one, unless the error is final.
    fn retry(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !self.policy.may_pass(&error, Patience::Lasting) {
            let applied = if self.may_be_queued { Applied::Unknown } else { Applied::No };
            return Err(error.with_applied(applied));
        }
        if !self.may_be_queued {
            // Retry under a new request id. The cluster deduplicates by id, so under the old id it
            // would only repeat the error.
            self.request_id.seq += 1;
        }
        self.attempt = ClaimAttempt::Due { at: now + self.policy.pause_after(now, &error) };
        self.outputs.push_back(Output::Disconnect);
        Ok(())
    }

    fn timed_out(&self) -> Error {
        let name = self.request.key().expect("a lock has a name");
        let message = format!("timed out before learning whether {name} is free");
        let applied = if self.may_exist() { Applied::Unknown } else { Applied::No };
        Failure { applied: Some(applied), ..Failure::new(ErrorCode::NotReady, message) }.into()
    }
}

impl Machine for WithdrawableClaim {
    type Event = ClaimDecision;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        if serde_json::from_slice(line).is_ok_and(|reply: ReplyId| reply.id == Some(CANCEL_ID)) {
            return Ok(());
        }
        let decision = match decode::result(line) {
            Ok(Claimed { token, .. }) => ClaimDecision::Granted(token),
            Err(error) if error.code() == Some(ErrorCode::Busy) => ClaimDecision::Busy,
            Err(error) if error.is_lease_over() => ClaimDecision::Ended,
            Err(error) => {
                let is_unreadable = error.kind() == ErrorKind::Protocol;
                self.may_be_queued |= is_unreadable || error.applied() != Applied::No;
                return self.retry(now, error);
            }
        };
        self.outputs.push_back(Output::Event(decision));
        Ok(())
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        let was_not_sent = Awaits::Anyone.is_worth_it(&error);
        self.may_be_queued |= !was_not_sent;
        self.retry(now, error)
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if self.decide_by.is_some_and(|deadline| now >= deadline) {
            return Err(self.timed_out());
        }
        match self.attempt {
            ClaimAttempt::Due { at } if now >= at => self.send_attempt(now),
            ClaimAttempt::Cancelling { leave_at: Some(leave_at), .. } if now >= leave_at => {
                self.outputs.push_back(Output::Disconnect);
                self.on_moved(now);
            }
            ClaimAttempt::Cancelling { cancel_at, leave_at } if now >= cancel_at => {
                let cancel = Call::new(Request::Cancel(Cancel::new(LOCK_ID)));
                let call = Box::new(Call { id: Some(CANCEL_ID), ..cancel });
                self.outputs.push_back(Output::Send(call, CANCEL_INTERVAL));
                let cancel_at = now + CANCEL_INTERVAL;
                self.attempt = ClaimAttempt::Cancelling { cancel_at, leave_at };
            }
            ClaimAttempt::Due { .. } | ClaimAttempt::Waiting | ClaimAttempt::Cancelling { .. } => {}
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<ClaimDecision>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        let next_step_at = match self.attempt {
            ClaimAttempt::Due { at } => Some(at),
            ClaimAttempt::Waiting => None,
            // Wake only to repeat the `cancel` request. That happens often enough to also notice
            // when it is time to switch to another node (`leave_at`).
            ClaimAttempt::Cancelling { cancel_at, .. } => Some(cancel_at),
        };
        next_step_at.into_iter().chain(self.decide_by).min()
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::identity::LeaseId;
    use distdb_protocol::key::Key;
    use distdb_protocol::ops::locks::Lock;
    use serde_json::{Value, json};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    #[test]
    fn an_attempt_after_a_lost_connection_has_the_same_request_id() {
        let mut claim = claim();
        let first = sent(&mut claim, at(0));
        claim.on_error(at(1), Error::new(ErrorKind::Disconnected, "closed")).unwrap();
        assert_eq!(sent(&mut claim, at(3)), first);
    }

    #[test]
    fn an_attempt_after_a_refusal_has_a_new_request_id() {
        let mut claim = claim();
        let first = sent(&mut claim, at(0));
        let error = json!({ "code": "overloaded", "message": "full" });
        answer(&mut claim, json!({ "id": 1, "ok": false, "error": error }));
        assert_ne!(sent(&mut claim, at(3))[0].tag, first[0].tag);
    }

    #[test]
    fn a_grant_that_overtakes_the_withdrawal_is_reported() {
        let mut claim = claim();
        sent(&mut claim, at(0));
        claim.give_up(at(1), LIMIT);
        assert_eq!(sent(&mut claim, at(1))[0].request, Request::Cancel(Cancel::new(LOCK_ID)));
        answer(&mut claim, json!({ "id": 2, "ok": true, "result": { "cancelled": true } }));
        answer(&mut claim, json!({ "id": 1, "ok": true, "result": { "token": 7, "lease": "1a" } }));
        assert_eq!(claim.output(), Some(Output::Event(ClaimDecision::Granted(7))));
    }

    #[test]
    fn giving_up_is_unknown_only_if_an_attempt_may_have_arrived() {
        for (kind, is_unknown) in [(ErrorKind::NoDaemon, false), (ErrorKind::Disconnected, true)] {
            let mut claim = claim();
            sent(&mut claim, at(0));
            claim.on_error(at(0), Error::new(kind, "gone")).unwrap();
            claim.give_up(at(0), LIMIT);
            let error = claim.on_idle(at(0) + LIMIT).unwrap_err();
            assert_eq!(error.applied() == Applied::Unknown, is_unknown, "{kind:?}");
        }
    }

    fn at(seconds: u64) -> Time {
        Time(Duration::from_secs(seconds))
    }

    fn claim() -> WithdrawableClaim {
        let lock = Lock::new(Key::try_from("l").unwrap(), LeaseId(0x1a));
        WithdrawableClaim::new(at(0), Request::Lock(lock), 1, None, Policy::new(LIMIT, 1))
    }

    fn answer(claim: &mut WithdrawableClaim, mut reply: Value) {
        reply["header"] = json!({ "node": "n" });
        claim.on_line(at(1), reply.to_string().as_bytes()).unwrap();
    }

    /// The calls that the claim sends at this time.
    fn sent(claim: &mut WithdrawableClaim, now: Time) -> Vec<Call> {
        claim.on_idle(now).unwrap();
        let mut calls = Vec::new();
        while let Some(output) = claim.output() {
            if let Output::Send(call, _) = output {
                calls.push(*call);
            }
        }
        calls
    }
}
