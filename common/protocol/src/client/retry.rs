//! Retries a request until its deadline, if that is safe and may help.
//!
//! A request that was certainly not applied is simply sent again. A write of unknown outcome is
//! sent again with the same request id, so that the node executes it once (Raft §8). Raft mode
//! guarantees that on every node, causal mode only on the node that got the write. In broadcast
//! mode a repeated write could undo a later one. Without that guarantee, the outcome stays unknown.
//! An agent counts as several nodes, since it may have moved to another member.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::decode;
use crate::client::error::{Error, ErrorKind};
use crate::client::policy::{Patience, Policy};
use crate::modes::{Mode, ModeTable};
use crate::ops::agents::AGENT;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::keys::Selection;
use crate::ops::reply::ReplyLine;
use crate::ops::request::{Call, Kind, Request, RequestTag};
use crate::ops::status::Status;
use crate::ops::{Id, REMEMBERED};
use crate::time::Time;

/// The pause after the first attempt, where the node names none. It doubles after each.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// About the length of an election; a longer pause would only add to the outage.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The shortest time that the first of several nodes gets for its answer.
const FIRST_ATTEMPT_MIN: Duration = Duration::from_secs(1);

/// The request ids of one client.
#[derive(Debug, Clone)]
pub struct RequestIds {
    client: String,
    seq: u64,
}

impl RequestIds {
    /// `client` must be random: a process id or a time may not be unique.
    pub fn new(client: u128) -> Self {
        Self { client: format!("{client:032x}"), seq: 0 }
    }

    fn next(&mut self) -> RequestTag {
        self.seq += 1;
        RequestTag { client: self.client.clone(), seq: self.seq }
    }
}

/// Whether to wait if no daemon answers. That is safe for any request: nothing has been sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaits {
    /// Don't wait: a missing daemon is an answer, too.
    Nobody,
    /// Wait for a restarting node, or the machine's first. If other nodes exist but there is no
    /// trace of this one, its name is probably mistyped, so don't wait.
    Known,
    /// Always wait.
    Anyone,
}

impl Awaits {
    /// Whether waiting may end the error.
    pub fn is_worth_it(self, error: &Error) -> bool {
        match self {
            Self::Nobody => false,
            Self::Known => error.kind() == ErrorKind::NoDaemon,
            Self::Anyone => matches!(error.kind(), ErrorKind::NoDaemon | ErrorKind::UnknownNode),
        }
    }
}

/// What to do after a line or an error.
#[derive(Debug, PartialEq)]
pub enum Step<R> {
    /// The request has succeeded.
    Done(ReplyLine<R>),
    /// Send the next call to the same node.
    Continue,
    /// Pause, and send the next call to the next node.
    Retry(Duration),
    /// The request has failed.
    Failed(Error),
}

/// All attempts at one request.
#[derive(Debug)]
pub struct Attempts {
    call: Call,
    policy: Policy,
    patience: Patience,
    deadline: Time,
    pause: Duration,
    is_first: bool,
    /// The last attempt that may have been applied, if there was one.
    unknown: Option<Error>,
    /// Whether the node executes the call once, however often it gets it.
    is_once: Option<bool>,
    /// The question that finds this out, while it is open.
    inquiry: Option<Box<Call>>,
}

impl Attempts {
    /// Begins a request that may take until `deadline`. A write gets its id from `ids`.
    pub fn new(
        now: Time,
        call: Call,
        deadline: Time,
        policy: Policy,
        ids: &mut RequestIds,
    ) -> Self {
        let request = &call.request;
        let tag = request.is_write().then(|| ids.next());
        let is_for_all_modes = is_for_all_modes(request);
        let may_be_causal =
            is_for_all_modes || !request.takes_consensus() && request.key().is_some();
        let depends_on_mode = if policy.is_lasting { is_for_all_modes } else { may_be_causal };
        // Nodes remember an id no longer. To claim a lock, or its lease, again does no harm.
        let is_remembered = tag.is_some() && !request.is_long() && !policy.is_lasting;
        Self {
            policy,
            patience: if policy.is_lasting { Patience::Lasting } else { default_patience(request) },
            deadline: if is_remembered { deadline.min(now + REMEMBERED) } else { deadline },
            pause: PAUSE_MIN,
            is_first: true,
            unknown: None,
            is_once: (tag.is_none() || !depends_on_mode).then_some(tag.is_some()),
            inquiry: None,
            call: Call { tag, ..call },
        }
    }

    /// Retries on the errors of this `patience`, whatever the request is.
    #[must_use]
    pub fn with_patience(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }

    /// When the last attempt must be over.
    pub fn deadline(&self) -> Time {
        self.deadline
    }

    /// The request, with the id of its current attempt.
    pub fn call(&self) -> &Call {
        &self.call
    }

    /// Whether to wait for a missing daemon. Status requests don't: its absence is their answer.
    pub fn awaits(&self) -> Awaits {
        match self.patience {
            _ if matches!(self.call.request, Request::Wait(_)) => Awaits::Anyone,
            Patience::Little => Awaits::Nobody,
            Patience::Leader | Patience::Failover | Patience::Lasting => Awaits::Known,
        }
    }

    /// What to send now under `id`, and when the node should have answered.
    pub fn next_call(&mut self, now: Time, id: Option<Id>) -> (&Call, Time) {
        let remaining = self.deadline.since(now);
        // A node that hangs must leave time for another. That one gets the rest: all may be slow.
        let is_short = std::mem::take(&mut self.is_first) && self.policy.has_others;
        let share = FIRST_ATTEMPT_MIN.max(remaining / 3).min(remaining);
        let timeout = if is_short { share } else { remaining };
        let must_inquire = self.unknown.is_some() && self.is_once.is_none();
        self.inquiry = must_inquire.then(|| Box::new(Call::new(Request::Status)));
        let call = self.inquiry.as_deref_mut().unwrap_or(&mut self.call);
        call.id = id;
        call.timeout = Some(timeout);
        (call, now + timeout)
    }

    /// The node has answered the last call.
    pub fn on_line<R: DeserializeOwned>(
        &mut self,
        now: Time,
        line: &[u8],
        ids: &mut RequestIds,
    ) -> Step<R> {
        if self.inquiry.take().is_some() {
            return match decode::result(line).and_then(|status| self.on_status(&status)) {
                Ok(()) => Step::Continue,
                Err(error) => self.on_error(now, error, ids),
            };
        }
        match decode::reply(line) {
            Ok(reply) => Step::Done(reply),
            Err(error) if error.kind() == ErrorKind::Protocol && self.call.request.may_change() => {
                self.on_error(now, error.with_applied(Applied::Unknown), ids)
            }
            Err(error) => self.on_error(now, error, ids),
        }
    }

    /// Learns whether all keys of the write are in modes that will recognize its request id.
    fn on_status(&mut self, status: &Status) -> Result<(), Error> {
        // Whether a write that must not be repeated may go on at another node.
        let moves = (self.policy.has_others || status.role == AGENT) && !self.policy.is_lasting;
        if !moves && !is_for_all_modes(&self.call.request) {
            self.is_once = Some(true);
            return Ok(());
        }
        if !status.ready {
            // Nor does it know for sure which modes there are.
            return Err(Failure::new(ErrorCode::NotReady, status.reason.clone()).into());
        }
        let forgetful = [Mode::Broadcast, Mode::Causal];
        let forgetful = &forgetful[..if moves { 2 } else { 1 }];
        let remembers = |modes: ModeTable| {
            self.call.request.selections().iter().all(|selection| match selection {
                Selection::Key(key) => !forgetful.contains(&modes.mode_of(key.as_str())),
                Selection::Prefix(prefix) => {
                    !forgetful.iter().any(|it| modes.may_have(prefix, *it))
                }
            })
        };
        let is_once = modes_of(status).is_some_and(remembers);
        self.is_once = Some(is_once);
        self.unknown.clone().filter(|_| !is_once).map_or(Ok(()), Err)
    }

    /// The last call has failed, or could not be sent.
    pub fn on_error<R>(&mut self, now: Time, error: Error, ids: &mut RequestIds) -> Step<R> {
        // A lasting client is not told that a request without an answer may have been applied.
        let is_unanswered =
            matches!(error.kind(), ErrorKind::Disconnected | ErrorKind::Node(ErrorCode::Timeout));
        let is_tagged = self.call.tag.is_some();
        if error.may_be_applied() || is_unanswered && self.policy.is_lasting && is_tagged {
            self.unknown = Some(error.clone());
        } else if self.unknown.is_none() && is_tagged {
            // A refusal is remembered, too: the next attempt is to be judged anew.
            self.call.tag = Some(ids.next());
        }
        let pause = self.policy.jitter(now, self.pause);
        let pause = error.retry_after().unwrap_or(pause);
        self.pause = PAUSE_MAX.min(self.pause * 2);
        if self.is_worth_another(&error) && pause < self.deadline.since(now) {
            Step::Retry(pause)
        } else {
            Step::Failed(self.conclusion(error))
        }
    }

    fn is_worth_another(&self, error: &Error) -> bool {
        let is_unknown = self.unknown.is_some() && self.is_once == Some(false);
        // A missing daemon was waited for already.
        let is_absent = Awaits::Anyone.is_worth_it(error);
        // The connection to another machine may break, and come back.
        let is_cut_off = matches!(self.call.request, Request::Wait(_))
            && error.kind() == ErrorKind::Disconnected
            && self.policy.is_relayed;
        is_cut_off || !is_unknown && !is_absent && self.policy.may_pass(error, self.patience)
    }

    /// The final error: `last`, with an unknown outcome if an earlier attempt may have been applied.
    pub fn conclusion(&self, last: Error) -> Error {
        if self.unknown.is_none() || last.may_be_applied() || self.policy.is_lasting {
            return last;
        }
        last.after_unconfirmed()
    }
}

fn is_for_all_modes(request: &Request) -> bool {
    matches!(request, Request::Put(_) | Request::Delete(_))
}

fn default_patience(request: &Request) -> Patience {
    match request.kind() {
        Kind::Write | Kind::Read => Patience::Failover,
        Kind::Lead => Patience::Leader,
        Kind::Own => Patience::Little,
    }
}

/// The mode table that a node knows, if it can be understood.
pub fn modes_of(status: &Status) -> Option<ModeTable> {
    let rows = status.modes.iter().map(|row| row.rule().map(|rule| (row.prefix.clone(), rule)));
    rows.collect::<Option<_>>().and_then(ModeTable::from_rows)
}
