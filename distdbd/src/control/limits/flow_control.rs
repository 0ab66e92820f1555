//! Counters that a connection's reader, its writer and the driver share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use common::sizes::ANSWER_BYTES_MAX;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::control::agent_clients::ConnectedAgent;
use crate::control::limits::memory_budget::{
    ClientMemoryBudget, ConnectionMemoryShare, ConnectionPermit,
};
use crate::control::limits::user_share::PerUserLimits;
use crate::control::reply_writer::EncodedReplyLines;

/// The limit for one client's unread answers plus the estimated size of those still to come. At
/// this limit, its requests that may have large answers are delayed.
const LONG_REPLIES_BYTES_MAX: usize = ANSWER_BYTES_MAX;

/// The size that flow control assumes for a large answer, until a connection has had real ones.
const ANSWER_BYTES: usize = LONG_REPLIES_BYTES_MAX / 4;

/// Flow control estimates the size of a connection's next large answer from its recent ones. The
/// estimate never falls below this size.
const ANSWER_BYTES_MIN: usize = 64 * 1024;

/// The counters that limit one connection's requests and unread answers. The queue of unread lines
/// has no other bound.
#[derive(Debug)]
pub(crate) struct ClientFlowControl {
    pub(crate) share: Arc<PerUserLimits>,
    /// The agent that relays the connection; `None` for a local client.
    pub(crate) agent: Option<Arc<ConnectedAgent>>,
    /// The memory that the connection's unanswered requests take.
    pub(crate) request_bytes: ConnectionMemoryShare,
    /// The memory that the queue of unread lines takes.
    pub(crate) unread: ConnectionMemoryShare,
    /// Orders the connections by when their clients last read a reply: lower means longer ago. It
    /// is a sequence number, not a time.
    read_at: AtomicU64,
    /// The number of requests whose answer was not completely written to the client yet. At its
    /// limit, no more requests are read from the connection.
    pub(crate) outstanding: AtomicUsize,
    /// The number of outstanding requests without an id; at most one.
    pub(crate) requests_without_id: AtomicUsize,
    /// The numbers of unanswered requests whose answers may be large. Index 0 counts those that may
    /// wait for other nodes, and index 1 those that this node answers alone.
    long_replies: [AtomicUsize; 2],
    /// The estimated size of this connection's next large answer, used to limit how many are
    /// requested at once. A larger answer raises the estimate. Each answered request that could
    /// have had a large answer lowers it by an eighth.
    answer_bytes: AtomicUsize,
    /// The number of watch lines that were not written yet.
    pub(crate) watch_lines: AtomicUsize,
    /// The size of the keys and values in the watch lines that were not written yet.
    pub(crate) watch_bytes: AtomicUsize,
    /// Notified after each write to the client. The task that reads requests waits on this while
    /// the connection is at one of its limits.
    pub(crate) written: Notify,
    /// Cancelled when the client has disconnected, or the process ends.
    pub(crate) broken: CancellationToken,
    /// Whether the daemon has shut down the client's input, which may have cut off a line.
    pub(crate) is_input_closed: AtomicBool,
    /// Whether the client has sent a binary frame, which shows that it accepts frames as replies.
    pub(crate) reads_frames: AtomicBool,
    /// Counts the connection towards the limits for as long as any part of its socket is in use.
    _slot: ConnectionPermit,
}

impl ClientFlowControl {
    /// The counters for a new local client; `None` if its user may not have another connection.
    pub(crate) fn new(budget: &Arc<ClientMemoryBudget>, uid: u32) -> Option<Arc<Self>> {
        Some(Arc::new(Self::of(budget, budget.connection(uid.into())?)))
    }

    /// The counters for a client of an agent; `None` if the agent may not have another connection.
    pub(crate) fn of_agent(
        budget: &ClientMemoryBudget,
        agent: &Arc<ConnectedAgent>,
    ) -> Option<Arc<Self>> {
        let slot = budget.agent_connection(agent.account(), &agent.role)?;
        let flow = Self::of(budget, slot);
        let broken = agent.gone.child_token();
        Some(Arc::new(Self { agent: Some(Arc::clone(agent)), broken, ..flow }))
    }

    fn of(budget: &ClientMemoryBudget, slot: ConnectionPermit) -> Self {
        let share = Arc::clone(&slot.share);
        let (request_bytes, unread) = budget.parts(&share);
        Self {
            share,
            agent: None,
            request_bytes,
            unread,
            read_at: AtomicU64::default(),
            outstanding: AtomicUsize::default(),
            requests_without_id: AtomicUsize::default(),
            long_replies: Default::default(),
            answer_bytes: AtomicUsize::new(ANSWER_BYTES),
            watch_lines: AtomicUsize::default(),
            watch_bytes: AtomicUsize::default(),
            written: Notify::default(),
            broken: CancellationToken::default(),
            is_input_closed: AtomicBool::default(),
            reads_frames: AtomicBool::default(),
            _slot: slot,
        }
    }

    /// Counts a request that may have a long answer.
    pub(crate) fn expect_long_reply(&self, is_local: bool) {
        self.long_replies[usize::from(is_local)].fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a request counted by [`Self::expect_long_reply`] was answered.
    pub(crate) fn on_long_reply(&self, is_local: bool) {
        self.long_replies[usize::from(is_local)].fetch_sub(1, Ordering::Relaxed);
        let bytes = self.answer_bytes.load(Ordering::Relaxed);
        self.answer_bytes.store((bytes - bytes / 8).max(ANSWER_BYTES_MIN), Ordering::Relaxed);
    }

    /// Whether to admit another request that may have a large answer. The client's unread answers,
    /// plus the estimated size of those still to come, must be below their limit.
    pub(crate) fn allows_long_reply(&self, is_local: bool) -> bool {
        let long_replies = self.long_replies[usize::from(is_local)].load(Ordering::Relaxed);
        let coming = long_replies * self.answer_bytes.load(Ordering::Relaxed);
        self.unread.bytes() + coming < LONG_REPLIES_BYTES_MAX
    }

    /// Whether any lines are queued because the client has not read the earlier ones.
    pub(crate) fn is_behind(&self) -> bool {
        self.unread.bytes() > 0
    }

    /// Marks the client as having just read its replies. When memory is short, a user's clients
    /// that have not read for longest are disconnected first. This is also called when the client's
    /// empty queue gets a line, since it had nothing to read until then.
    pub(crate) fn note_read(&self) {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        self.read_at.store(COUNT.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Returns a sequence number for the client's last read of a reply. When unread replies take
    /// too much memory, a user's connections with the lowest numbers are closed first.
    pub(crate) fn read_at(&self) -> u64 {
        self.read_at.load(Ordering::Relaxed)
    }

    /// Records that `lines` were written to the client: subtracts them from the flow control
    /// counters, and wakes the task that reads requests, which may be waiting at a limit.
    pub(crate) fn count(&self, lines: &EncodedReplyLines) {
        self.outstanding.fetch_sub(lines.requests, Ordering::Relaxed);
        self.requests_without_id.fetch_sub(lines.requests_without_id, Ordering::Relaxed);
        self.watch_lines.fetch_sub(lines.watch_lines, Ordering::Relaxed);
        self.watch_bytes.fetch_sub(lines.watch_bytes, Ordering::Relaxed);
        if lines.bytes.len() > ANSWER_BYTES_MIN {
            let bytes = lines.bytes.len() / lines.requests.max(1);
            self.answer_bytes.fetch_max(bytes, Ordering::Relaxed);
        }
        self.written.notify_one();
    }
}
