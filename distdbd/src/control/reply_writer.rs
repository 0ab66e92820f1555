//! Lines on their way to a client. The driver itself writes what fits into the socket, once for
//! each commit. The rest waits in a queue, whose writer waits for the client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use common::modes::Mode;
use common::ops::failure::Failure;
use common::ops::reply::{Header, Reply, ReplyLine};
use common::ops::watching::{Events, WatchLine};
use common::ops::{Id, frame};
use tokio::sync::mpsc;

use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::transport::ClientWriteHalf;

/// Lines are written in blocks of this size, even if there are more.
const WRITE_BYTES: usize = 64 * 1024;

/// The approximate size of the queue for a client that reads slowly.
pub(super) const QUEUE_BYTES: usize = 1024 * 1024;

/// A line on its way to a client. It is small, because a commit may have tens of thousands.
#[derive(Debug)]
pub(crate) enum OutgoingReplyLine {
    /// A reply.
    Reply(Box<(Option<Id>, Header, Result<Reply, Failure>)>),
    /// The fields of [`WatchLine::Events`], with its share of [`ClientFlowControl::watch_bytes`].
    Events {
        id: Option<Id>,
        events: Events,
        revision: u64,
        more: bool,
        mode: Option<Mode>,
        bytes: usize,
    },
    /// Another line of a watch, with its share.
    Watch(Box<WatchLine>, usize),
}

impl OutgoingReplyLine {
    pub(super) fn reply(id: Option<Id>, header: Header, outcome: Result<Reply, Failure>) -> Self {
        Self::Reply(Box::new((id, header, outcome)))
    }

    pub(super) fn watch(line: WatchLine, bytes: usize) -> Self {
        match line {
            WatchLine::Events { id, events, revision, more, mode } => {
                Self::Events { id, events, revision, more, mode, bytes }
            }
            WatchLine::Progress { .. } | WatchLine::End { .. } => {
                Self::Watch(Box::new(line), bytes)
            }
        }
    }

    /// The approximate memory of a watch's line; never 0. `None` for a reply.
    fn watch_bytes(&self) -> Option<usize> {
        match self {
            Self::Reply(_) => None,
            Self::Events { bytes, .. } | Self::Watch(_, bytes) => Some(bytes + 1),
        }
    }
}

/// Lines that wait until the client has read the earlier ones.
#[derive(Debug)]
enum QueuedReplyLines {
    Lines(EncodedReplyLines),
    /// Lines of watches, with their size. They are not encoded yet, because other watches may share
    /// their events.
    Watch(VecDeque<OutgoingReplyLine>, usize),
}

/// Encoded lines, with the requests that they answer and their share of the watches' counters.
#[derive(Debug, Default)]
pub(crate) struct EncodedReplyLines {
    pub(super) bytes: Vec<u8>,
    pub(super) requests: usize,
    pub(super) nameless: usize,
    pub(super) watch_lines: usize,
    pub(super) watch_bytes: usize,
    /// The lines' share of [`ClientFlowControl::unread`].
    unread: usize,
    /// How many of the bytes the socket has taken.
    sent: usize,
    /// Whether lines with long values become frames.
    has_frames: bool,
}

impl EncodedReplyLines {
    fn new(flow: &ClientFlowControl) -> Self {
        Self { has_frames: flow.reads_frames.load(Ordering::Relaxed), ..Self::default() }
    }

    fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    /// Takes the lines for the queue. They are copied only if they would waste much of the buffer.
    fn take_unsent(&mut self) -> Self {
        if self.bytes.len() < self.bytes.capacity() / 8 * 7 {
            return Self { bytes: self.unsent().to_vec(), sent: 0, ..*self };
        }
        std::mem::take(self)
    }

    #[inline]
    fn encode(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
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
                    self.nameless += usize::from(id.is_none());
                }
                self.encode(|bytes| ReplyLine::new(id, header, outcome).append_to(bytes));
            }
            OutgoingReplyLine::Events { id, events, revision, more, mode, bytes } => {
                self.append_watch(&WatchLine::Events { id, events, revision, more, mode }, bytes);
            }
            OutgoingReplyLine::Watch(line, bytes) => self.append_watch(&line, bytes),
        }
        self.bytes.push(b'\n');
    }

    fn append_watch(&mut self, line: &WatchLine, bytes: usize) {
        if let WatchLine::End { id, .. } = line {
            self.requests += 1;
            self.nameless += usize::from(id.is_none());
        }
        self.watch_lines += 1;
        self.watch_bytes += bytes;
        self.encode(|bytes| line.append_to(bytes));
    }

    /// Returns the lines of watches that do not fit: with ids and escapes, they may be many times
    /// as long as they count.
    fn append_queued(&mut self, queued: QueuedReplyLines) -> Option<QueuedReplyLines> {
        let unread = self.unread + queued.bytes();
        let mut rest = None;
        match queued {
            QueuedReplyLines::Lines(lines) if self.bytes.is_empty() => *self = lines,
            QueuedReplyLines::Lines(lines) => {
                self.bytes.extend(lines.unsent());
                self.requests += lines.requests;
                self.nameless += lines.nameless;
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

    /// Removes all lines, and keeps the memory unless they were long.
    fn clear(&mut self, flow: &ClientFlowControl) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        bytes.shrink_to(QUEUE_BYTES);
        *self = Self { bytes, ..Self::new(flow) };
    }
}

impl QueuedReplyLines {
    /// The approximate memory that it takes; never 0.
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
    stream: Arc<ClientWriteHalf>,
    queue: mpsc::UnboundedSender<QueuedReplyLines>,
    flow: Arc<ClientFlowControl>,
}

impl ReplySender {
    /// Also returns the writer of its queue, which the caller must run.
    pub(super) fn new(
        stream: ClientWriteHalf,
        flow: Arc<ClientFlowControl>,
    ) -> (Self, ReplyWriter) {
        let stream = Arc::new(stream);
        let (queue, lines) = mpsc::unbounded_channel();
        let writer = ReplyWriter { stream: Arc::clone(&stream), flow: Arc::clone(&flow), lines };
        (Self { stream, queue, flow }, writer)
    }

    /// Encodes a line, and queues it.
    pub(super) fn push(&self, line: OutgoingReplyLine) {
        let mut lines = EncodedReplyLines::new(&self.flow);
        lines.append(line);
        self.queue(QueuedReplyLines::Lines(lines));
    }

    /// Queues a failure for something that was not counted as a request.
    pub(super) fn refuse(&self, id: Option<Id>, header: Header, failure: Failure) {
        self.flow.outstanding.fetch_add(1, Ordering::Relaxed);
        self.flow.nameless.fetch_add(usize::from(id.is_none()), Ordering::Relaxed);
        self.push(OutgoingReplyLine::reply(id, header, Err(failure)));
    }

    /// Queues the first line, and if it is of a watch, as many further ones as fill a block.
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
        // If the writer has ended, the reader knows, and notifies the driver.
        let _ = self.queue.send(queued);
    }

    /// Writes as many lines as the socket accepts, and queues more. The rest stays with the caller:
    /// it may have any length, and takes little memory before it is encoded.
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
            // If the socket is broken or not ready, the queue's writer will notice.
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

    /// Makes the client's further writes fail. What it has sent can still be read.
    pub(super) fn close_input(&self) {
        self.flow.is_input_closed.store(true, Ordering::Relaxed);
        // If this fails, the client is gone.
        let _ = self.stream.close_input();
    }

    /// Closes the connection, whatever was not sent yet.
    pub(super) fn end(&self) -> std::io::Result<()> {
        self.stream.close()
    }
}

/// Writes what is queued.
pub(super) struct ReplyWriter {
    stream: Arc<ClientWriteHalf>,
    flow: Arc<ClientFlowControl>,
    lines: mpsc::UnboundedReceiver<QueuedReplyLines>,
}

impl ReplyWriter {
    /// Writes until the driver and the reader have dropped their ends, or the client disconnects.
    pub(super) async fn run(mut self) {
        let mut rest = None;
        while let Some(first) = if rest.is_some() { rest } else { self.lines.recv().await } {
            let mut buffer = EncodedReplyLines::new(&self.flow);
            rest = buffer.append_queued(first);
            while !buffer.is_full() {
                let Ok(next) = self.lines.try_recv() else { break };
                rest = buffer.append_queued(next);
            }
            if self.write(buffer.unsent()).await.is_err() {
                self.flow.broken.cancel();
                return;
            }
            self.flow.unread.give_back(buffer.unread);
            self.flow.count(&buffer);
        }
    }

    async fn write(&self, mut bytes: &[u8]) -> std::io::Result<()> {
        while !bytes.is_empty() {
            self.stream.writable().await?;
            match self.stream.try_write(bytes) {
                Ok(sent) => {
                    bytes = &bytes[sent..];
                    self.flow.note_read();
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use common::ops::reply::Cancelled;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::UnixStream;

    use super::*;
    use crate::control::limits::memory_budget::ClientMemoryBudget;
    use crate::control::transport::split_socket;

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
            100..110 => WatchLine::Progress { id: name, progress: id },
            _ => WatchLine::Events { id: name, events, revision: id, more: false, mode: None },
        };
        OutgoingReplyLine::watch(line, LINE_BYTES)
    }

    #[test]
    fn lines_with_long_ids_are_encoded_one_block_at_a_time() {
        let id = serde_json::from_value(serde_json::json!("\u{1}".repeat(1_024))).ok();
        let line = WatchLine::Progress { id, progress: 1 };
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
        let (_read_half, write_half) = split_socket(ours);
        let flow =
            ClientFlowControl::new(&Arc::new(ClientMemoryBudget::new(1)), 0).expect("a permit");
        flow.outstanding.store(REPLIES, Ordering::Relaxed);
        flow.watch_lines.store(LINES - REPLIES, Ordering::Relaxed);
        flow.watch_bytes.store((LINES - REPLIES) * LINE_BYTES, Ordering::Relaxed);
        let (outlet, writer) = ReplySender::new(write_half, Arc::clone(&flow));
        let writing = tokio::spawn(writer.run());
        let mut buffer = EncodedReplyLines::default();
        for first in (0..LINES as u64).step_by(400) {
            outlet.send(&mut (first..first + 400).map(line).collect(), &mut buffer);
            tokio::task::yield_now().await;
        }
        assert!(flow.outstanding.load(Ordering::Relaxed) > REPLIES / 2, "nobody reads");
        drop(outlet);
        let mut lines = BufReader::new(theirs).lines();
        for expected in 0..LINES {
            let line = lines.next_line().await.expect("sound").expect("not the end yet");
            assert!(line.starts_with(&format!("{{\"id\":{expected},")), "{line}");
        }
        assert_eq!(lines.next_line().await.expect("sound"), None);
        writing.await.expect("no panic");
        let counters = [&flow.outstanding, &flow.watch_lines, &flow.watch_bytes];
        assert_eq!(counters.map(|it| it.load(Ordering::Relaxed)), [0; 3]);
        assert_eq!(flow.unread.bytes(), 0);
    }
}
