//! Wakes a command when its keys may have changed, so that it reads them again.
//!
//! Unlike `watch`, this needs no history: every start or restart of the watches is reported as a
//! change. The read that follows misses nothing, however long the outage was.

use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::watch::{Event, PROGRESS, SILENCE_MAX, Watches};
use distdb_protocol::client::{Machine, Output, Patience, pipeline};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::{Progress, Progressed};
use distdb_protocol::ops::request::{Call, Request};
use nix::sys::signal::Signal;

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::connect::outage::OutageReporter;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::signals::UnixSignalReader;
use crate::process::waiting;

/// The maximum number of watched keys and prefixes. Each watch counts against the connection's
/// limit of open requests.
pub(crate) const SELECTIONS_MAX: usize = distdb_protocol::ops::OUTSTANDING_MAX - 24;

/// The maximum number of events handled in one call, so that a constant stream of changes can't
/// starve the caller.
const EVENTS_MAX: usize = 1_024;

/// The id of the `progress` request, which asks the node what revision the watches have reached.
/// The watches on the same connection have lower request ids, so it can't collide with them.
const PROGRESS_ID: u64 = SELECTIONS_MAX as u64;

/// The progress interval of further prefixes. Only a watch that asks for progress is notified at
/// once when the user loses a part of its prefix, and one watch suffices to show that the node lives.
const RARE_PROGRESS: Duration = Duration::from_hours(1);

/// The reason why [`KeyChangeWatcher::wait`] returned.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChangeWaitOutcome {
    Changed,
    Due,
    Interrupted(Signal),
}

/// Watches keys and prefixes for changes, and reconnects after failures.
pub(crate) struct KeyChangeWatcher {
    pub(crate) client: CliNodeClient,
    pub(crate) outage: OutageReporter,
    /// Set this to suppress the outage report when the node stops sending progress notifications. A
    /// caller does so if it already knows why, for example because the node has no majority.
    pub(crate) expects_silence: bool,
    watches: Watches,
    /// Whether all watches have started since the last outage.
    has_begun: bool,
    /// Whether key changes arrived during [`Self::progress`], which does not report them itself.
    /// The next wait for a change then returns at once, so that they are not missed.
    has_unreported_changes: bool,
}

impl KeyChangeWatcher {
    /// Creates a watcher of `selections`, and connects to the node. If no daemon is running, this
    /// fails at once, because the node's name is probably wrong. Later outages are retried instead.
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

    /// Replaces the watches with watches of `selections`.
    pub(crate) fn watch_instead(&mut self, selections: Vec<Selection>) {
        // Switch to a new connection. Closing the old connection ends its watches, so they need not
        // be cancelled.
        self.client = self.client.another();
        self.watches = watches_of(selections, &self.client);
        self.has_begun = false;
    }

    /// Waits for a change of a watched key, for a terminating signal, or for the deadline `until`.
    /// A SIGHUP that requests a reload also ends the wait. It returns `Due`, as the deadline does.
    pub(crate) fn wait(
        &mut self,
        until: Option<Instant>,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        self.wait_observing(until, signals, output, &mut |_| {})
    }

    /// Like [`Self::wait`], and passes each watch event to `observe`.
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

    /// Waits until a watched key changes (`true`) or `until` is reached (`false`), and passes each
    /// watch event to `observe`. It waits through outages of any length, and neither reports them
    /// nor handles signals.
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

    /// Asks the node which revision all watches have reached, and passes the watch events up to
    /// that revision to `observe`. Returns `None` if the request fails, or if the watches are not
    /// running.
    pub(crate) fn progress(&mut self, observe: &mut dyn FnMut(&Event)) -> Option<Progressed> {
        if !self.has_begun || !self.watches.is_running() {
            return None;
        }
        let Some(line) = self.exchange_progress(observe) else {
            // The `progress` request has failed, so restart the watches. If the cause persists, the
            // restart fails and reports it.
            self.rest(Duration::ZERO);
            return None;
        };
        decode::result(&line).ok()
    }

    /// Sends a `progress` request, and returns its reply; `None` if the connection or a watch fails
    /// first.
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

    /// Handles the error of a watch or a read. If it is transient, reports the outage and restarts
    /// the watches after a pause; otherwise returns it.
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

    /// Stops the watches. A later wait restarts them once `pause` has passed.
    pub(crate) fn rest(&mut self, pause: Duration) {
        self.watches.start_over(Clock::Monotonic.now() + pause);
        self.has_begun = false;
    }

    /// Handles the watch events that have arrived, without blocking, and passes each to `observe`.
    /// Returns whether any watched key may have changed.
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
                Ok(Some(Event::Omitted(_, omitted))) => has_changed |= omitted.forbidden,
                Ok(Some(Event::Progress(..) | Event::Behind(..) | Event::Responding)) => {}
                Ok(Some(Event::Interrupted(error))) => return Err(error.into()),
                // `Silent` means that the node has sent nothing for a while. That is no error if it
                // is expected, or while the watches are starting, which has its own timeout.
                Ok(Some(Event::Silent)) if !self.has_begun || self.expects_silence => {}
                Ok(Some(Event::Silent)) => {
                    let message =
                        "the node is not responding; it may be partitioned from the cluster";
                    return Err(Failure::new(ErrorCode::NoQuorum, message).into());
                }
                // The node has ended a running watch, perhaps just because the keys' replication
                // mode has changed. Report that as `ShuttingDown`, which makes the caller restart
                // the watches. If the cause is permanent, the restart fails with the real error.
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
        let progress = match selection {
            _ if at == 0 => Some(PROGRESS),
            Selection::Prefix(_) => Some(RARE_PROGRESS),
            Selection::Key(_) => None,
        };
        Request::Watch(Watch { progress, ..Watch::new(selection) })
    };
    let requests = selections.into_iter().enumerate().map(request).collect();
    Watches::new(Clock::Monotonic.now(), requests, client.policy())
}
