//! Retries a request until its deadline, if that is safe and may help.
//!
//! A request that was certainly not applied is simply sent again. A write of unknown outcome is
//! sent again with the same request id, so that the node executes it only once (Raft §8). Raft mode
//! deduplicates writes on every node, causal mode only on the node that received the write, and
//! broadcast mode not at all: there, a repeated write could undo a later one. Where deduplication
//! is not guaranteed, the write is not repeated, and its outcome stays unknown. An agent counts as
//! several nodes, because it may have reconnected to another member.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::decode;
use crate::client::error::{Error, ErrorKind};
use crate::client::policy::{Patience, Policy};
use crate::modes::{Mode, ModeRow, ModeTable};
use crate::ops::agents::AGENT;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::keys::Selection;
use crate::ops::reply::ReplyLine;
use crate::ops::request::{Call, Kind, Request, RequestTag};
use crate::ops::status::Status;
use crate::ops::{Id, REMEMBERED, brief_client};
use crate::time::Time;

/// The pause before a request's first retry, unless the node suggests a delay. The pause doubles
/// with each further retry.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The longest pause between retries, about the length of a Raft election. With a longer pause, a
/// client would keep waiting after the cluster has recovered.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The lower bound for the timeout of a request's first attempt. If there are other nodes to fail
/// over to, that attempt gets only a third of the request's time, but at least this much.
const FIRST_ATTEMPT_MIN: Duration = Duration::from_secs(1);

/// Generates the request ids by which nodes recognize a client's repeated writes.
#[derive(Debug, Clone)]
pub struct RequestIds {
    client: u128,
    seq: u64,
}

impl RequestIds {
    /// Creates a generator for the client id `client`. The id must be random: a process id or a
    /// timestamp may not be unique.
    pub fn new(client: u128) -> Self {
        Self { client, seq: 0 }
    }

    /// Returns the id for the client's next write, which may be retried for [`REMEMBERED`].
    pub fn next_id(&mut self) -> RequestTag {
        self.next_id_within(None)
    }

    /// Like [`Self::next_id`]. With `retry_seconds`, the id promises that the write is retried for
    /// no longer, so that nodes can drop its reply early.
    fn next_id_within(&mut self, retry_seconds: Option<u8>) -> RequestTag {
        self.seq += 1;
        let brief = retry_seconds.map(|seconds| brief_client::id(self.client, seconds));
        RequestTag { client: format!("{:032x}", brief.unwrap_or(self.client)), seq: self.seq }
    }
}

/// Whether a client waits when no daemon is listening. Waiting is safe for any request, because
/// nothing has been sent yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaits {
    /// Wait for no daemon: if none is listening, fail at once.
    Nobody,
    /// Wait only for the daemon of a node that is known on this machine. Any other node name is
    /// probably a typo, and fails at once. If the machine has no nodes yet, always wait.
    Known,
    /// Wait for the daemon of any node, even if the node's name is not yet known on this machine.
    Anyone,
}

impl Awaits {
    /// Returns whether the client should wait for the daemon to start, after connecting has failed
    /// with `error`.
    pub fn is_worth_it(self, error: &Error) -> bool {
        match self {
            Self::Nobody => false,
            Self::Known => error.kind() == ErrorKind::NoDaemon,
            Self::Anyone => matches!(error.kind(), ErrorKind::NoDaemon | ErrorKind::UnknownNode),
        }
    }
}

/// What the caller of [`Attempts`] must do next, after an attempt of a request was answered or has
/// failed.
#[derive(Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each success an allocation")]
pub enum Step<R> {
    /// The request has succeeded.
    Done(ReplyLine<R>),
    /// Repeat the request at once, at the same node; [`Attempts::next_call`] returns it. The client
    /// has just learned that the retry of a write is safe, or that the node does not know `needs`.
    Continue,
    /// Wait this long, and then retry the request, at the next node if the client has several.
    Retry(Duration),
    /// The request has failed.
    Failed(Error),
}

/// The retry state of one request, across all of its attempts.
#[derive(Debug)]
pub struct Attempts {
    call: Call,
    policy: Policy,
    patience: Patience,
    deadline: Time,
    pause: Duration,
    is_first_attempt: bool,
    /// Whether the caller has chosen the request id.
    keeps_tag: bool,
    /// What the request's ids promise; see [`retry_seconds`].
    retry_seconds: Option<u8>,
    /// The error of the latest attempt whose outcome is unknown, such as a write that timed out.
    /// `None` if there was no such attempt.
    unconfirmed_error: Option<Error>,
    /// Whether nodes recognize a retry of this request, and so apply it only once. For some writes,
    /// that depends on the replication mode of the keys. The field is then `None` until the client
    /// has asked a node for the modes.
    is_deduplicated: Option<bool>,
    /// The `status` request in flight, if any. It is sent before retrying a write that may already
    /// have been applied. Its answer gives the replication modes of the keys, which decide whether
    /// a retry could apply the write twice.
    status_call: Option<Box<Call>>,
}

impl Attempts {
    /// Starts a request that may be retried until `deadline`. A write takes its request id from
    /// `ids`, unless it has one. It then keeps that id, so that the caller can repeat it.
    pub fn new(
        now: Time,
        call: Call,
        deadline: Time,
        policy: Policy,
        ids: &mut RequestIds,
    ) -> Self {
        let request = &call.request;
        let keeps_tag = call.tag.is_some();
        let retry_seconds = retry_seconds(request, deadline.since(now), policy);
        let next_id = || ids.next_id_within(retry_seconds);
        let tag = request.is_write().then(|| call.tag.clone().unwrap_or_else(next_id));
        let is_for_all_modes = is_for_all_modes(request);
        let may_be_causal =
            is_for_all_modes || !request.takes_consensus() && request.key().is_some();
        let depends_on_mode = if policy.is_lasting { is_for_all_modes } else { may_be_causal };
        // Whether the request must finish within `REMEMBERED`, the time for which nodes remember a
        // request id (`tag`). A later retry could apply the write twice. Requests for a lock or its
        // lease have no such limit, because repeating them does no harm.
        let is_remembered = tag.is_some() && !request.is_long() && !policy.is_lasting;
        Self {
            policy,
            patience: if policy.is_lasting { Patience::Lasting } else { default_patience(request) },
            deadline: if is_remembered { deadline.min(now + REMEMBERED) } else { deadline },
            pause: PAUSE_MIN,
            is_first_attempt: true,
            keeps_tag,
            retry_seconds,
            unconfirmed_error: None,
            is_deduplicated: (tag.is_none() || !depends_on_mode).then_some(tag.is_some()),
            status_call: None,
            call: Call { tag, ..call },
        }
    }

    /// Sets which errors are retried. Without this call, that depends on the kind of the request.
    #[must_use]
    pub fn with_patience(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }

    /// Returns the time by which the last attempt must have finished.
    pub fn deadline(&self) -> Time {
        self.deadline
    }

    /// Returns the request that is being retried, with the id that its current attempt uses.
    pub fn call(&self) -> &Call {
        &self.call
    }

    /// Returns which daemons this request waits for, if none is listening yet.
    ///
    /// Requests such as `status` never wait, because their caller wants to learn that the daemon is
    /// down. A `wait` request waits even for a node that this machine doesn't know yet.
    pub fn awaits(&self) -> Awaits {
        match self.patience {
            _ if matches!(self.call.request, Request::Wait(_)) => Awaits::Anyone,
            Patience::Little => Awaits::Nobody,
            Patience::Leader | Patience::Failover | Patience::Lasting => Awaits::Known,
        }
    }

    /// Returns the call to send next, with `id` as its id, and the time by which the node should
    /// answer.
    pub fn next_call(&mut self, now: Time, id: Option<Id>) -> (&Call, Time) {
        let remaining = self.deadline.since(now);
        // If there are other nodes, give the first attempt a short timeout, so that time remains to
        // try another node if this one hangs. Later attempts get all the remaining time, in case
        // all nodes are slow.
        let is_short = std::mem::take(&mut self.is_first_attempt) && self.policy.has_others;
        let share = FIRST_ATTEMPT_MIN.max(remaining / 3).min(remaining);
        let timeout = if is_short { share } else { remaining };
        let must_inquire = self.unconfirmed_error.is_some() && self.is_deduplicated.is_none();
        self.status_call = must_inquire.then(|| Box::new(Call::new(Request::Status)));
        let call = self.status_call.as_deref_mut().unwrap_or(&mut self.call);
        call.id = id;
        call.timeout = Some(timeout);
        (call, now + timeout)
    }

    /// Handles the node's answer to the last call.
    pub fn on_line<R: DeserializeOwned>(
        &mut self,
        now: Time,
        line: &[u8],
        ids: &mut RequestIds,
    ) -> Step<R> {
        if self.status_call.take().is_some() {
            return match decode::result(line).and_then(|status| self.on_status(&status)) {
                Ok(()) => Step::Continue,
                Err(error) => self.on_error(now, error, ids),
            };
        }
        match decode::reply(line) {
            Ok(reply) => Step::Done(reply),
            // A daemon of 0.8.0 can't check a command's needs. It still checks each request.
            Err(error) if !self.call.needs.is_empty() && refuses_needs(&error) => {
                self.call.needs.clear();
                Step::Continue
            }
            Err(error) if error.kind() == ErrorKind::Protocol && self.call.request.may_change() => {
                self.on_error(now, error.with_applied(Applied::Unknown), ids)
            }
            Err(error) => self.on_error(now, error, ids),
        }
    }

    /// Decides whether it is safe to retry a write that may already have been applied. It is safe
    /// if the node would recognize the duplicate. That depends on the replication modes of the
    /// write's keys, which `status` lists.
    ///
    /// Returns `Ok` if the retry is safe, and the write's original error if it is not.
    fn on_status(&mut self, status: &Status) -> Result<(), Error> {
        // In causal mode, only the node that received a write recognizes its retry. The retry may
        // reach another node if the client knows several, or talks to an agent. That doesn't matter
        // with `is_lasting`, which callers set only for requests that are safe to repeat.
        let may_change_node =
            (self.policy.has_others || status.role == AGENT) && !self.policy.is_lasting;
        if !may_change_node && !is_for_all_modes(&self.call.request) {
            self.is_deduplicated = Some(true);
            return Ok(());
        }
        if !status.ready {
            // A node that is not ready may report outdated replication modes. Don't use them to
            // decide whether retrying the write is safe.
            return Err(Failure::new(ErrorCode::NotReady, status.reason.clone()).into());
        }
        let modes_without_dedup = [Mode::Broadcast, Mode::Causal];
        let modes_without_dedup = &modes_without_dedup[..if may_change_node { 2 } else { 1 }];
        let remembers = |modes: ModeTable| {
            self.call.request.selections().iter().all(|selection| match selection {
                Selection::Key(key) => !modes_without_dedup.contains(&modes.mode_of(key.as_str())),
                Selection::Prefix(prefix) => {
                    !modes_without_dedup.iter().any(|mode| modes.may_have(prefix, *mode))
                }
            })
        };
        let is_deduplicated = modes_of(status).is_some_and(remembers);
        self.is_deduplicated = Some(is_deduplicated);
        self.unconfirmed_error.clone().filter(|_| !is_deduplicated).map_or(Ok(()), Err)
    }

    /// Handles a call that has failed or could not be sent, and decides whether to retry.
    pub fn on_error<R>(&mut self, now: Time, error: Error, ids: &mut RequestIds) -> Step<R> {
        // Remember if the write may have been applied. A client with `is_lasting` sends only
        // requests that are safe to repeat, so its errors don't carry that warning. For such a
        // client, infer it from a disconnection or a timeout.
        let is_unanswered =
            matches!(error.kind(), ErrorKind::Disconnected | ErrorKind::Node(ErrorCode::Timeout));
        let is_tagged = self.call.tag.is_some();
        if error.may_be_applied() || is_unanswered && self.policy.is_lasting && is_tagged {
            self.unconfirmed_error = Some(error.clone());
        } else if self.unconfirmed_error.is_none() && is_tagged && !self.keeps_tag {
            // The write has certainly not been applied, so give the retry a new request id. Nodes
            // cache results by request id, and would answer the old id with the same error.
            self.call.tag = Some(ids.next_id_within(self.retry_seconds));
        }
        let pause = self.policy.jitter(now, self.pause);
        let pause = error.retry_after().unwrap_or(pause);
        self.pause = PAUSE_MAX.min(self.pause * 2);
        if self.should_retry(&error) && pause < self.deadline.since(now) {
            Step::Retry(pause)
        } else {
            Step::Failed(self.conclusion(error))
        }
    }

    fn should_retry(&self, error: &Error) -> bool {
        let is_unknown = self.unconfirmed_error.is_some() && self.is_deduplicated == Some(false);
        // Check whether the error means that no daemon is listening. If so, don't retry: the
        // attempt to connect has already waited for the daemon to start.
        let is_absent = Awaits::Anyone.is_worth_it(error);
        // Retry a `wait` request whose network connection broke, because the remote node may still
        // be running and the network may recover.
        let is_cut_off = matches!(self.call.request, Request::Wait(_))
            && error.kind() == ErrorKind::Disconnected
            && self.policy.is_relayed;
        is_cut_off || !is_unknown && !is_absent && self.policy.may_pass(error, self.patience)
    }

    /// Returns the error to report when the client gives up on a request. `last` is the error of
    /// the final attempt. If an earlier attempt may have been applied, the returned error says that
    /// the outcome is unknown.
    pub fn conclusion(&self, last: Error) -> Error {
        if self.unconfirmed_error.is_none() || last.may_be_applied() || self.policy.is_lasting {
            return last;
        }
        last.after_unconfirmed()
    }
}

fn refuses_needs(error: &Error) -> bool {
    error.code() == Some(ErrorCode::BadRequest)
        && error.message().ends_with("does not accept the field `needs`")
}

/// Returns the client's timeout in whole seconds, if a request that has `time_left` ends within it.
/// It is the timeout and not `time_left`, because each number of seconds gives another client id.
fn retry_seconds(request: &Request, time_left: Duration, policy: Policy) -> Option<u8> {
    let is_brief = time_left <= policy.timeout && !request.is_long() && !policy.is_lasting;
    u8::try_from(policy.timeout.as_millis().div_ceil(1_000)).ok().filter(|_| is_brief)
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

/// Extracts the mode table from a node's status. Returns `None` if the rows are not a valid table.
pub fn modes_of(status: &Status) -> Option<ModeTable> {
    mode_table(&status.modes)
}

pub(super) fn mode_table(rows: &[ModeRow]) -> Option<ModeTable> {
    let rows = rows.iter().map(|row| row.rule().map(|rule| (row.prefix.clone(), rule)));
    rows.collect::<Option<_>>().and_then(ModeTable::from_rows)
}
