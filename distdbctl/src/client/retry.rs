//! Asks again where that is safe and may help, as long as there is time.
//!
//! A request that was certainly not applied is simply resent. A write of unknown outcome is resent
//! with the same `request` tag, so that the node executes it once. Only raft and causal mode
//! promise that. In broadcast mode a repeated write could undo a later one, so the outcome stays
//! unknown.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use common::kv::session::REMEMBERED;
use common::modes::{Mode, ModeTable};
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::request::{Call, Kind, OnceId, Request, RequestTag};
use common::ops::status::Status;
use serde::de::IgnoredAny;

use crate::client::arrival::Awaits;
use crate::client::connection;
use crate::client::decode;
use crate::client::{Client, Deadline};
use crate::term::problem::{Code, OwnCode, Problem};

/// How long to wait after the first try, where the node does not say; twice as long after each.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// About the length of an election; a longer pause would only add to the outage.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The pause of long-running commands: a fraction of an election.
const PAUSE_LASTING: Duration = Duration::from_millis(100);

/// The shortest time that the first of several nodes gets for its answer.
const TRY_MIN: Duration = Duration::from_secs(1);

/// All attempts at one request.
#[derive(Debug)]
pub(crate) struct Tries<'a> {
    client: &'a mut Client,
    call: Call,
    patience: Patience,
    deadline: Deadline,
    pause: Duration,
    is_first: bool,
    /// The last try that may have been applied, if there was one.
    unknown: Option<Problem>,
    /// Whether the node executes the call once, however often it gets it.
    is_once: Option<bool>,
}

impl<'a> Tries<'a> {
    pub(crate) fn new(
        client: &'a mut Client,
        request: &Request,
        once: Option<&OnceId>,
        deadline: Deadline,
    ) -> Self {
        let tag = request.is_write().then(next_tag);
        // What else writes only causal mode does, or raft, which replicates the table of tags.
        let is_for_all_modes = matches!(request, Request::Put(_) | Request::Delete(_));
        // Nodes remember a tag no longer. To claim a lock, or its lease, again does no harm.
        let is_remembered = tag.is_some() && !request.is_long() && !client.is_lasting();
        let forgotten = Deadline::after(REMEMBERED);
        Self {
            patience: if client.is_lasting() { Patience::Lasting } else { patience(request) },
            client,
            deadline: if is_remembered { deadline.min(forgotten) } else { deadline },
            pause: PAUSE_MIN,
            is_first: true,
            unknown: None,
            is_once: (tag.is_none() || !is_for_all_modes).then_some(tag.is_some()),
            call: Call { tag, once: once.cloned(), ..Call::new(request.clone()) },
        }
    }

    /// Retries on the same errors as a read of keys.
    pub(crate) fn patiently(self) -> Self {
        Self { patience: Patience::Failover, ..self }
    }

    /// The line that has the result.
    pub(crate) fn run(mut self) -> Result<Vec<u8>, Problem> {
        loop {
            let problem = match self.try_once() {
                Ok(line) => return Ok(line),
                Err(problem) => problem,
            };
            // A lasting client is not told that a request without an answer may have been applied.
            let is_unanswered = [Code::Own(OwnCode::Disconnected), Code::Node(ErrorCode::Timeout)]
                .contains(&problem.code);
            if problem.may_be_applied()
                || is_unanswered && self.client.is_lasting() && self.call.tag.is_some()
            {
                self.unknown = Some(problem.clone());
            } else if self.unknown.is_none() && self.call.tag.is_some() {
                // A refusal is remembered, too: the next try is to be judged anew.
                self.call.tag = Some(next_tag());
            }
            let pause = self.next_pause(problem.retry_after_ms);
            if !self.is_worth_another(&problem) || pause >= self.deadline.remaining() {
                return Err(self.conclusion(problem));
            }
            if self.client.is_lasting() {
                std::thread::sleep(pause); // A lock is given back whatever is pressed.
            } else if connection::pause(pause).is_err() {
                return Err(self.conclusion(Problem::new(OwnCode::Interrupted, "interrupted")));
            }
        }
    }

    fn try_once(&mut self) -> Result<Vec<u8>, Problem> {
        self.client.connect(self.awaits(), self.deadline)?;
        let outcome = self.try_connected();
        if outcome.is_err() {
            self.client.leave();
        }
        outcome
    }

    fn try_connected(&mut self) -> Result<Vec<u8>, Problem> {
        // A node that hangs must leave time for another. That one gets the rest: all may be slow.
        let share = Deadline::after(TRY_MIN.max(self.deadline.remaining() / 3));
        let is_short = std::mem::take(&mut self.is_first) && self.client.has_others();
        let deadline = if is_short { self.deadline.min(share) } else { self.deadline };
        if let Some(unknown) = &self.unknown {
            let is_once = match self.is_once {
                Some(is_once) => is_once,
                None => is_executed_once(&self.call.request, self.client, deadline)?,
            };
            self.is_once = Some(is_once);
            if !is_once {
                return Err(unknown.clone());
            }
        }
        let line = self.client.ask_once(&self.call, deadline)?;
        decode::result::<IgnoredAny>(&line).map(|_| line)
    }

    fn is_worth_another(&self, problem: &Problem) -> bool {
        let is_unknown = problem.may_be_applied() && self.is_once == Some(false);
        // Who is not there was waited for already.
        let is_absent = Awaits::Anyone.is_worth_it(problem);
        // The way to another machine may break, and come back.
        let is_cut_off = matches!(self.call.request, Request::Wait(_))
            && problem.code == Code::Own(OwnCode::Disconnected)
            && self.client.globals.host.is_some();
        is_cut_off || !is_unknown && !is_absent && may_pass(problem, self.patience, self.client)
    }

    /// Whether to wait for a missing daemon. Status requests don't: its absence is their answer.
    fn awaits(&self) -> Awaits {
        match self.patience {
            _ if matches!(self.call.request, Request::Wait(_)) => Awaits::Anyone,
            Patience::Little => Awaits::Nobody,
            Patience::Leader | Patience::Failover | Patience::Lasting => Awaits::Known,
        }
    }

    /// The next pause, with jitter so that clients don't retry in lockstep.
    fn next_pause(&mut self, retry_after_ms: Option<u64>) -> Duration {
        let pause = self.pause.mul_f64(rand::random_range(0.5..=1.0));
        self.pause = PAUSE_MAX.min(self.pause * 2);
        retry_after_ms.map_or(pause, Duration::from_millis)
    }

    /// The final error: `last`, with an unknown outcome if an earlier attempt may have been
    /// applied.
    fn conclusion(&self, last: Problem) -> Problem {
        if self.unknown.is_none() || last.may_be_applied() || self.client.is_lasting() {
            return last;
        }
        let message = format!("{last}; an earlier attempt was not confirmed");
        Problem { message, hint: None, ..last }.applied(Applied::Unknown)
    }
}

/// Whether the problem is worth a retry, later or at another node, given `patience`.
pub(crate) fn may_pass(problem: &Problem, patience: Patience, client: &Client) -> bool {
    let lasts = patience == Patience::Lasting;
    match problem.code {
        Code::Node(ErrorCode::Overloaded) => true,
        // A node that waits by itself says no time.
        Code::Node(ErrorCode::Behind) => lasts || problem.retry_after_ms.is_some(),
        Code::Node(ErrorCode::NoLeader | ErrorCode::NotReady) => patience != Patience::Little,
        Code::Node(ErrorCode::Busy) => patience == Patience::Leader,
        Code::Node(ErrorCode::LeaderLost | ErrorCode::NoQuorum | ErrorCode::ShuttingDown)
        | Code::Own(OwnCode::Disconnected) => lasts || patience == Patience::Failover,
        Code::Node(ErrorCode::Timeout | ErrorCode::SlowConsumer)
        | Code::Own(OwnCode::NoDaemon | OwnCode::UnknownNode) => lasts,
        Code::Node(ErrorCode::Removed) => lasts && client.has_others(),
        Code::Node(_) | Code::Own(_) => false,
    }
}

/// How long a long-running command pauses after a transient problem.
pub(crate) fn pause(problem: &Problem) -> Duration {
    let asked = problem.retry_after_ms.map_or(PAUSE_LASTING, Duration::from_millis);
    // With jitter, lest all who failed together come together again.
    asked.mul_f64(rand::random_range(0.5..=1.0))
}

/// Which errors are retried, besides overload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// None: the request is about this node's current state.
    Little,
    /// Waits for a new leader, an earlier membership change, or a learner to catch up. The leader's
    /// other refusals are final.
    Leader,
    /// All errors caused by a failover or a restart.
    Failover,
    /// All transient errors, on any node.
    Lasting,
}

fn patience(request: &Request) -> Patience {
    match request.kind() {
        Kind::Write | Kind::Read => Patience::Failover,
        Kind::Lead => Patience::Leader,
        Kind::Own => Patience::Little,
    }
}

/// Asks the node whether it heeds the tag of a put or a deletion: whether all keys are in modes that keep
/// a table of tags. The node that may have executed it is the one that is asked again.
fn is_executed_once(
    request: &Request,
    client: &mut Client,
    deadline: Deadline,
) -> Result<bool, Problem> {
    let status = client.ask_once(&Call::new(Request::Status), deadline)?;
    let status: Status = decode::result(&status)?;
    if !status.ready {
        // Nor does it know for sure which modes there are.
        return Err(Failure::new(ErrorCode::NotReady, status.reason).into());
    }
    let table = modes_of(&status);
    let has_tags = |modes: ModeTable| {
        request.selections().iter().all(|selection| match selection {
            Selection::Key(key) => modes.mode_of(key.as_str()) != Mode::Broadcast,
            Selection::Prefix(prefix) => !modes.may_have(prefix, Mode::Broadcast),
        })
    };
    Ok(table.is_some_and(has_tags))
}

/// The mode table that a node knows, if it can be understood.
pub(crate) fn modes_of(status: &Status) -> Option<ModeTable> {
    let rows = status.modes.iter().map(|row| row.rule().map(|rule| (row.prefix.clone(), rule)));
    rows.collect::<Option<_>>().and_then(ModeTable::from_rows)
}

/// The tag of this process's next write. The client id is random: a pid or time may not be unique.
fn next_tag() -> RequestTag {
    static CLIENT: OnceLock<String> = OnceLock::new();
    static SEQ: AtomicU64 = AtomicU64::new(1);
    let client = CLIENT.get_or_init(|| format!("{:032x}", rand::random::<u128>())).clone();
    RequestTag { client, seq: SEQ.fetch_add(1, Ordering::Relaxed) }
}

#[cfg(test)]
mod tests;
