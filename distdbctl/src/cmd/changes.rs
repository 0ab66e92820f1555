//! Wakes a command when it has to read its keys again.
//!
//! Unlike `watch`, this needs no history: each time that the watches begin, anything may have
//! changed. A read after that misses nothing, however long the outage was.

use std::time::{Duration, Instant};

use common::ops::Id;
use common::ops::admin::Watch;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::request::{Call, Request};
use nix::sys::signal::Signal;
use serde::Deserialize;

use crate::client::arrival::{Awaits, Outage};
use crate::client::retry::{self, Patience};
use crate::client::{Client, decode};
use crate::process::signals::Signals;
use crate::process::waiting;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::{Code, Problem};

/// The most selections: a connection's watches count as its open requests.
pub(super) const SELECTIONS_MAX: usize = common::ops::OUTSTANDING_MAX - 24;

/// How often a quiet node is to give a sign of life, and after how long it counts as cut off.
const PROGRESS: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The most lines that are read at a time, so that a stream of changes can't keep us here.
const LINES_MAX: usize = 1_024;

/// Why a wait has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Woke {
    Changed,
    Due,
    Interrupted(Signal),
}

/// Watches, over one connection after the other.
pub(super) struct Changes {
    pub(super) client: Client,
    pub(super) outage: Outage,
    selections: Vec<Selection>,
    /// When to begin the watches; `None` while they run.
    begin_at: Option<Instant>,
    heard_at: Instant,
}

/// What matters of a line.
#[derive(Deserialize)]
struct Line {
    ok: Option<bool>,
    progress: Option<u64>,
    #[serde(default)]
    end: bool,
    error: Option<Failure>,
}

impl Changes {
    /// Fails if there is no daemon: its name is probably wrong. Later outages are waited out.
    pub(super) fn new(globals: &Globals, selections: Vec<Selection>) -> Result<Self, Problem> {
        let (mut client, now) = (Client::lasting(globals)?, Instant::now());
        client.connect(Awaits::Known, client.deadline())?;
        Ok(Self {
            client,
            outage: Outage::default(),
            selections,
            begin_at: Some(now),
            heard_at: now,
        })
    }

    /// Waits for a change, at most `until` then.
    pub(super) fn wait(
        &mut self,
        until: Option<Instant>,
        signals: &Signals,
        output: &Output,
    ) -> Result<Woke, Problem> {
        loop {
            if let Some(signal) = signals.ending() {
                return Ok(Woke::Interrupted(signal));
            }
            match self.turn() {
                Ok(true) => return Ok(Woke::Changed),
                Ok(false) if until.is_some_and(|until| until <= Instant::now()) => {
                    return Ok(Woke::Due);
                }
                Ok(false) => {}
                Err(problem) => self.bear(problem, output)?,
            }
            let silent_at = (!self.selections.is_empty()).then(|| self.heard_at + SILENCE_MAX);
            let wake_at = self.begin_at.or(silent_at).into_iter().chain(until).min();
            waiting::until_readable_by(
                self.client.as_fd().into_iter().chain([signals.as_fd()]),
                wake_at,
            );
        }
    }

    /// Begins anew after a pause if the problem may pass, be it ours or that of a read.
    pub(super) fn bear(&mut self, problem: Problem, output: &Output) -> Result<(), Problem> {
        let is_passing =
            matches!(problem.code, Code::Node(ErrorCode::Quota | ErrorCode::Compacted));
        if !is_passing && !retry::may_pass(&problem, Patience::Lasting, &self.client) {
            return Err(problem);
        }
        self.rest(retry::pause(&problem));
        self.outage.bear(problem, "to resume", &self.client.globals, output)
    }

    /// Ends the watches. The next wait takes this long.
    pub(super) fn rest(&mut self, pause: Duration) {
        self.client.leave();
        self.begin_at = Some(Instant::now() + pause);
    }

    /// Whether something may have changed.
    fn turn(&mut self) -> Result<bool, Problem> {
        if let Some(begin_at) = self.begin_at {
            return if Instant::now() < begin_at { Ok(false) } else { self.begin().map(|()| true) };
        }
        let mut has_changed = false;
        for _ in 0..LINES_MAX {
            let Some(line) = self.client.receive_ready()? else { break };
            self.heard_at = Instant::now();
            has_changed |= read(&line)?.progress.is_none();
        }
        if self.heard_at.elapsed() >= SILENCE_MAX && !self.selections.is_empty() {
            let message = "no sign of life from the node; it may be cut off";
            return Err(Failure::new(ErrorCode::NoQuorum, message).into());
        }
        Ok(has_changed)
    }

    fn begin(&mut self) -> Result<(), Problem> {
        for (id, selection) in (0..).zip(self.selections.clone()) {
            let watch = Watch { progress: (id == 0).then_some(PROGRESS), ..Watch::new(selection) };
            let call = Call { id: Some(Id::Unsigned(id)), ..Call::new(Request::Watch(watch)) };
            let deadline = self.client.deadline();
            self.client.send(&call, deadline)?;
            while read(&self.client.receive(deadline)?)?.ok.is_none() {}
        }
        (self.begin_at, self.heard_at) = (None, Instant::now());
        Ok(())
    }
}

/// Fails for a watch that was refused, or has ended.
fn read(line: &[u8]) -> Result<Line, Problem> {
    let line: Line = serde_json::from_slice(line).map_err(|error| decode::unreadable(&error))?;
    // A change of modes ends a watch, too. If the reason lasts, the next one is refused.
    let ended = line.error.as_ref().map_or("the node ended the watch", |why| &why.message);
    if line.end {
        return Err(Failure::new(ErrorCode::ShuttingDown, ended).into());
    }
    line.error.clone().map_or(Ok(line), |refusal| Err(refusal.into()))
}
