//! Writes replies and watch lines to a client. Once for each commit, the driver itself writes as
//! much as the socket accepts. The rest goes into a queue, which a task writes as the client reads.
//! That task exists only while the queue is not empty.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Header, Reply, ReplyLine};
use distdb_protocol::ops::watching::{Events, WatchLine};
use distdb_protocol::ops::{Id, frame};
use tokio_util::task::TaskTracker;

use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::line_separators::append_escaped;
use crate::control::transport::ClientTransport;

/// Replies to a client are batched up to about this size for one write to its socket.
const WRITE_BYTES: usize = 64 * 1024;

/// Limits how much output the event loop buffers for slow clients in one pass. Bytes that a
/// client's socket can't take at once go into a queue. After queueing about this many, the loop
/// leaves the remaining replies for its next pass.
pub(super) const QUEUE_BYTES: usize = 1024 * 1024;

/// A reply or watch message for a client, before it is encoded. The enum is kept small, because one
/// commit may produce tens of thousands of these.
#[derive(Debug)]
pub(crate) enum OutgoingReplyLine {
    Reply(Box<(Option<Id>, Header, Result<Reply, Failure>)>),
    /// Events for a watch, with the same fields as [`WatchLine::Events`]. `bytes` is the message's
    /// estimated size. Flow control counts it in [`ClientFlowControl::watch_bytes`] until the
    /// message is written.
    Events {
        id: Option<Id>,
        events: Events,
        revision: u64,
        more: bool,
        mode: Option<Mode>,
        bytes: usize,
    },
    /// Any other message of a watch, such as its progress, and its estimated size. Flow control
    /// counts that size in [`ClientFlowControl::watch_bytes`] until the message is written.
    Watch(Box<WatchLine>, usize),
}

impl OutgoingReplyLine {
    pub(super) fn reply(id: Option<Id>, header: Header, outcome: Result<Reply, Failure>) -> Self {
        Self::Reply(Box::new((id, header, outcome)))
    }

    pub(super) fn watch(line: WatchLine, bytes: usize) -> Self {
        match line {
            WatchLine::Events { id, events, revision, more, mode, omitted: None } => {
                Self::Events { id, events, revision, more, mode, bytes }
            }
            WatchLine::Events { .. } | WatchLine::Progress { .. } | WatchLine::End { .. } => {
                Self::Watch(Box::new(line), bytes)
            }
        }
    }

    /// Estimates the memory of this line if it belongs to a watch; the result is at least 1.
    /// Returns `None` for the reply to a request.
    fn watch_bytes(&self) -> Option<usize> {
        match self {
            Self::Reply(_) => None,
            Self::Events { bytes, .. } | Self::Watch(_, bytes) => Some(bytes + 1),
        }
    }
}

/// A batch of replies or watch messages in a client's queue. It waits there until the client has
/// read the earlier ones.
#[derive(Debug)]
enum QueuedReplyLines {
    Lines(EncodedReplyLines),
    /// Watch messages that are not encoded yet, and their estimated size. Encoding is put off until
    /// they are written, because unencoded events share their memory with other watches.
    Watch(VecDeque<OutgoingReplyLine>, usize),
}

/// Reply and watch lines that are encoded for the client's socket. The counts say how much to
/// subtract from the connection's [`ClientFlowControl`] once the lines are written.
#[derive(Debug, Default)]
pub(crate) struct EncodedReplyLines {
    pub(super) bytes: Vec<u8>,
    pub(super) requests: usize,
    pub(super) requests_without_id: usize,
    pub(super) watch_lines: usize,
    pub(super) watch_bytes: usize,
    /// How many bytes this batch has added to [`ClientFlowControl::unread`], the memory of the
    /// client's queued replies. They are subtracted again once the batch is written.
    unread: usize,
    /// How much of `bytes` was written to the socket.
    sent: usize,
    /// Whether lines with large values are encoded as binary frames.
    has_frames: bool,
}

impl EncodedReplyLines {
    fn new(flow: &ClientFlowControl) -> Self {
        Self { has_frames: flow.reads_frames.load(Ordering::Relaxed), ..Self::default() }
    }

    fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    /// Returns the lines that the socket did not accept, so that they can be queued. A buffer with
    /// much spare capacity is copied instead of moved, so that the queue wastes no memory.
    fn take_unsent(&mut self) -> Self {
        if self.bytes.len() < self.bytes.capacity() / 8 * 7 {
            return Self { bytes: self.unsent().to_vec(), sent: 0, ..*self };
        }
        std::mem::take(self)
    }

    #[inline]
    fn encode(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let write = |bytes: &mut Vec<u8>| append_escaped(bytes, write);
        if self.has_frames { frame::append(&mut self.bytes, write) } else { write(&mut self.bytes) }
    }

    fn is_full(&self) -> bool {
        self.bytes.len() >= WRITE_BYTES
    }

    fn append(&mut self, line: OutgoingReplyLine) {
        match line {
            OutgoingReplyLine::Reply(reply) => {
                let (id, header, outcome) = *reply;
                if !matches!(outcome, Ok(Reply::Watch(_))) {
                    self.requests += 1;
                    self.requests_without_id += usize::from(id.is_none());
                }
                self.encode(|bytes| ReplyLine::new(id, header, outcome).append_to(bytes));
            }
            OutgoingReplyLine::Events { id, events, revision, more, mode, bytes } => {
                let line = WatchLine::Events { id, events, revision, more, mode, omitted: None };
                self.append_watch(&line, bytes);
            }
            OutgoingReplyLine::Watch(line, bytes) => self.append_watch(&line, bytes),
        }
        self.bytes.push(b'\n');
    }

    fn append_watch(&mut self, line: &WatchLine, bytes: usize) {
        if let WatchLine::End { id, .. } = line {
            self.requests += 1;
            self.requests_without_id += usize::from(id.is_none());
        }
        self.watch_lines += 1;
        self.watch_bytes += bytes;
        self.encode(|bytes| line.append_to(bytes));
    }

    /// Appends the batch `queued` to this write buffer. Returns the watch messages that did not
    /// fit, if any.
    ///
    /// A batch of watch messages may not fit because it is encoded only here. Request ids and JSON
    /// escapes can make it many times its estimated size.
    fn append_queued(&mut self, queued: QueuedReplyLines) -> Option<QueuedReplyLines> {
        let unread = self.unread + queued.bytes();
        let mut rest = None;
        match queued {
            QueuedReplyLines::Lines(lines) if self.bytes.is_empty() => *self = lines,
            QueuedReplyLines::Lines(lines) => {
                self.bytes.extend(lines.unsent());
                self.requests += lines.requests;
                self.requests_without_id += lines.requests_without_id;
                self.watch_lines += lines.watch_lines;
                self.watch_bytes += lines.watch_bytes;
            }
            QueuedReplyLines::Watch(mut lines, mut bytes) => {
                while !self.is_full()
                    && let Some(line) = lines.pop_front()
                {
                    bytes -= line.watch_bytes().unwrap_or(0);
                    self.append(line);
                }
                rest = (!lines.is_empty()).then_some(QueuedReplyLines::Watch(lines, bytes));
            }
        }
        self.unread = unread - rest.as_ref().map_or(0, QueuedReplyLines::bytes);
        rest
    }

    /// Removes all lines, and keeps up to [`QUEUE_BYTES`] of the buffer for reuse.
    fn clear(&mut self, flow: &ClientFlowControl) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        bytes.shrink_to(QUEUE_BYTES);
        *self = Self { bytes, ..Self::new(flow) };
    }
}

impl QueuedReplyLines {
    /// The approximate memory that this queued batch of replies takes; never 0.
    fn bytes(&self) -> usize {
        match self {
            Self::Lines(lines) => lines.bytes.capacity(),
            Self::Watch(_, bytes) => *bytes,
        }
    }
}

/// The driver's handle for sending lines to a client.
#[derive(Debug, Clone)]
pub(crate) struct ReplySender {
    stream: ClientTransport,
    flow: Arc<ClientFlowControl>,
    writer: Arc<ReplyWriter>,
}

impl ReplySender {
    /// Creates the sender. The tasks that write its queue are started in `tasks`.
    pub(super) fn new(
        stream: ClientTransport,
        flow: Arc<ClientFlowControl>,
        tasks: TaskTracker,
    ) -> Self {
        let queue = Mutex::default();
        let writer = ReplyWriter { stream: stream.clone(), flow: Arc::clone(&flow), tasks, queue };
        Self { stream, flow, writer: Arc::new(writer) }
    }

    /// Encodes a line, and queues it.
    pub(super) fn push(&self, line: OutgoingReplyLine) {
        let mut lines = EncodedReplyLines::new(&self.flow);
        lines.append(line);
        self.queue(QueuedReplyLines::Lines(lines));
    }

    /// Queues the error reply for a request that was refused before it reached the event loop. The
    /// request counts as outstanding until the reply is written.
    pub(super) fn refuse(&self, id: Option<Id>, header: Header, failure: Failure) {
        self.flow.outstanding.fetch_add(1, Ordering::Relaxed);
        self.flow.requests_without_id.fetch_add(usize::from(id.is_none()), Ordering::Relaxed);
        self.push(OutgoingReplyLine::reply(id, header, Err(failure)));
    }

    /// Moves the first message from `lines` to the client's reply queue. If it is a watch message,
    /// the watch messages right after it go along, in one batch of up to about [`WRITE_BYTES`].
    fn push_first(&self, lines: &mut VecDeque<OutgoingReplyLine>) {
        let mut count = 0;
        let mut bytes = 0;
        while bytes < WRITE_BYTES
            && let Some(more) = lines.get(count).and_then(OutgoingReplyLine::watch_bytes)
        {
            count += 1;
            bytes += more;
        }
        if count > 0 {
            self.queue(QueuedReplyLines::Watch(lines.drain(..count).collect(), bytes));
        } else if let Some(reply) = lines.pop_front() {
            self.push(reply);
        }
    }

    fn queue(&self, queued: QueuedReplyLines) {
        if !self.flow.is_behind() {
            self.flow.note_read();
        }
        self.flow.unread.add(queued.bytes());
        self.writer.add(queued);
    }

    /// Sends the messages in `lines` to the client, in three stages. It writes as many as the
    /// socket accepts at once. It queues about [`QUEUE_BYTES`] more for the writer task. It leaves
    /// the rest in `lines`, where they are not encoded yet and take little memory.
    pub(super) fn send(
        &self,
        lines: &mut VecDeque<OutgoingReplyLine>,
        buffer: &mut EncodedReplyLines,
    ) {
        let bytes_max = self.flow.unread.bytes() + QUEUE_BYTES;
        while !self.flow.is_behind() && !lines.is_empty() {
            buffer.clear(&self.flow);
            while !buffer.is_full()
                && let Some(line) = lines.pop_front()
            {
                buffer.append(line);
            }
            // Treat a write error as zero bytes written. The bytes are then queued, and the writer
            // task retries, or detects that the socket is broken.
            buffer.sent = self.stream.try_write(&buffer.bytes).unwrap_or(0);
            if buffer.unsent().is_empty() {
                self.flow.count(buffer);
            } else {
                self.queue(QueuedReplyLines::Lines(buffer.take_unsent()));
            }
        }
        while self.flow.unread.bytes() < bytes_max && !lines.is_empty() {
            self.push_first(lines);
        }
    }

    /// Makes the client's further writes fail. The requests that it has already sent can still be
    /// read.
    pub(super) fn close_input(&self) {
        self.flow.is_input_closed.store(true, Ordering::Relaxed);
        // If this fails, the client is gone.
        let _ = self.stream.close_input();
    }

    /// Closes the connection at once, and discards the lines that were not written.
    pub(super) fn end(&self) -> io::Result<()> {
        self.stream.close()
    }
}

/// Writes a connection's queued lines as the client reads. When it is dropped, the client reads the
/// end of the stream.
#[derive(Debug)]
struct ReplyWriter {
    stream: ClientTransport,
    flow: Arc<ClientFlowControl>,
    tasks: TaskTracker,
    /// `Some` from the start of a writing task until it has written everything. It stays `Some` if
    /// the client has disconnected.
    queue: Mutex<Option<VecDeque<QueuedReplyLines>>>,
}

impl ReplyWriter {
    fn add(self: &Arc<Self>, lines: QueuedReplyLines) {
        let was_idle = self.queue().is_none();
        self.queue().get_or_insert_default().push_back(lines);
        if was_idle {
            self.tasks.spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        while let Some(buffer) = self.take_lines() {
            if self.write(buffer.unsent()).await.is_err() {
                self.flow.broken.cancel();
                let _ = self.stream.close(); // If this fails, it is closed already.
                return;
            }
            self.flow.unread.give_back(buffer.unread);
            self.flow.count(&buffer);
        }
    }

    /// Takes the lines for one write from the queue. Returns `None` if the writing task must end.
    fn take_lines(&self) -> Option<EncodedReplyLines> {
        let mut queue = self.queue();
        queue.take_if(|lines| lines.is_empty());
        let lines = queue.as_mut()?;
        let mut buffer = EncodedReplyLines::new(&self.flow);
        while !buffer.is_full()
            && let Some(next) = lines.pop_front()
        {
            if let Some(rest) = buffer.append_queued(next) {
                lines.push_front(rest);
            }
        }
        Some(buffer)
    }

    async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            tokio::task::coop::consume_budget().await;
            match self.stream.try_write(bytes) {
                Ok(sent) => {
                    bytes = &bytes[sent..];
                    self.flow.note_read();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.stream.writable().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn queue(&self) -> MutexGuard<'_, Option<VecDeque<QueuedReplyLines>>> {
        self.queue.lock().expect("no holder panics")
    }
}

impl Drop for ReplyWriter {
    fn drop(&mut self) {
        // A socket is closed with its last reference.
        if let ClientTransport::Stream(stream) = &self.stream {
            stream.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::reply::Cancelled;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::UnixStream;

    use super::*;
    use crate::control::limits::memory_budget::ClientMemoryBudget;

    const LINE_BYTES: usize = 300;

    fn reply(id: u64) -> OutgoingReplyLine {
        let header = Header::of("node1".parse().expect("a name"));
        let reply = Reply::Cancel(Cancelled { cancelled: true });
        OutgoingReplyLine::reply(Some(Id::Unsigned(id)), header, Ok(reply))
    }

    /// Runs of watch lines that fill several blocks, with replies between them.
    fn line(id: u64) -> OutgoingReplyLine {
        let name = Some(Id::Unsigned(id));
        let events = Events::new(Vec::new());
        let line = match id % 500 {
            0..100 => return reply(id),
            100..110 => WatchLine::Progress { id: name, progress: id, omitted: None },
            _ => WatchLine::Events {
                id: name,
                events,
                revision: id,
                more: false,
                mode: None,
                omitted: None,
            },
        };
        OutgoingReplyLine::watch(line, LINE_BYTES)
    }

    #[test]
    fn lines_with_long_ids_are_encoded_one_block_at_a_time() {
        let id = serde_json::from_value(serde_json::json!("\u{1}".repeat(1_024))).ok();
        let line = WatchLine::Progress { id, progress: 1, omitted: None };
        let lines = (0..100).map(|_| OutgoingReplyLine::watch(line.clone(), 0)).collect();
        let mut rest = Some(QueuedReplyLines::Watch(lines, 100));
        let mut written = 0;
        let mut unread = 0;
        while let Some(queued) = rest {
            let mut buffer = EncodedReplyLines::default();
            rest = buffer.append_queued(queued);
            assert!((6_000..WRITE_BYTES + 7_000).contains(&buffer.bytes.len()));
            written += buffer.watch_lines;
            unread += buffer.unread;
        }
        assert_eq!((written, unread), (100, 100));
    }

    /// P4, P12: a client that reads late gets every line once, in order, whether the driver or the
    /// queue's writer has written it. Until it reads, its requests count as unanswered.
    #[tokio::test]
    async fn p12_what_the_socket_does_not_take_follows_in_order() {
        const LINES: usize = 20_000;
        const REPLIES: usize = LINES / 5;
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let transport = ClientTransport::of_socket(ours);
        let flow =
            ClientFlowControl::new(&Arc::new(ClientMemoryBudget::new(1)), 0).expect("a permit");
        flow.outstanding.store(REPLIES, Ordering::Relaxed);
        flow.watch_lines.store(LINES - REPLIES, Ordering::Relaxed);
        flow.watch_bytes.store((LINES - REPLIES) * LINE_BYTES, Ordering::Relaxed);
        let writers = TaskTracker::new();
        let reply_sender = ReplySender::new(transport, Arc::clone(&flow), writers.clone());
        let mut buffer = EncodedReplyLines::default();
        for first in (0..LINES as u64).step_by(400) {
            reply_sender.send(&mut (first..first + 400).map(line).collect(), &mut buffer);
            tokio::task::yield_now().await;
        }
        assert!(flow.outstanding.load(Ordering::Relaxed) > REPLIES / 2, "nobody reads");
        drop(reply_sender);
        let mut lines = BufReader::new(theirs).lines();
        for expected in 0..LINES {
            let line = lines.next_line().await.expect("sound").expect("not the end yet");
            assert!(line.starts_with(&format!("{{\"id\":{expected},")), "{line}");
        }
        assert_eq!(lines.next_line().await.expect("sound"), None);
        writers.close();
        writers.wait().await;
        let counters = [&flow.outstanding, &flow.watch_lines, &flow.watch_bytes];
        assert_eq!(counters.map(|counter| counter.load(Ordering::Relaxed)), [0; 3]);
        assert_eq!(flow.unread.bytes(), 0);
    }
}
