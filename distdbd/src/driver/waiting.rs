//! How the event loop waits for its next input.

use std::thread;
use std::time::Duration;

use common::protocol::Protocol;
use common::time::Time;
use distdb_process::server::EndSignals;
use tokio::time::Instant;

use crate::control::ClientInput;
use crate::disk::writer::Synced;
use crate::driver::Driver;
use crate::driver::alarm::Alarm;
use crate::driver::chores::SLEEP_MAX;
use crate::driver::delivery::SPACE_INTERVAL;
use crate::driver::ending::Ending;
use crate::peers::PeerInput;
use crate::snapshotter::Written;

/// How often to check whether a slow client has read the lines of its watches.
const HUNGER_INTERVAL: Duration = Duration::from_millis(5);

/// How long a busy node polls before it sleeps: about a round trip in a local network.
const AWAKE_TIME_MAX: Duration = Duration::from_micros(200);

/// The same while a sync runs. A fast disk is done by then, and its end need not wake the loop.
const SYNC_AWAKE_TIME_MAX: Duration = Duration::from_micros(500);

/// A node is busy after so many waits that were shorter than this. A heartbeat causes fewer, so a
/// quiet node does not poll.
const SHORT_WAITS: u32 = 16;
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// A longer wait cancels so many short ones, so that one slow sync does not end the polling.
const LONG_WAIT_WEIGHT: u32 = 8;

/// A node is quiet after a wait this long.
const QUIET_WAIT: Duration = Duration::from_millis(10);

/// How often a node that polls also checks for signals and a panic of the log writer. No user
/// notices this delay, and most waits then skip the check.
const SELECT_INTERVAL: Duration = Duration::from_millis(5);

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
    /// The recent short waits; see [`short_waits_after`].
    short: u32,
    /// When a node that polls must use [`Driver::select`] again.
    next_select: Instant,
    /// The longest wait that the watchdog and the chores allow.
    wait_max: Duration,
    /// On a single core, polling only delays the threads that the loop waits for.
    may_poll: bool,
}

impl Waiting {
    pub(super) fn new(wait_max: Option<Duration>) -> Self {
        let wait_max = wait_max.unwrap_or(SLEEP_MAX).min(SLEEP_MAX);
        let next_select = Instant::now();
        let may_poll = !thread::available_parallelism().is_ok_and(|cores| cores.get() == 1);
        let (alarm, waited) = (Alarm::new(), Duration::ZERO);
        Self { alarm, waited, short: 0, next_select, wait_max, may_poll }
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
        let Waiting { alarm, short, waited, next_select, may_poll, .. } = waiting;
        let (begun, has_work) = (Instant::now(), is_writable || self.clients.has_more());
        alarm.set(begun, deadline, *waited >= QUIET_WAIT);
        let has_work = has_work || self.can_release();
        let polls = *may_poll && *short >= SHORT_WAITS && !has_work;
        if polls {
            let awake = if self.node.is_syncing() { SYNC_AWAKE_TIME_MAX } else { AWAKE_TIME_MAX };
            self.stay_awake(begun + awake).await;
        }
        let may_skip_select = polls && !take_due_select(next_select, begun);
        let wake = if may_skip_select && let Some(wake) = self.take_polled() {
            wake
        } else {
            self.select(signals, alarm, has_work).await
        };
        *waited = begun.elapsed();
        self.clients.meter.idle += *waited;
        *short = short_waits_after(*short, *waited);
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

    /// Takes what polling has found, in the order of [`Self::select`]. This registers no wakers, so
    /// the log writer usually needs no system call to report its next sync.
    fn take_polled(&mut self) -> Option<Wake> {
        let synced = self.synced.try_recv().map(Wake::Synced);
        let written = synced.or_else(|_| self.written.try_recv().map(Wake::Written));
        let peer = written.or_else(|_| self.peer_inputs.try_recv().map(Wake::Peer));
        peer.or_else(|_| self.client_inputs.try_recv().map(Wake::Client)).ok()
    }

    /// Whether there are watches that lack changes, and whether any of their clients is writable.
    fn hunger(&self) -> (bool, bool) {
        let mut hungry = self.node.catching_up().peekable();
        let is_hungry = hungry.peek().is_some();
        (is_hungry, hungry.any(|connection| self.clients.is_writable(connection)))
    }
}

/// Returns whether all sources must be checked now, and if so schedules the next check.
fn take_due_select(next: &mut Instant, now: Instant) -> bool {
    let is_due = *next <= now;
    if is_due {
        *next = now + SELECT_INTERVAL;
    }
    is_due
}

fn short_waits_after(short: u32, waited: Duration) -> u32 {
    if waited < SHORT_WAIT {
        (short + 1).min(2 * SHORT_WAITS)
    } else if waited < QUIET_WAIT {
        short.saturating_sub(LONG_WAIT_WEIGHT)
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_polls_after_one_slow_sync_but_not_after_a_pause() {
        assert!(polls_after(&[vec![100; 40], vec![3_000]].concat()));
        assert!(!polls_after(&[vec![100; 40], vec![10_000]].concat()));
    }

    #[test]
    fn an_observer_that_is_fed_at_intervals_does_not_poll() {
        assert!(!polls_after(&[5_000, 100, 100, 100].repeat(100)));
    }

    #[test]
    fn frequent_waits_do_not_postpone_the_check_of_all_sources() {
        let begun = Instant::now();
        let mut next = begun;
        let due =
            (0..12).filter(|ms| take_due_select(&mut next, begun + Duration::from_millis(*ms)));
        assert_eq!(due.collect::<Vec<_>>(), [0, 5, 10]);
    }

    fn polls_after(waits_us: &[u64]) -> bool {
        let waits = waits_us.iter().copied().map(Duration::from_micros);
        waits.fold(0, short_waits_after) >= SHORT_WAITS
    }
}
