//! Limits the memory for responses that clients have not read yet.
//!
//! Each response has an *account*, a [`ResponseBacklogShare`], which counts its chunks until HTTP
//! has sent them. A stream produces further messages only while its account and the whole
//! [`UnsentResponseBacklog`] are within their budgets. If the backlog stays full, the connections
//! of clients that do not read are closed, so that the others can continue.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::metrics::AtomicMetric;

/// A stream with this many unsent bytes waits before it produces more. The kernel's socket buffer
/// holds further bytes.
pub(crate) const ACCOUNT_BYTES_MAX: usize = 64 * 1024;

/// The most bytes that one response counts towards the memory limit for unsent responses, when
/// deciding whether streams must pause. Without this cap, one huge response could exceed the limit
/// alone, and block all streams.
const SHARE_BYTES: usize = 32 * 1024 * 1024;

/// A client that reads nothing for this long counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// When unsent responses exceed their memory limit, the gateway disconnects slow clients. A client
/// is spared if it reads at least this many bytes during one measurement period (`stall_timeout`).
const READ_BYTES_MIN: usize = 1024 * 1024;

/// When unsent responses take this many times their memory limit, a client can be disconnected for
/// a single stalled response. Normally a client is spared as long as it reads enough of its other
/// responses.
///
/// Memory use can get this high because small reads are served without checking the limit. A client
/// can request those faster than it reads the responses.
const OVERRUN_FACTOR: usize = 8;

/// The unsent responses by which the gateway judges whether a client reads too slowly. These are
/// usually all responses of one connection.
///
/// `unsent` and `sent` are the responses' total bytes still queued and already sent, when the
/// measurement began. If too little more is sent in time, the client is disconnected.
#[derive(Default)]
struct ResponseProgressGroup {
    accounts: Vec<Arc<ResponseBacklogShare>>,
    unsent: usize,
    sent: usize,
}

/// Tracks and limits the memory of responses that clients have not read yet. There is one instance
/// for RangeStream and the large responses to unary calls, and one for the other streaming calls.
#[derive(Debug)]
pub(crate) struct UnsentResponseBacklog {
    bytes: &'static AtomicMetric,
    bytes_max: usize,
    /// The total bytes by which individual unsent responses exceed [`SHARE_BYTES`]. Streaming calls
    /// pause at the memory limit, but these bytes don't count for that. Otherwise one huge response
    /// could pause all streams.
    beyond_shares: AtomicMetric,
    accounts: Mutex<BTreeMap<u64, Weak<ResponseBacklogShare>>>,
    last_id: AtomicU64,
    filled: Notify,
    freed: Notify,
}

impl UnsentResponseBacklog {
    /// Creates a tracker for unsent response bytes, and starts its background task. While those
    /// bytes exceed `bytes_max`, the task disconnects clients that read too little within
    /// `stall_timeout`.
    pub(crate) fn spawn(
        bytes: &'static AtomicMetric,
        bytes_max: usize,
        stall_timeout: Duration,
    ) -> Arc<Self> {
        let backlog = Arc::new(Self {
            bytes,
            bytes_max,
            beyond_shares: AtomicMetric::new(),
            accounts: Mutex::default(),
            last_id: AtomicU64::default(),
            filled: Notify::new(),
            freed: Notify::new(),
        });
        tokio::spawn(Arc::clone(&backlog).evict(stall_timeout));
        backlog
    }

    /// Registers a response, and returns the counter of its unsent bytes. If the client must be
    /// disconnected for reading too slowly, the token `evicted` is cancelled.
    pub(crate) fn open(
        self: &Arc<Self>,
        evicted: Arc<CancellationToken>,
    ) -> Arc<ResponseBacklogShare> {
        let account = Arc::new(ResponseBacklogShare {
            backlog: Arc::clone(self),
            id: self.last_id.fetch_add(1, Ordering::Relaxed),
            unsent: AtomicMetric::new(),
            sent: AtomicMetric::new(),
            is_stalled: AtomicBool::new(false),
            freed: Notify::new(),
            evicted,
        });
        self.accounts().insert(account.id, Arc::downgrade(&account));
        account
    }

    async fn evict(self: Arc<Self>, stall_timeout: Duration) {
        loop {
            while !self.is_full() {
                self.filled.notified().await;
            }
            let groups = self.groups();
            sleep(stall_timeout).await;
            self.evict_among(groups);
        }
    }

    /// Groups the unsent responses, so that each group can be checked for a slow client. The group
    /// with the most unsent bytes comes first.
    ///
    /// Normally a connection's responses form one group, because one response may only be waiting
    /// behind another. If memory use has reached `OVERRUN_FACTOR` times the limit, each response is
    /// checked alone.
    fn groups(&self) -> Vec<ResponseProgressGroup> {
        let is_overrun = self.bytes.get() >= OVERRUN_FACTOR * self.bytes_max;
        let all: Vec<_> = self.accounts().values().filter_map(Weak::upgrade).collect();
        let mut groups = BTreeMap::<_, ResponseProgressGroup>::new();
        for account in all {
            let connection = Arc::as_ptr(&account.evicted);
            let group = groups.entry((connection, is_overrun.then_some(account.id))).or_default();
            group.unsent += account.unsent.get();
            group.sent += account.sent.get();
            group.accounts.push(account);
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.unsent));
        groups
    }

    fn evict_among(&self, groups: Vec<ResponseProgressGroup>) {
        let mut excess = self.bytes.get().saturating_sub(self.bytes_max / 4 * 3);
        for ResponseProgressGroup { accounts, unsent, sent } in groups {
            let read = accounts.iter().map(|account| account.sent.get()).sum::<usize>() - sent;
            // The memory that disconnecting this client would free. A buffer that is partly sent
            // counts with its whole size, because it is freed only as a whole.
            let left: usize = accounts.iter().map(|account| account.unsent.get()).sum();
            if excess > 0 && read < unsent.min(READ_BYTES_MIN) && left > 0 {
                for account in &accounts {
                    account.evicted.cancel();
                }
                excess = excess.saturating_sub(left);
            }
        }
    }

    /// Waits until the memory of unsent responses is below its limit.
    ///
    /// Pass `is_short` if the caller is a small range read. Each unsent response then counts with
    /// at most [`SHARE_BYTES`], so that one huge response does not hold up small reads.
    pub(crate) async fn space(&self, is_short: bool) {
        loop {
            let freed = self.freed.notified();
            if !self.is_full() || is_short && !self.is_overfull() {
                return;
            }
            freed.await;
        }
    }

    fn is_overfull(&self) -> bool {
        self.bytes.get() >= self.bytes_max + self.beyond_shares.get()
    }

    fn is_full(&self) -> bool {
        self.bytes.get() >= self.bytes_max
    }

    fn accounts(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<ResponseBacklogShare>>> {
        self.accounts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The byte counters of one response: how much is still buffered, and how much was sent. The
/// buffered bytes count towards the gateway's memory limit for unsent responses.
#[derive(Debug)]
pub(crate) struct ResponseBacklogShare {
    backlog: Arc<UnsentResponseBacklog>,
    id: u64,
    unsent: AtomicMetric,
    sent: AtomicMetric,
    /// Set when this response has waited `STALL_TIMEOUT` for buffer space, and the client has read
    /// nothing in that time. Cleared when the client reads again.
    is_stalled: AtomicBool,
    freed: Notify,
    evicted: Arc<CancellationToken>,
}

impl ResponseBacklogShare {
    /// Waits until this stream may produce more messages: its own unsent bytes, and those of all
    /// streams together, must be below their limits.
    pub(crate) async fn capacity(&self) {
        while !self.has_capacity() {
            let is_own = self.unsent.get() >= ACCOUNT_BYTES_MAX;
            let mut freed = pin!(if is_own { &self.freed } else { &self.backlog.freed }.notified());
            freed.as_mut().enable();
            if !self.has_capacity() {
                freed.await;
            }
        }
    }

    /// Waits until this stream has buffer space for more messages. Gives up, and returns `false`,
    /// if the client reads nothing for `STALL_TIMEOUT`.
    pub(crate) async fn capacity_unless_stalled(&self) -> bool {
        while !self.has_capacity() {
            if self.is_stalled.load(Ordering::Relaxed) {
                return false;
            }
            let sent = self.sent.get();
            let has_stalled =
                timeout(STALL_TIMEOUT, self.capacity()).await.is_err() && self.sent.get() == sent;
            self.is_stalled.store(has_stalled, Ordering::Relaxed);
        }
        true
    }

    /// Whether the client has stopped reading: the stream has no buffer space for another message,
    /// and the client has read nothing for at least `STALL_TIMEOUT`.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed) && !self.has_capacity()
    }

    fn has_capacity(&self) -> bool {
        self.unsent.get() < ACCOUNT_BYTES_MAX && !self.backlog.is_overfull()
    }

    fn beyond_share(&self) -> usize {
        self.unsent.get().saturating_sub(SHARE_BYTES)
    }

    /// Wraps `bytes` in a chunk of the response body. Until the chunk is dropped, its length counts
    /// as unsent, both for this response and in the total of all responses.
    pub(crate) fn charge(self: &Arc<Self>, bytes: Vec<u8>) -> ResponseChunk {
        self.unsent.add(bytes.len());
        self.backlog.beyond_shares.add(self.beyond_share().min(bytes.len()));
        self.backlog.bytes.add(bytes.len());
        if self.backlog.is_full() {
            self.backlog.filled.notify_one();
        }
        ResponseChunk { charged: Some((Arc::clone(self), bytes.len())), bytes: bytes.into() }
    }

    fn discharge(&self, length: usize) {
        let before = (self.backlog.is_full(), self.backlog.is_overfull());
        self.backlog.beyond_shares.subtract(self.beyond_share().min(length));
        self.unsent.subtract(length);
        self.backlog.bytes.subtract(length);
        self.freed.notify_waiters();
        if before != (self.backlog.is_full(), self.backlog.is_overfull()) {
            self.backlog.freed.notify_waiters();
        }
    }
}

impl Drop for ResponseBacklogShare {
    fn drop(&mut self) {
        self.backlog.accounts().remove(&self.id);
    }
}

/// A piece of a response body. If its bytes count towards the memory limit for unsent responses,
/// dropping it releases them.
#[derive(Debug)]
pub(crate) struct ResponseChunk {
    bytes: Bytes,
    charged: Option<(Arc<ResponseBacklogShare>, usize)>,
}

impl From<Vec<u8>> for ResponseChunk {
    /// Makes a chunk that is not counted in any backlog, for a short response.
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes: bytes.into(), charged: None }
    }
}

impl Buf for ResponseChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if let Some((account, _)) = &self.charged {
            account.sent.add(count);
            account.is_stalled.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for ResponseChunk {
    fn drop(&mut self) {
        if let Some((account, length)) = &self.charged {
            account.discharge(*length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_long_message_holds_up_no_other_stream() {
        static BYTES: AtomicMetric = AtomicMetric::new();
        let backlog =
            UnsentResponseBacklog::spawn(&BYTES, 2 * SHARE_BYTES, Duration::from_hours(1));
        let [first, second, quick] = [(); 3].map(|()| backlog.open(Arc::default()));
        let unread = [(); 3].map(|()| first.charge(vec![0; SHARE_BYTES - 1]));
        assert!(backlog.is_full() && quick.has_capacity());
        let _unread = second.charge(vec![0; SHARE_BYTES]);
        assert!(!quick.has_capacity());
        drop(unread);
        assert_eq!((quick.has_capacity(), backlog.beyond_shares.get()), (true, 0));
    }

    #[tokio::test]
    async fn responses_may_wait_for_others_of_their_connection_up_to_a_limit() {
        static BYTES: AtomicMetric = AtomicMetric::new();
        let backlog = UnsentResponseBacklog::spawn(&BYTES, READ_BYTES_MIN, Duration::from_hours(1));
        for (count, is_evicted) in [(OVERRUN_FACTOR - 1, false), (OVERRUN_FACTOR, true)] {
            let evicted = Arc::<CancellationToken>::default();
            let respond = |_| backlog.open(Arc::clone(&evicted)).charge(vec![0; READ_BYTES_MIN]);
            let mut responses: Vec<_> = (0..count).map(respond).collect();
            let groups = backlog.groups();
            for response in &mut responses[..2] {
                response.advance(READ_BYTES_MIN / 2);
            }
            backlog.evict_among(groups);
            assert_eq!(evicted.is_cancelled(), is_evicted);
        }
    }

    #[tokio::test]
    async fn a_full_backlog_disconnects_the_client_that_does_not_read_and_no_other() {
        static BYTES: AtomicMetric = AtomicMetric::new();
        let backlog = UnsentResponseBacklog::spawn(&BYTES, 1_000, Duration::from_millis(1));
        let [slow, quick] = [(); 2].map(|()| backlog.open(Arc::default()));
        let unread = slow.charge(vec![0; 1_000]);
        assert!(!quick.has_capacity());

        slow.evicted.cancelled().await;
        drop(unread);

        quick.capacity().await;
        assert!(!quick.evicted.is_cancelled());
        assert_eq!(BYTES.get(), 0);
    }
}
