//! Counters that a connection's reader, its writer and the driver share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use distdb_protocol::sizes::ANSWER_BYTES_MAX;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::control::agent_clients::ConnectedAgent;
use crate::control::limits::memory_budget::{
    ClientMemoryBudget, ConnectionMemoryShare, ConnectionPermit,
};
use crate::control::limits::user_share::PerUserLimits;
use crate::control::reply_writer::EncodedReplyLines;

/// Limits the memory for one client's replies: those that it has not read yet, plus an estimate for
/// those still to come. At this limit, the daemon delays the client's requests that may have large
/// replies.
const LONG_REPLIES_BYTES_MAX: usize = ANSWER_BYTES_MAX;

/// The initial estimate for the size of a large reply on a new connection. Flow control adjusts it
/// as real replies are sent.
const ANSWER_BYTES: usize = LONG_REPLIES_BYTES_MAX / 4;

/// Flow control estimates the size of a connection's next large answer from its recent ones. The
/// estimate never falls below this size.
const ANSWER_BYTES_MIN: usize = 64 * 1024;

/// The flow control counters of one client connection. They limit its open requests, and the
/// replies that its client has not read yet. The reply queue itself is unbounded, and relies on
/// these limits.
#[derive(Debug)]
pub(crate) struct ClientFlowControl {
    pub(crate) share: Arc<PerUserLimits>,
    /// The agent that relays the connection; `None` for a local client.
    pub(crate) agent: Option<Arc<ConnectedAgent>>,
    /// The memory that the connection's unanswered requests take.
    pub(crate) request_bytes: ConnectionMemoryShare,
    /// The memory taken by queued replies that the client has not read yet.
    pub(crate) unread: ConnectionMemoryShare,
    /// Orders the connections by when their clients last read a reply: lower means longer ago. It
    /// is a sequence number, not a time.
    read_at: AtomicU64,
    /// The number of requests whose answer was not completely written to the client yet. At its
    /// limit, no more requests are read from the connection.
    pub(crate) outstanding: AtomicUsize,
    /// The number of unanswered requests that have no id. It is 0 or 1, because such a request must
    /// be answered before the next one is handled.
    pub(crate) requests_without_id: AtomicUsize,
    /// Counts this connection's unanswered requests that may have large replies. Index 0 counts
    /// those that may need other nodes, and index 1 those that this node answers alone.
    long_replies: [AtomicUsize; 2],
    /// The estimated size of this connection's next large reply. It determines how many requests
    /// with large replies are admitted at once. The estimate jumps up to any larger reply, and
    /// decays by an eighth each time that such a request is answered.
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
    /// Whether the daemon has shut down the receiving side of this connection. An incomplete last
    /// line is then discarded, because the shutdown may have cut it off.
    pub(crate) is_input_closed: AtomicBool,
    /// Whether the client has sent a binary frame, which shows that it accepts frames as replies.
    pub(crate) reads_frames: AtomicBool,
    /// Counts this connection towards the connection limits, for as long as any task still uses its
    /// socket.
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

    /// Records, for flow control, that a request with a possibly large reply was admitted.
    /// `is_local` says that this node answers it without contacting other nodes.
    pub(crate) fn expect_long_reply(&self, is_local: bool) {
        self.long_replies[usize::from(is_local)].fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a request counted by [`Self::expect_long_reply`] was answered. It also lowers
    /// the estimated size of the next large reply by an eighth.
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

    /// Records that the client has just read some of its replies. When memory is short, a user's
    /// clients that have gone longest without reading are disconnected first.
    ///
    /// Also call this when a reply enters an empty queue, so that a client is not penalised for
    /// having had nothing to read.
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
