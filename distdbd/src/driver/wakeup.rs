//! How the event loop waits for its next input.

use std::thread;
use std::time::Duration;

use common::protocol::Protocol;
use common::time::Time;
use distdb_process::server::EndSignals;
use tokio::time::Instant;

use crate::control::ClientInput;
use crate::disk::log_writer::Synced;
use crate::disk::snapshot_writer::Written;
use crate::driver::Driver;
use crate::driver::effects::SPACE_INTERVAL;
use crate::driver::housekeeping::SLEEP_MAX;
use crate::driver::shutdown::Ending;
use crate::driver::timer::Alarm;
use crate::peers::PeerInput;

/// How often to check whether a slow client has read the lines of its watches.
const HUNGER_INTERVAL: Duration = Duration::from_millis(5);

/// How long a busy node polls before it sleeps: being woken takes about as long. Polling for longer
/// takes most of a core, and does not raise the rate of writes.
const AWAKE_TIME_MAX: Duration = Duration::from_micros(60);

/// A node is busy after so many waits in a row that were shorter than this. A heartbeat causes
/// fewer, so a quiet node does not poll.
const SHORT_WAITS: u32 = 16;
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// A node is quiet after a wait this long.
const QUIET_WAIT: Duration = Duration::from_millis(10);

/// What the loop waits for.
pub(super) enum Wake {
    Peer(PeerInput),
    Client(ClientInput),
    Written(Written),
    Synced(Synced),
    /// A job of the core has ended. The next commit finds its result.
    Worked(Result<(), tokio::task::JoinError>),
    Deadline,
    Drained,
    /// A client's connection may be writable again.
    Writable,
    Signal(&'static str),
}

impl Wake {
    /// How much it may add to the log, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Peer(input) => input.bytes(),
            Self::Client(input) => input.bytes(),
            Self::Written(_)
            | Self::Synced(_)
            | Self::Worked(_)
            | Self::Deadline
            | Self::Drained
            | Self::Writable
            | Self::Signal(_) => 0,
        }
    }
}

/// What the loop keeps from one wait to the next.
pub(super) struct Waiting {
    alarm: Alarm,
    /// How long the last wait took.
    waited: Duration,
    /// The short waits in a row.
    short: u32,
    /// The longest wait that the watchdog and the chores allow.
    wait_max: Duration,
    /// On a single core, polling only delays the threads that the loop waits for.
    may_poll: bool,
}

impl Waiting {
    pub(super) fn new(wait_max: Option<Duration>) -> Self {
        let wait_max = wait_max.unwrap_or(SLEEP_MAX).min(SLEEP_MAX);
        let may_poll = !thread::available_parallelism().is_ok_and(|cores| cores.get() == 1);
        let (alarm, waited) = (Alarm::new(), Duration::ZERO);
        Self { alarm, waited, short: 0, wait_max, may_poll }
    }
}

impl Driver {
    pub(super) async fn wait(&mut self, signals: &mut EndSignals, waiting: &mut Waiting) -> Wake {
        let deadline = self.node.deadline().map(|Time(since)| self.origin + since);
        let space_check = self.full_since.map(|since| since + SPACE_INTERVAL);
        let turn = self.clients.deadline().into_iter().chain(self.held.deadline()).min();
        let turn = turn.map(Instant::from_std);
        let (is_hungry, is_writable) = self.hunger();
        let look = (is_hungry && !is_writable).then(|| Instant::now() + HUNGER_INTERVAL);
        let ending = self.ending.as_ref().map(Ending::deadline);
        let deadlines = [deadline, space_check, look, turn, ending].into_iter().flatten();
        let deadline = deadlines.fold(Instant::now() + waiting.wait_max, Instant::min);
        let Waiting { alarm, short, waited, may_poll, .. } = waiting;
        let (begun, has_work) = (Instant::now(), is_writable || self.clients.has_more());
        alarm.set(begun, deadline, *waited >= QUIET_WAIT);
        let has_work = has_work || self.can_release();
        if *may_poll && *short == SHORT_WAITS && !has_work {
            self.stay_awake(begun + AWAKE_TIME_MAX).await;
        }
        let wake = self.select(signals, alarm, has_work).await;
        *waited = begun.elapsed();
        self.clients.meter.idle += *waited;
        *short = if *waited < SHORT_WAIT { SHORT_WAITS.min(*short + 1) } else { 0 };
        wake
    }

    /// Waits for any source, and sleeps if none is ready.
    async fn select(
        &mut self,
        signals: &mut EndSignals,
        alarm: &mut Alarm,
        has_work: bool,
    ) -> Wake {
        tokio::select! {
            biased;
            name = signals.next() => Wake::Signal(name),
            // Before the inputs: under load, polling always finds one.
            synced = self.synced.recv() => Wake::Synced(synced.unwrap_or_else(Synced::ended)),
            Some(outcome) = self.written.recv() => Wake::Written(outcome),
            Some(ended) = self.jobs.join_next() => Wake::Worked(ended),
            Some(input) = self.peer_inputs.recv() => Wake::Peer(input),
            Some(input) = self.client_inputs.recv() => Wake::Client(input),
            () = alarm.rung() => Wake::Deadline,
            () = self.drained.notified(), if !self.held.is_empty() => Wake::Drained,
            // Let the tasks of all connections run before the next part.
            () = tokio::task::yield_now(), if has_work => Wake::Writable,
        }
    }

    /// Polls the sockets until there is an input. Other processes come first: the one that is
    /// waited for may need this processor.
    async fn stay_awake(&mut self, until: Instant) {
        while self.peer_inputs.is_empty()
            && self.client_inputs.is_empty()
            && self.synced.is_empty()
            && Instant::now() < until
        {
            thread::yield_now();
            tokio::task::yield_now().await;
        }
    }

    /// Whether there are watches that lack changes, and whether any of their clients is writable.
    fn hunger(&self) -> (bool, bool) {
        let mut hungry = self.node.catching_up().peekable();
        let is_hungry = hungry.peek().is_some();
        (is_hungry, hungry.any(|connection| self.clients.is_writable(connection)))
    }
}
