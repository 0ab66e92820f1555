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

/// If a client has this much to read, now or soon, no more long answers are made for it.
const LONG_REPLIES_BYTES_MAX: usize = ANSWER_BYTES_MAX;

/// The assumed length of a long answer before any is known.
const ANSWER_BYTES: usize = LONG_REPLIES_BYTES_MAX / 4;

/// The assumed length of a long answer after only short ones.
const ANSWER_BYTES_MIN: usize = 64 * 1024;

/// The queue of unread lines has no limit of its own: these counters limit it.
#[derive(Debug)]
pub(crate) struct ClientFlowControl {
    pub(crate) share: Arc<PerUserLimits>,
    /// The agent that relays the connection.
    pub(crate) agent: Option<Arc<ConnectedAgent>>,
    /// The size of unanswered requests.
    pub(crate) request_bytes: ConnectionMemoryShare,
    /// The size of the queue.
    pub(crate) unread: ConnectionMemoryShare,
    /// When the client last read something, by the count of [`ClientFlowControl::note_read`].
    read_at: AtomicU64,
    /// Requests whose last line was not written yet. The reader limits their number.
    pub(crate) outstanding: AtomicUsize,
    /// The outstanding requests without an id: at most one.
    pub(crate) nameless: AtomicUsize,
    /// Unanswered requests whose answers may be long: those that may have to wait for other nodes,
    /// and those that this node answers at once.
    long_replies: [AtomicUsize; 2],
    /// At least the length of the longest recent answers to these.
    answer_bytes: AtomicUsize,
    /// Lines of watches that were not written yet.
    pub(crate) watch_lines: AtomicUsize,
    /// The size of their keys and values.
    pub(crate) watch_bytes: AtomicUsize,
    /// Notified after each write.
    pub(crate) written: Notify,
    /// Cancelled when the client has disconnected, or the process ends.
    pub(crate) broken: CancellationToken,
    /// Whether the daemon has ended the client's input, maybe within a line.
    pub(crate) is_input_closed: AtomicBool,
    /// Whether the client has sent a frame, and so accepts them.
    pub(crate) reads_frames: AtomicBool,
    /// The connection's slot. It is held as long as any end of the socket.
    _slot: ConnectionPermit,
}

impl ClientFlowControl {
    /// `None` if the user may not have another connection.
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
            nameless: AtomicUsize::default(),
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

    /// Counts the answer to such a request.
    pub(crate) fn on_long_reply(&self, is_local: bool) {
        self.long_replies[usize::from(is_local)].fetch_sub(1, Ordering::Relaxed);
        let bytes = self.answer_bytes.load(Ordering::Relaxed);
        self.answer_bytes.store((bytes - bytes / 8).max(ANSWER_BYTES_MIN), Ordering::Relaxed);
    }

    /// Whether the client has little enough to read for another long answer.
    pub(crate) fn allows_long_reply(&self, is_local: bool) -> bool {
        let long_replies = self.long_replies[usize::from(is_local)].load(Ordering::Relaxed);
        let coming = long_replies * self.answer_bytes.load(Ordering::Relaxed);
        self.unread.bytes() + coming < LONG_REPLIES_BYTES_MAX
    }

    /// Whether anything waits for the client to read.
    pub(crate) fn is_behind(&self) -> bool {
        self.unread.bytes() > 0
    }

    /// The client has just read something, or has just got something to read.
    pub(crate) fn note_read(&self) {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        self.read_at.store(COUNT.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Orders connections by the time when they last read something.
    pub(crate) fn read_at(&self) -> u64 {
        self.read_at.load(Ordering::Relaxed)
    }

    /// Counts lines that were written.
    pub(crate) fn count(&self, lines: &EncodedReplyLines) {
        self.outstanding.fetch_sub(lines.requests, Ordering::Relaxed);
        self.nameless.fetch_sub(lines.nameless, Ordering::Relaxed);
        self.watch_lines.fetch_sub(lines.watch_lines, Ordering::Relaxed);
        self.watch_bytes.fetch_sub(lines.watch_bytes, Ordering::Relaxed);
        if lines.bytes.len() > ANSWER_BYTES_MIN {
            let bytes = lines.bytes.len() / lines.requests.max(1);
            self.answer_bytes.fetch_max(bytes, Ordering::Relaxed);
        }
        self.written.notify_one();
    }
}
