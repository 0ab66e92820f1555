//! How the event loop waits for its next input.

use std::thread;
use std::time::Duration;

use common::step::Protocol;
use distdb_protocol::time::Time;
use distdb_service::server::ShutdownSignals;
use tokio::time::Instant;

use crate::control::ClientInput;
use crate::disk::log_writer::DiskSyncOutcome;
use crate::disk::snapshot_writer::SnapshotWriteResult;
use crate::driver::Driver;
use crate::driver::effects::SPACE_INTERVAL;
use crate::driver::housekeeping::SLEEP_MAX;
use crate::driver::shutdown::GracefulShutdown;
use crate::driver::timer::EventLoopTimer;
use crate::peers::PeerInput;

/// While a watch has fallen behind because its client reads slowly, the event loop checks this
/// often whether the client can take more events.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(5);

/// How long a busy event loop spins, polling for input, before it sleeps. This is about the cost of
/// being woken from sleep. Spinning longer uses most of a CPU core, and does not raise the write
/// throughput.
const AWAKE_TIME_MAX: Duration = Duration::from_micros(60);

/// The event loop counts as busy after this many consecutive waits for input that were shorter than
/// [`SHORT_WAIT`]. A busy loop spins briefly before it sleeps. Heartbeats alone cause fewer such
/// waits in a row, so an idle node never spins.
const SHORT_WAITS: u32 = 16;
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// The node counts as idle if the event loop has waited this long for input. An idle node postpones
/// a timer that would fire well before the next deadline, to save a wake-up.
const QUIET_WAIT: Duration = Duration::from_millis(10);

/// Why the event loop woke up.
pub(super) enum EventLoopWakeReason {
    Peer(PeerInput),
    Client(ClientInput),
    Written(SnapshotWriteResult),
    Synced(DiskSyncOutcome),
    /// A long computation that the core had moved to another thread has ended. The core picks up
    /// the result at the end of this iteration.
    JobEnded(Result<(), tokio::task::JoinError>),
    Deadline,
    /// The send queue of a peer link has shrunk, so client writes that backpressure has delayed may
    /// be able to proceed.
    Drained,
    /// The event loop did not sleep, because it has work left: unsent answers, watches that can
    /// catch up, or client inputs that backpressure had delayed.
    Writable,
    Signal(&'static str),
}

impl EventLoopWakeReason {
    /// How many bytes handling this wake-up may add to the log on disk. 0 unless it carries a
    /// client or peer input.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Peer(input) => input.bytes(),
            Self::Client(input) => input.bytes(),
            Self::Written(_)
            | Self::Synced(_)
            | Self::JobEnded(_)
            | Self::Deadline
            | Self::Drained
            | Self::Writable
            | Self::Signal(_) => 0,
        }
    }
}

/// The state that the event loop keeps from one wait to the next.
pub(super) struct EventLoopWaitState {
    loop_timer: EventLoopTimer,
    /// How long the event loop last waited for input.
    waited: Duration,
    /// How many times in a row the event loop has waited less than [`SHORT_WAIT`] for input. At the
    /// maximum, [`SHORT_WAITS`], the loop polls before it sleeps.
    short_waits: u32,
    /// The longest time that the event loop may sleep. It must wake up for systemd's watchdog, and
    /// for its periodic checks.
    wait_max: Duration,
    /// Whether the loop polls before it sleeps. On a single core it does not, because that would
    /// only delay the threads that it waits for.
    may_poll: bool,
}

impl EventLoopWaitState {
    pub(super) fn new(wait_max: Option<Duration>) -> Self {
        let wait_max = wait_max.unwrap_or(SLEEP_MAX).min(SLEEP_MAX);
        let may_poll = !thread::available_parallelism().is_ok_and(|cores| cores.get() == 1);
        Self {
            loop_timer: EventLoopTimer::new(),
            waited: Duration::ZERO,
            short_waits: 0,
            wait_max,
            may_poll,
        }
    }
}

impl Driver {
    pub(super) async fn wait(
        &mut self,
        signals: &mut ShutdownSignals,
        waiting: &mut EventLoopWaitState,
    ) -> EventLoopWakeReason {
        let deadline = self.node.deadline().map(|Time(since)| self.origin + since);
        let space_check = self.full_since.map(|since| since + SPACE_INTERVAL);
        let client_deadline = self.clients.deadline().into_iter().chain(self.held.deadline()).min();
        let client_deadline = client_deadline.map(Instant::from_std);
        let (is_catching_up, is_writable) = self.catch_up_state();
        let catch_up_check =
            (is_catching_up && !is_writable).then(|| Instant::now() + CATCH_UP_INTERVAL);
        let shutdown = self.shutdown.as_ref().map(GracefulShutdown::deadline);
        let deadlines = [deadline, space_check, catch_up_check, client_deadline, shutdown]
            .into_iter()
            .flatten();
        let deadline = deadlines.fold(Instant::now() + waiting.wait_max, Instant::min);
        let EventLoopWaitState { loop_timer, short_waits, waited, may_poll, .. } = waiting;
        let begun = Instant::now();
        let has_work = is_writable || self.clients.has_more();
        loop_timer.set(begun, deadline, *waited >= QUIET_WAIT);
        let has_work = has_work || self.can_release();
        if *may_poll && *short_waits == SHORT_WAITS && !has_work {
            self.poll_for_input(begun + AWAKE_TIME_MAX).await;
        }
        let wake = self.select(signals, loop_timer, has_work).await;
        *waited = begun.elapsed();
        self.clients.meter.idle += *waited;
        *short_waits = if *waited < SHORT_WAIT { SHORT_WAITS.min(*short_waits + 1) } else { 0 };
        wake
    }

    /// Waits for the next input, signal or deadline. If `has_work` says that the event loop has
    /// work left, this only yields once to other tasks instead of waiting.
    async fn select(
        &mut self,
        signals: &mut ShutdownSignals,
        loop_timer: &mut EventLoopTimer,
        has_work: bool,
    ) -> EventLoopWakeReason {
        tokio::select! {
            biased;
            name = signals.next() => EventLoopWakeReason::Signal(name),
            // Poll for finished disk syncs before inputs. Under load an input is always ready, and
            // would starve this branch.
            synced = self.synced.recv() => {
                EventLoopWakeReason::Synced(synced.unwrap_or_else(DiskSyncOutcome::ended))
            }
            Some(outcome) = self.written.recv() => EventLoopWakeReason::Written(outcome),
            Some(ended) = self.jobs.join_next() => EventLoopWakeReason::JobEnded(ended),
            Some(input) = self.peer_inputs.recv() => EventLoopWakeReason::Peer(input),
            Some(input) = self.client_inputs.recv() => EventLoopWakeReason::Client(input),
            () = loop_timer.fired() => EventLoopWakeReason::Deadline,
            () = self.drained.notified(), if !self.held.is_empty() => EventLoopWakeReason::Drained,
            // If work is left, don't sleep. Only yield, so that the connections' tasks can run
            // first.
            () = tokio::task::yield_now(), if has_work => EventLoopWakeReason::Writable,
        }
    }

    /// Spins until an input arrives or the time `until` is reached. Each pass yields the CPU,
    /// because the process that sends the input may need it. It then polls the clients' sockets
    /// directly, which saves a system call and a switch of tasks.
    async fn poll_for_input(&mut self, until: Instant) {
        while self.peer_inputs.is_empty()
            && self.client_inputs.is_empty()
            && self.synced.is_empty()
            && Instant::now() < until
        {
            thread::yield_now();
            if self.clients.has_idle_connection() && self.poller.poll().await > 0 {
                self.must_yield = true; // Or a fast client could keep the peers' sockets unread.
            } else {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns two flags about the watches that have fallen behind: whether there are any, and
    /// whether the client of at least one can take more events now.
    fn catch_up_state(&self) -> (bool, bool) {
        let mut lagging = self.node.catching_up().peekable();
        let is_catching_up = lagging.peek().is_some();
        (is_catching_up, lagging.any(|connection| self.clients.is_writable(connection)))
    }
}
