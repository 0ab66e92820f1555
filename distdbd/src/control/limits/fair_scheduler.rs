//! Shares the event loop, the disk and the links among users.
//!
//! **Time slices.** One round of the event loop handles only a few requests of each uid, however
//! many connections the uid has. A request stops counting at the end of its round, so the writes of
//! many rounds can share one sync.
//!
//! **Windows.** A request that waits for a commit or for the leader delays the later requests of
//! all users. So each uid has two windows, which limit its writes and its reads in flight. Even the
//! smallest window holds enough writes for a group commit.
//!
//! Time slices and windows shrink only while another user waits for an answer. While no other user
//! waits, root and the daemon's user have no window, and a longer time slice.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use distdb_protocol::ops::frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

/// For fairness between users: how many short requests of one user the event loop handles per
/// iteration.
const TIME_SLICE: u32 = 128;

/// How many small read requests one user may have in flight, so that other users get their turn.
/// The same limit applies separately to write requests.
const WINDOW: u32 = 2_048;

/// For fair scheduling, parsing this many bytes of JSON costs as much as one short request.
const JSON_BYTES: usize = 1024;
/// For fair scheduling, copying or storing this many bytes costs as much as one short request.
const RAW_BYTES: usize = 4 * 1024;

/// The factor by which a user's request limits shrink while other users are waiting for answers.
/// Each request then counts this many times against those limits. A request of root or the daemon's
/// user counts only `CONTENDED_COST / 4` times.
const CONTENDED_COST: u32 = 8;

/// While no other user is waiting, root and the daemon's user get this many times the usual work
/// per event-loop iteration.
///
/// A request's cost is divided by this number and rounded down, so small requests become free.
/// Large requests stay limited, or they could delay a health probe by seconds.
const ROOT_TIME_SLICES: usize = 4;

/// After this time, an unanswered request no longer counts towards its user's limit of requests in
/// flight. Otherwise requests that are stuck waiting for a Raft majority would block those that
/// need no majority.
pub(crate) const WINDOW_TIME_MAX: Duration = Duration::from_millis(50);

/// The longest that a request is delayed because its user has too many requests in flight. It then
/// proceeds anyway, so that the delay does not use up its timeout.
const WINDOW_WAIT_MAX: Duration = Duration::from_millis(100);

/// While other users are waiting, an unprivileged user must pause between request lines above this
/// size, so that parsing those lines does not monopolise the event loop.
const PACED_BYTES: usize = 32 * 1024;
/// Throttles an unprivileged user's large requests while other users are waiting. Each is delayed
/// by this multiple of the time that the previous one took to parse, up to `WINDOW_WAIT_MAX`.
const PAUSE_FACTOR: u32 = 3;

/// The shortest pause that is used to throttle a user's large requests. Timers have no finer
/// resolution, so shorter pauses are added up until they reach this length.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// For fair scheduling, a user still counts as active for this long after its last request, because
/// the next one may follow at once.
const LINGER: Duration = Duration::from_millis(10);

/// The estimated work for a request, as a multiple of the work for a short request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestCost {
    time_slice: usize,
    window: usize,
}

impl RequestCost {
    /// The cost of a request that is small but may cause much work, such as listing keys.
    ///
    /// An unprivileged user can run only one such request per event-loop iteration (`time_slice`).
    /// While other users wait, it can also have only one in flight (`window`).
    pub(crate) const HIGH: Self =
        Self { time_slice: TIME_SLICE as usize, window: (WINDOW / CONTENDED_COST) as usize };

    /// Estimates a request's cost from the size of its `message`, in units of one small request.
    ///
    /// `window` counts against the user's limit of requests in flight. `time_slice` counts against
    /// the user's work per event-loop iteration, so it also includes parsing the JSON.
    pub(crate) fn of(message: &[u8]) -> Self {
        let window = 1 + message.len() / RAW_BYTES;
        Self { time_slice: window + frame::json_of(message).len() / JSON_BYTES, window }
    }
}

/// Detects whether several users are waiting for answers at the same time. Each user's limits are
/// tightened only then.
#[derive(Debug, Default)]
pub(super) struct FairScheduler {
    /// The reference count of this `Arc` tracks the requests in flight of all users, because each
    /// request's [`InFlightPermit`] holds a clone.
    in_flight: Arc<()>,
    /// The uid that sent the latest request, and when that uid last changed. A recent change shows
    /// that several users are competing for the node.
    latest: Mutex<(Option<u64>, Option<Instant>)>,
}

/// Keeps one user from crowding out the others. It limits the user's work per event-loop iteration,
/// and the user's reads and writes in flight.
#[derive(Debug)]
pub(crate) struct UserThrottle {
    scheduler: Arc<FairScheduler>,
    uid: u64,
    is_privileged: bool,
    /// The reference count of this `Arc` tracks the user's requests in flight, because each
    /// request's [`InFlightPermit`] holds a clone.
    in_flight: Arc<()>,
    time_slice: Arc<Semaphore>,
    /// The limits on the user's requests in flight: index 0 for reads, and 1 for writes. They are
    /// separate so that reads don't queue behind writes that wait for the disk.
    windows: [Arc<Semaphore>; 2],
    /// How long to pause before parsing this user's next large request, to leave time for other
    /// users.
    pause: tokio::sync::Mutex<Duration>,
}

/// Marks a request as unanswered until this is dropped. The request counts against its user's limit
/// of requests in flight.
///
/// The scheduler also sees that this user is waiting for an answer. It then throttles other users
/// more, so that they don't delay that answer.
#[derive(Debug)]
pub(crate) struct InFlightPermit {
    _counted: [Arc<()>; 2],
    _window: Option<OwnedSemaphorePermit>,
}

impl UserThrottle {
    pub(super) fn new(scheduler: &Arc<FairScheduler>, uid: u64, is_privileged: bool) -> Self {
        let permits = |count: u32| Arc::new(Semaphore::new(count as usize));
        Self {
            scheduler: Arc::clone(scheduler),
            uid,
            is_privileged,
            in_flight: Arc::default(),
            time_slice: permits(TIME_SLICE),
            windows: [WINDOW; 2].map(permits),
            pause: Duration::ZERO.into(),
        }
    }

    /// Charges `cost` to the user's budget for one event-loop iteration, and waits if too little is
    /// left. Returns the permit, or `None` if the request is free of charge.
    pub(crate) async fn time_slice(&self, cost: RequestCost) -> Option<OwnedSemaphorePermit> {
        let of_root = || {
            u32::try_from(cost.time_slice / ROOT_TIME_SLICES).ok().filter(|permits| *permits > 0)
        };
        let permits = self.permits(cost.time_slice).or_else(of_root)?.min(TIME_SLICE);
        Arc::clone(&self.time_slice).acquire_many_owned(permits).await.ok()
    }

    /// Waits until a request fits under its user's limit of reads or writes in flight. After
    /// [`WINDOW_WAIT_MAX`], the request proceeds anyway.
    pub(crate) async fn window(&self, cost: RequestCost, is_write: bool) -> InFlightPermit {
        let window = async {
            let permits = self.permits(cost.window)?.min(WINDOW);
            let window = Arc::clone(&self.windows[usize::from(is_write)]);
            timeout(WINDOW_WAIT_MAX, window.acquire_many_owned(permits)).await.ok()?.ok()
        };
        let counted = [&self.in_flight, &self.scheduler.in_flight].map(Arc::clone);
        InFlightPermit { _counted: counted, _window: window.await }
    }

    /// Runs `parse` for a request of `bytes` bytes, after a pause if its user must be throttled.
    /// Parsing blocks the event loop. So while other users are waiting, an unprivileged user's
    /// large request is delayed in proportion to the time that its earlier ones took to parse.
    pub(crate) async fn paced<T>(&self, bytes: usize, parse: impl FnOnce() -> T) -> T {
        if bytes <= PACED_BYTES || self.is_privileged || !self.do_others_wait() {
            return parse();
        }
        let mut pause = self.pause.lock().await;
        if *pause >= PAUSE_MIN {
            sleep(WINDOW_WAIT_MAX.min(*pause)).await;
            *pause = Duration::ZERO;
        }
        let begun = Instant::now();
        let parsed = parse();
        *pause += begun.elapsed() * PAUSE_FACTOR;
        parsed
    }

    /// Returns how many semaphore permits a request of this `cost` needs. The number is higher
    /// while other users are waiting.
    ///
    /// Returns `None` if the usual limits don't apply: the user is root or the daemon's user, and
    /// nobody else is waiting.
    fn permits(&self, cost: usize) -> Option<u32> {
        let factor = match (self.do_others_wait(), self.is_privileged) {
            (true, true) => CONTENDED_COST / 4,
            (true, false) => CONTENDED_COST,
            (false, true) => return None,
            (false, false) => 1,
        };
        Some(u32::try_from(cost).unwrap_or(u32::MAX).saturating_mul(factor))
    }

    fn do_others_wait(&self) -> bool {
        let (last, changed) = &mut *self.scheduler.latest.lock().expect("no holder panics");
        if last.replace(self.uid).is_some_and(|last| last != self.uid) {
            *changed = Some(Instant::now());
        }
        changed.take_if(|at| at.elapsed() > LINGER);
        changed.is_some()
            || Arc::strong_count(&self.scheduler.in_flight) > Arc::strong_count(&self.in_flight)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[tokio::test]
    async fn a_window_shrinks_only_while_another_user_waits_and_still_holds_a_group() {
        let [user, other] = users();
        let alone = fill(&user, 11_000).len();
        let waiting = other.window(RequestCost::HIGH, false).await;
        end_linger(&user);
        assert!((64..=alone / 8).contains(&fill(&user, 11_000).len()));
        assert_eq!(fill(&user, 1_000_000).len(), 1);
        drop(waiting);
        assert_eq!(fill(&user, 11_000).len(), alone);
    }

    #[tokio::test]
    async fn a_full_window_holds_up_neither_reads_nor_other_users() {
        let [user, other] = users();
        let _flood = fill(&user, 50);
        assert!(at_once(user.window(RequestCost::HIGH, false)).is_some());
        assert!(at_once(user.time_slice(RequestCost::HIGH)).is_some());
        assert!(at_once(other.window(RequestCost::HIGH, true)).is_some());
    }

    #[tokio::test]
    async fn few_long_requests_of_root_are_ahead_of_its_short_one() {
        let root = UserThrottle::new(&Arc::default(), 0, true);
        let long = || at_once(root.time_slice(RequestCost::of(&[b' '; 15_000])));
        let queued: Vec<_> = std::iter::from_fn(long).take(1_000).collect();
        assert_eq!(queued.len(), 32);
        assert!(at_once(root.time_slice(RequestCost::of(b"{}"))).is_some());
    }

    fn users() -> [UserThrottle; 2] {
        let scheduler = Arc::default();
        [70_001, 70_002].map(|uid| UserThrottle::new(&scheduler, uid, false))
    }

    fn end_linger(user: &UserThrottle) {
        *user.scheduler.latest.lock().expect("no panic") = (None, None);
    }

    /// Fills the user's write window with writes of `bytes` bytes each.
    fn fill(user: &UserThrottle, bytes: usize) -> Vec<InFlightPermit> {
        let cost = RequestCost::of(&vec![b' '; bytes]);
        std::iter::from_fn(|| at_once(user.window(cost, true))).collect()
    }

    fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
        let future = pin!(tokio::task::unconstrained(future));
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }
}
