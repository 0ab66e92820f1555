//! Limits the memory that all clients together take on this node.
//!
//! A request counts from the time when its line is read until it is answered. Each connection may
//! take only a fraction of the free budget (dynamic thresholds: Choudhury and Hahne 1998). So a
//! greedy client leaves space for others, and a client that needs little always finds space. One
//! unprivileged user may take half of the budget, and all of them together three quarters; see
//! [`super::user_share`].
//!
//! Watches may last forever, so they have a separate budget, and never block other requests.
//!
//! An answer counts until its client has read it. If there are too many unread answers, clients are
//! disconnected, starting with the user that has the most, and with that user's clients that have
//! read nothing for the longest time.
//!
//! A line counts only when it is complete. Until then, a short line uses a buffer that every
//! connection may have, and a long line needs one of a few permits. While others wait for such a permit,
//! a client must finish its line within [`LONG_LINE_TIME_MAX`], or it is disconnected. The client
//! of an agent must instead keep up [`RELAYED_BYTES_PER_SECOND_MIN`].

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::sizes::{
    ASKED_BYTES_MAX, LINE_BYTES_MAX, LISTS_MAX, LONG_LINES_MAX, UNREAD_BYTES_MAX, scaled,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::args::{DaemonArgs, defaults_by_memory};
use crate::control::limits::fair_scheduler::{FairScheduler, InFlightPermit, UserThrottle};
use crate::control::limits::user_share::{PerUserLimits, PermitPool, UserQuotaPermit};
use crate::control::user_lookup::UserNameCache;
use crate::directories::is_privileged;

/// Only a few clients at a time may send a long request line. While others are waiting to do so, a
/// client must finish its line within this time, or is disconnected. Normal clients need
/// milliseconds.
const LONG_LINE_TIME_MAX: Duration = Duration::from_millis(500);

/// The minimum rate at which a client behind an agent must send a long request line, while other
/// clients are waiting to send theirs. It is low enough that many such clients can share a link of
/// 2 Mbit/s.
const RELAYED_BYTES_PER_SECOND_MIN: u32 = 16 * 1024;

/// How far a large request that an agent relays may fall behind its minimum transfer rate, before
/// it counts as too slow. This allows for a lost packet, which stalls the agent's link for a while.
const RELAYED_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Keeps the agents of one role from taking all of this node's connections. A role may grow only
/// while `its connections <= ROLE_FACTOR * free connections`. With 3, it can take three quarters of
/// what is available to it.
const ROLE_FACTOR: usize = 3;

/// The memory that a connection may use even if the budget for all clients is exhausted: enough for
/// one or two short lines.
const GUARANTEED_BYTES: usize = 8 * 1024;

/// One connection may use at most `1 / PARTS` of what is still free in the clients' memory budget.
const PARTS: usize = 4;

/// The least memory for requests, and for unread answers. A connection of an unprivileged user gets
/// an eighth of it, which must hold the longest line.
const BUFFER_BYTES_MIN: usize = 9 * LINE_BYTES_MAX;

/// The memory for all watches. One user may take a quarter, which holds about 120,000 watches with
/// keys of usual length.
const WATCHES_BYTES_MAX: usize = 640 * 1024 * 1024;

/// Scales a user's memory limit for watches with `--user-limit`, the limit on a user's open
/// requests. Each allowed request adds this many bytes.
///
/// The flag's default of 4,096 gives a quarter of `WATCHES_BYTES_MAX`. Higher values give no more.
const WATCHES_BYTES_PER_REQUEST: usize = WATCHES_BYTES_MAX / 4 / 4_096;

/// The bytes of watch memory that one semaphore permit stands for. With one permit per byte, the
/// total would exceed a semaphore's maximum on a 32-bit machine.
const WATCH_PERMIT_BYTES: usize = 16;

/// The estimated memory for the node's bookkeeping of one open request, in addition to the
/// request's own bytes.
pub(crate) const REQUEST_BYTES: usize = 1024;

/// Once the table of per-user limits has more entries than this, users without a connection are
/// removed from it.
const USERS_KEPT: usize = 256;

/// The memory and the permits that all clients of this node share.
#[derive(Debug)]
pub(crate) struct ClientMemoryBudget {
    request_bytes_max: usize,
    unread_bytes_max: usize,
    request_bytes: Arc<AtomicUsize>,
    unread: Arc<AtomicUsize>,
    connections: PermitPool,
    pub(crate) connections_max: usize,
    /// The number of connections that were refused at a connection limit.
    pub(crate) refused: AtomicUsize,
    requests: PermitPool,
    long_lines: PermitPool,
    lists: PermitPool,
    watches: PermitPool,
    shares: Mutex<HashMap<u64, Arc<PerUserLimits>>>,
    /// Counts the connections of each agent role: each connection holds a clone of its role's
    /// `Arc`.
    roles: Mutex<HashMap<NodeName, Arc<()>>>,
    scheduler: Arc<FairScheduler>,
}

/// Counts one client connection towards the connection limits, until it is dropped. It also keeps
/// its user's entry in the table of per-user limits alive.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    _permit: UserQuotaPermit,
    _role: Option<Arc<()>>,
    pub(crate) share: Arc<PerUserLimits>,
}

/// The memory and the permits that a request holds until it is answered.
#[derive(Debug, Default)]
pub(crate) struct RequestPermits {
    /// The memory that this request has reserved in its connection's budget (`request_bytes`).
    pub(crate) bytes: usize,
    /// A slot under the limit of concurrent list requests, whose replies may hold many keys. `None`
    /// for other requests.
    pub(crate) list: Option<UserQuotaPermit>,
    /// Counts the request towards its user's limit of open requests. For a watch, it counts towards
    /// the memory limit for watches instead.
    pub(crate) _request: UserQuotaPermit,
    pub(crate) in_flight: Option<InFlightPermit>,
    /// This request's share of the work that its user may cause in one event-loop iteration.
    /// Dropping the permit lets the user's next requests run.
    pub(crate) time_slice: Option<OwnedSemaphorePermit>,
    /// When the request was read, which is before it waited for these permits.
    pub(crate) read_at: Option<std::time::Instant>,
}

impl RequestPermits {
    /// Reserves memory for a watch whose request is `line_bytes` long. Returns `None` at once if
    /// too little is free. Waiting could deadlock: it would block the connection's next request,
    /// which might be the one that frees memory by cancelling a watch.
    pub(crate) fn for_watch(share: &PerUserLimits, line_bytes: usize) -> Option<Self> {
        // The line counts twice: its keys are stored in the watch, and in the index of watches.
        let permits = (REQUEST_BYTES + 2 * line_bytes).div_ceil(WATCH_PERMIT_BYTES);
        Some(Self { _request: share.watches.try_take_many(permits)?, ..Self::default() })
    }

    /// Releases the permits that would block other requests while backpressure delays this one.
    /// These are its share of the event loop, its place among the requests in flight, and its slot
    /// for a large reply (`list`).
    ///
    /// A write keeps that slot. Its reply can be large too, and once the write is applied, it is
    /// too late to refuse it for lack of a slot.
    pub(crate) fn release_while_held(&mut self, is_write: bool) {
        self.time_slice = None;
        self.in_flight = None;
        self.list.take_if(|_| !is_write);
    }
}

impl ClientMemoryBudget {
    /// A budget with the default of `--user-limit`.
    #[cfg(test)]
    pub(crate) fn new(connections: usize) -> Self {
        Self::with_limits(connections, 4_096, u64::MAX)
    }

    pub(crate) fn of_daemon(connections: usize, args: &DaemonArgs) -> Self {
        Self::with_limits(connections, args.user_limit, defaults_by_memory::memory_bytes())
    }

    /// Creates a budget for `connections` connections. One user may have `user_limit` connections,
    /// and as many open requests.
    fn with_limits(connections: usize, user_limit: usize, memory_bytes: u64) -> Self {
        let divided = 4 * user_limit;
        // With fewer than eight of these, an unprivileged user would get less than two.
        let pool = |count: usize, bytes: usize| {
            let count = (scaled(count * bytes, memory_bytes) / bytes).max(8);
            PermitPool::new(Some(count), count)
        };
        Self {
            request_bytes_max: scaled(ASKED_BYTES_MAX, memory_bytes).max(BUFFER_BYTES_MIN),
            unread_bytes_max: scaled(UNREAD_BYTES_MAX, memory_bytes).max(BUFFER_BYTES_MIN),
            request_bytes: Arc::default(),
            unread: Arc::default(),
            connections: PermitPool::new(Some(connections), divided),
            connections_max: connections,
            refused: AtomicUsize::new(0),
            requests: PermitPool::new(None, divided),
            long_lines: pool(LONG_LINES_MAX, LINE_BYTES_MAX),
            lists: pool(LISTS_MAX, LINE_BYTES_MAX),
            watches: PermitPool::new(
                Some(scaled(WATCHES_BYTES_MAX, memory_bytes) / WATCH_PERMIT_BYTES),
                divided * (WATCHES_BYTES_PER_REQUEST / WATCH_PERMIT_BYTES),
            ),
            shares: Mutex::default(),
            roles: Mutex::default(),
            scheduler: Arc::default(),
        }
    }

    /// Takes a permit for one more connection of a user; `None` if a limit is reached.
    pub(crate) fn connection(&self, uid: u64) -> Option<ConnectionPermit> {
        let share = self.share(uid);
        Some(ConnectionPermit { _permit: share.connections.try_take()?, _role: None, share })
    }

    /// Takes a permit for one more connection of an agent; `None` if a limit is reached.
    pub(crate) fn agent_connection(
        &self,
        account: u64,
        role: &NodeName,
    ) -> Option<ConnectionPermit> {
        let permit = self.admits(role, 1).then(|| self.connection(account))??;
        let mut roles = self.roles.lock().expect("no holder panics");
        if !roles.contains_key(role) {
            roles.retain(|_, held| Arc::strong_count(held) > 1);
        }
        let held = Arc::clone(roles.entry(role.clone()).or_default());
        Some(ConnectionPermit { _role: Some(held), ..permit })
    }

    /// Whether the agents of `role` may have `more` additional connections.
    pub(crate) fn admits(&self, role: &NodeName, more: usize) -> bool {
        let roles = self.roles.lock().expect("no holder panics");
        let held = roles.get(role).map_or(0, |held| Arc::strong_count(held) - 1);
        let left = self.connections.free().checked_sub(more);
        left.is_some_and(|left| held + more <= ROLE_FACTOR * left)
    }

    /// Returns the resource limits that all connections of the user `uid` share, and creates them
    /// at first use. For an agent, `uid` is a pseudo id above `u32::MAX`, so that all its clients
    /// count as one user.
    pub(crate) fn share(&self, uid: u64) -> Arc<PerUserLimits> {
        let mut shares = self.shares.lock().expect("no holder panics");
        if let Some(share) = shares.get(&uid) {
            return Arc::clone(share);
        }
        if shares.len() > USERS_KEPT {
            shares.retain(|_, share| Arc::strong_count(share) > 1);
        }
        let is_privileged = u32::try_from(uid).is_ok_and(is_privileged);
        let share = PerUserLimits {
            is_privileged,
            names: UserNameCache::default(),
            connections: self.connections.for_user(is_privileged),
            requests: self.requests.for_user(is_privileged),
            long_lines: self.long_lines.for_user(is_privileged),
            lists: self.lists.for_user(is_privileged),
            request_bytes: Arc::default(),
            unread: Arc::default(),
            watches: self.watches.for_user(is_privileged),
            throttle: UserThrottle::new(&self.scheduler, uid, is_privileged),
        };
        Arc::clone(shares.entry(uid).or_insert(Arc::new(share)))
    }

    /// Creates two counters of the memory that a new connection uses. The first is for its open
    /// requests, and the second for the answers that its client has not read.
    pub(super) fn parts(
        &self,
        share: &PerUserLimits,
    ) -> (ConnectionMemoryShare, ConnectionMemoryShare) {
        let part = |all, user, all_max| ConnectionMemoryShare {
            all: Arc::clone(all),
            all_max,
            user: Arc::clone(user),
            is_privileged: share.is_privileged,
            own: AtomicUsize::new(0),
        };
        (
            part(&self.request_bytes, &share.request_bytes, self.request_bytes_max),
            part(&self.unread, &share.unread, self.unread_bytes_max),
        )
    }

    /// The size of all unread answers of all clients.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.unread.load(Ordering::Relaxed)
    }

    pub(crate) fn is_over_unread_limit(&self) -> bool {
        self.unread_bytes() > self.unread_bytes_max
    }

    /// Whether the clients' unread answers take at most 7/8 of their memory limit. The margin keeps
    /// the limit from being exceeded again right after slow clients were disconnected.
    pub(crate) fn is_well_below_unread_limit(&self) -> bool {
        self.unread_bytes() <= self.unread_bytes_max / 8 * 7
    }
}

/// Tracks the memory that one client connection uses, either for open requests or for unread
/// replies. Each change also updates the total of its user, and the total of all clients. Dropping
/// it subtracts the connection's bytes from both.
#[derive(Debug)]
pub(crate) struct ConnectionMemoryShare {
    all: Arc<AtomicUsize>,
    all_max: usize,
    user: Arc<AtomicUsize>,
    is_privileged: bool,
    own: AtomicUsize,
}

impl ConnectionMemoryShare {
    /// The bytes that all connections of this connection's user hold together.
    pub(crate) fn user_bytes(&self) -> usize {
        self.user.load(Ordering::Relaxed)
    }

    /// The bytes that this connection holds.
    pub(crate) fn bytes(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    /// Whether this connection may use `bytes` of memory in total. Its limit depends on how much of
    /// the clients' shared budget is free at the moment.
    pub(crate) fn allows(&self, bytes: usize) -> bool {
        let mut left = self.all_max.saturating_sub(self.all.load(Ordering::Relaxed));
        if !self.is_privileged {
            let of_user = (self.all_max / 2).saturating_sub(self.user_bytes());
            left = left.saturating_sub(self.all_max / 4).min(of_user);
        }
        bytes <= GUARANTEED_BYTES.max(left / PARTS)
    }

    /// Adds `bytes` to the connection's memory use, unless that would exceed its limit. Returns
    /// whether the bytes were added.
    #[must_use]
    pub(crate) fn take(&self, bytes: usize) -> bool {
        let is_writable = self.allows(self.bytes() + bytes);
        if is_writable {
            self.add(bytes);
        }
        is_writable
    }

    /// Counts bytes without checking the limit.
    pub(crate) fn add(&self, bytes: usize) {
        self.own.fetch_add(bytes, Ordering::Relaxed);
        self.user.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts `bytes` from the connection's count, but never more than the connection holds.
    pub(crate) fn give_back(&self, bytes: usize) {
        let bytes = bytes.min(self.bytes());
        self.own.fetch_sub(bytes, Ordering::Relaxed);
        self.user.fetch_sub(bytes, Ordering::Relaxed);
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for ConnectionMemoryShare {
    fn drop(&mut self) {
        self.give_back(usize::MAX);
    }
}

/// Allows a connection to buffer one large request while it arrives. There are only a few of these
/// permits, which bounds the memory for incomplete requests.
#[derive(Debug)]
pub(crate) struct LargeRequestPermit {
    permit: UserQuotaPermit,
    /// When the large request must be complete. After that, the connection is closed if other
    /// clients are waiting to send a large request.
    deadline: Instant,
    /// A client behind an agent gets more time for each byte that it sends: `deadline` moves
    /// forward. This is how many more bytes are rewarded in that way. It is 0 for a local client.
    ///
    /// Without this cap, a client could send large requests back to back, and never give up its
    /// turn.
    credit_bytes: usize,
}

impl LargeRequestPermit {
    pub(crate) async fn take(share: &PerUserLimits, is_relayed: bool) -> Self {
        let permit = share.long_lines.take().await;
        let (time, credit_bytes) = if is_relayed {
            (RELAYED_PAUSE_MAX, 2 * LINE_BYTES_MAX)
        } else {
            (LONG_LINE_TIME_MAX, 0)
        };
        Self { permit, deadline: Instant::now() + time, credit_bytes }
    }

    /// Records that `bytes` more bytes of a large request have arrived.
    ///
    /// A request that an agent relays may cross a slow network. So its deadline moves forward as
    /// its bytes arrive. A local client's deadline is fixed.
    pub(crate) fn on_read(&mut self, bytes: usize) {
        let credited = bytes.min(self.credit_bytes);
        self.credit_bytes -= credited;
        let earned = Duration::from_secs(credited as u64) / RELAYED_BYTES_PER_SECOND_MIN;
        self.deadline = (self.deadline + earned).min(Instant::now() + RELAYED_PAUSE_MAX);
    }
}

/// Runs `future`, but gives up and returns `None` if this client is blocking others.
///
/// Only a few clients at a time get a `permit` to send a large request. A client blocks others if
/// it holds one past its deadline while they may be waiting for it. Without a `permit`, there is no
/// time limit.
pub(crate) async fn unless_permit_is_needed<T>(
    permit: Option<&LargeRequestPermit>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    let Some(permit) = permit else { return Some(future.await) };
    let mut until = permit.deadline;
    loop {
        match tokio::time::timeout_at(until, &mut future).await {
            Ok(output) => return Some(output),
            Err(_) if permit.permit.may_have_waiters() => return None,
            Err(_) => until = Instant::now() + LONG_LINE_TIME_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_as_many_open_requests_as_its_limit() {
        let share = ClientMemoryBudget::with_limits(1, 5_000, u64::MAX).share(70_001);
        let taken: Vec<_> = std::iter::from_fn(|| share.requests.try_take()).collect();
        assert_eq!(taken.len(), 5_000);
    }

    #[test]
    fn watches_count_by_their_memory_and_keep_nothing_else_out() {
        let budget = ClientMemoryBudget::new(1);
        let fill = |uid, line_bytes| {
            let share = budget.share(uid);
            std::iter::from_fn(|| RequestPermits::for_watch(&share, line_bytes)).collect::<Vec<_>>()
        };
        let short = fill(70_001, 200);
        let long = fill(70_002, 3_000);
        assert!((100_000..130_000).contains(&short.len()), "{}", short.len());
        assert!((20_000..25_000).contains(&long.len()), "{}", long.len());
        assert!(budget.share(70_001).requests.try_take().is_some());
    }

    /// A client that takes as much as it can leaves most of the budget to others. Even after many
    /// such clients there is space for a short request.
    #[test]
    fn greedy_clients_leave_space_for_others() {
        let budget = ClientMemoryBudget::new(1);
        let greedy: Vec<_> = (0..1_000).map(|_| budget.parts(&budget.share(0)).0).collect();
        for part in &greedy {
            while part.take(5_000) {}
        }
        assert!(greedy[0].bytes() <= ASKED_BYTES_MAX / PARTS);
        assert!(budget.parts(&budget.share(0)).0.take(5_000));
        assert!(
            budget.request_bytes.load(Ordering::Relaxed)
                <= ASKED_BYTES_MAX + 1_001 * GUARANTEED_BYTES
        );
    }

    #[test]
    fn a_user_with_many_connections_leaves_another_space_for_the_longest_line() {
        let budget = ClientMemoryBudget::new(1);
        let greedy: Vec<_> = (0..1_000).map(|_| budget.parts(&budget.share(70_001)).0).collect();
        for part in &greedy {
            while part.take(5_000) {}
        }
        assert!(budget.parts(&budget.share(70_002)).0.take(distdb_protocol::sizes::LINE_BYTES_MAX));
    }

    #[test]
    fn what_a_client_had_is_free_when_it_has_gone() {
        let budget = ClientMemoryBudget::new(1);
        let (_, unread) = budget.parts(&budget.share(0));
        unread.add(UNREAD_BYTES_MAX + 1);
        assert!(budget.is_over_unread_limit());
        unread.give_back(usize::MAX);
        unread.give_back(1_000);
        assert!(budget.is_well_below_unread_limit());
        unread.add(UNREAD_BYTES_MAX);
        assert!(!budget.is_well_below_unread_limit());
        drop(unread);
        assert!(budget.is_well_below_unread_limit());
    }

    /// A line that stalls is given up only if others want its permit.
    #[tokio::test]
    async fn a_stalled_line_goes_when_others_want_its_memory() {
        let budget = ClientMemoryBudget::new(1);
        let stalled = LargeRequestPermit::take(&budget.share(0), false).await;
        let line = || unless_permit_is_needed(Some(&stalled), std::future::pending::<()>());
        let kept = tokio::time::timeout(LONG_LINE_TIME_MAX * 2, line()).await;
        assert!(kept.is_err(), "nobody wanted it");
        let mut others = Vec::new();
        for _ in 1..LONG_LINES_MAX {
            others.push(LargeRequestPermit::take(&budget.share(0), false).await);
        }
        assert!(line().await.is_none());
    }
}
