//! Wakes a command when it has to read its keys again.
//!
//! Unlike `watch`, this needs no history: each time that the watches begin, anything may have
//! changed. A read after that misses nothing, however long the outage was.

use std::time::{Duration, Instant};

use common::client::retry::Awaits;
use common::client::watch::{Event, PROGRESS, SILENCE_MAX, Watches};
use common::client::{Machine, Output, Patience, pipeline};
use common::ops::Id;
use common::ops::admin::Watch;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::range_watch::{Progress, Progressed};
use common::ops::request::{Call, Request};
use distdb_client::raw::Clock;
use nix::sys::signal::Signal;

use crate::process::signals::UnixSignalReader;
use crate::process::waiting;
use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::outage::OutageReporter;
use crate::term::output::CliOutputStreams;

/// The most selections: a connection's watches count as its open requests.
pub(crate) const SELECTIONS_MAX: usize = common::ops::OUTSTANDING_MAX - 24;

/// The most events that are read at a time, so that a stream of changes can't keep us here.
const EVENTS_MAX: usize = 1_024;

/// The id of a request for progress. Those of the watches are lower.
const PROGRESS_ID: u64 = SELECTIONS_MAX as u64;

/// Why a wait has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangeWaitOutcome {
    Changed,
    Due,
    Interrupted(Signal),
}

/// Watches, over one connection after the other.
pub(crate) struct KeyChangeWatcher {
    pub(crate) client: CliNodeClient,
    pub(crate) outage: OutageReporter,
    /// Whether the node sends no progress, as without a majority. Silence then ends no watch.
    pub(crate) expects_silence: bool,
    watches: Watches,
    /// Whether all watches have begun since the last outage.
    has_begun: bool,
    /// Whether changes have come that no wait has reported.
    has_unreported_changes: bool,
}

impl KeyChangeWatcher {
    /// Fails if there is no daemon: its name is probably wrong. Later outages are waited out.
    pub(crate) fn new(globals: &GlobalFlags, selections: Vec<Selection>) -> Result<Self, CliError> {
        let mut client = CliNodeClient::lasting(globals)?;
        client.connect(Awaits::Known, client.deadline())?;
        let watches = watches_of(selections, &client);
        Ok(Self {
            client,
            outage: OutageReporter::default(),
            expects_silence: false,
            watches,
            has_begun: false,
            has_unreported_changes: false,
        })
    }

    /// For a caller that reports no outages. Progress would then only tell when to try another
    /// node, so without one, a quiet key causes no traffic.
    pub(crate) fn without_outage_reports(
        globals: &GlobalFlags,
        selection: Selection,
    ) -> Result<Self, CliError> {
        let mut watcher = Self::new(globals, vec![selection.clone()])?;
        let policy = watcher.client.policy();
        if !policy.has_others {
            let request = Request::Watch(Watch::new(selection));
            watcher.watches = Watches::new(Clock::Monotonic.now(), vec![request], policy);
            watcher.expects_silence = true;
        }
        Ok(watcher)
    }

    /// Ends the watches, and begins these.
    pub(crate) fn watch_instead(&mut self, selections: Vec<Selection>) {
        // The old ones end with their connection.
        self.client = self.client.another();
        self.watches = watches_of(selections, &self.client);
        self.has_begun = false;
    }

    /// Waits for a change, at most `until` then. A hangup that is kept ends the wait, too.
    pub(crate) fn wait(
        &mut self,
        until: Option<Instant>,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        self.wait_observing(until, signals, output, &mut |_| {})
    }

    /// Like [`Self::wait`], and shows each event to `observe`.
    pub(crate) fn wait_observing(
        &mut self,
        until: Option<Instant>,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
        observe: &mut dyn FnMut(&Event),
    ) -> Result<ChangeWaitOutcome, CliError> {
        loop {
            if let Some(signal) = signals.ending() {
                return Ok(ChangeWaitOutcome::Interrupted(signal));
            }
            if signals.has_hangup() {
                return Ok(ChangeWaitOutcome::Due);
            }
            match self.turn(observe) {
                Ok(true) => return Ok(ChangeWaitOutcome::Changed),
                Ok(false) if until.is_some_and(|until| until <= Instant::now()) => {
                    return Ok(ChangeWaitOutcome::Due);
                }
                Ok(false) => {}
                Err(error) => self.tolerate(error, output)?,
            }
            let wake_at = self.watches.wake_at().map(|at| Clock::Monotonic.instant(at));
            let fds = self.client.as_fd().into_iter().chain([signals.as_fd()]);
            waiting::until_readable_by(fds, wake_at.into_iter().chain(until).min());
        }
    }

    /// Waits for a change, through outages of any length. For a thread that handles no signals.
    pub(crate) fn wait_silently(&mut self) -> Result<(), CliError> {
        self.wait_silently_until(None, &mut |_| {}).map(drop)
    }

    /// Like [`Self::wait_silently`], at most `until` then. Returns whether there was a change.
    pub(crate) fn wait_silently_until(
        &mut self,
        until: Option<Instant>,
        observe: &mut dyn FnMut(&Event),
    ) -> Result<bool, CliError> {
        loop {
            match self.turn(observe) {
                Ok(true) => return Ok(true),
                Ok(false) if until.is_some_and(|until| until <= Instant::now()) => {
                    return Ok(false);
                }
                Ok(false) => {}
                Err(error) => self.rest_after(&error)?,
            }
            let wake_at = self.watches.wake_at().map(|at| Clock::Monotonic.instant(at));
            waiting::until_readable_by(self.client.as_fd(), wake_at.into_iter().chain(until).min());
        }
    }

    /// Asks the node how far the watches have come, and shows `observe` all events up to there.
    /// `None` if the node does not say, or if the watches have to begin first.
    pub(crate) fn progress(&mut self, observe: &mut dyn FnMut(&Event)) -> Option<Progressed> {
        if !self.has_begun || !self.watches.is_running() {
            return None;
        }
        let Some(line) = self.exchange_progress(observe) else {
            // If the reason lasts, the next watches report it.
            self.rest(Duration::ZERO);
            return None;
        };
        decode::result(&line).ok()
    }

    /// The node's reply; `None` if the connection or a watch has failed before it.
    fn exchange_progress(&mut self, observe: &mut dyn FnMut(&Event)) -> Option<Vec<u8>> {
        let id = Some(Id::Unsigned(PROGRESS_ID));
        let call = Call { id, ..Call::new(Request::Progress(Progress::new())) };
        let deadline = Deadline::after(SILENCE_MAX);
        self.client.send(&call, deadline).ok()?;
        loop {
            while let Some(output) = self.watches.output() {
                let Output::Event(event) = output else {
                    self.client.leave();
                    return None;
                };
                self.has_unreported_changes |= matches!(event, Event::Changes(..));
                observe(&event);
            }
            let line = self.client.receive(deadline).ok()?;
            if pipeline::id_of(&line) == Some(PROGRESS_ID) {
                return Some(line);
            }
            self.watches.on_line(Clock::Monotonic.now(), &line).ok()?;
        }
    }

    /// Restarts after a pause if the error, of a watch or of a read, is transient.
    pub(crate) fn tolerate(
        &mut self,
        error: CliError,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        self.rest_after(&error)?;
        self.outage.tolerate(error, "to resume", &self.client.globals, output)
    }

    fn rest_after(&mut self, error: &CliError) -> Result<(), CliError> {
        let is_passing =
            matches!(error.code, CliErrorCode::Node(ErrorCode::Quota | ErrorCode::Compacted));
        if !is_passing && !self.client.may_pass(error, Patience::Lasting) {
            return Err(error.clone());
        }
        self.rest(self.client.pause_after(error));
        Ok(())
    }

    /// Ends the watches. The next wait takes this long.
    pub(crate) fn rest(&mut self, pause: Duration) {
        self.watches.start_over(Clock::Monotonic.now() + pause);
        self.has_begun = false;
    }

    /// Whether something may have changed.
    fn turn(&mut self, observe: &mut dyn FnMut(&Event)) -> Result<bool, CliError> {
        let mut has_changed = std::mem::take(&mut self.has_unreported_changes);
        for count in 0.. {
            if count >= EVENTS_MAX && has_changed && self.watches.is_running() {
                break;
            }
            let outcome = self.client.turn(&mut self.watches, Clock::Monotonic);
            if let Ok(Some(event)) = &outcome {
                observe(event);
            }
            match outcome {
                Ok(None) => break,
                Ok(Some(Event::Changes(..) | Event::Begun(..))) => has_changed = true,
                Ok(Some(Event::Progress(..) | Event::Behind(..) | Event::Responding)) => {}
                Ok(Some(Event::Interrupted(error))) => return Err(error.into()),
                // The start of a watch has a timeout of its own.
                Ok(Some(Event::Silent)) if !self.has_begun || self.expects_silence => {}
                Ok(Some(Event::Silent)) => {
                    let message =
                        "the node is not responding; it may be partitioned from the cluster";
                    return Err(Failure::new(ErrorCode::NoQuorum, message).into());
                }
                // A change of modes ends a watch, too. If the reason lasts, the next one is refused.
                Err(error) if self.has_begun => {
                    return Err(Failure::new(ErrorCode::ShuttingDown, error.message).into());
                }
                Err(error) => return Err(error),
            }
        }
        let has_just_begun = self.watches.is_running() && !self.has_begun;
        self.has_begun |= has_just_begun;
        Ok(has_just_begun || has_changed && self.watches.is_running())
    }
}

fn watches_of(selections: Vec<Selection>, client: &CliNodeClient) -> Watches {
    let request = |(at, selection)| {
        Request::Watch(Watch { progress: (at == 0).then_some(PROGRESS), ..Watch::new(selection) })
    };
    let requests = selections.into_iter().enumerate().map(request).collect();
    Watches::new(Clock::Monotonic.now(), requests, client.policy())
}
