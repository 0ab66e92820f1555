//! Lines on their way to a client. The driver itself writes what fits into the socket, once for
//! each commit. The rest waits in a queue, whose writer waits for the client.

use std::collections::VecDeque;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use common::ops::Id;
use common::ops::failure::Failure;
use common::ops::reply::{Header, Reply, ReplyLine};
use common::ops::watching::WatchLine;
use nix::sys::socket::{Shutdown, shutdown};
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;

use crate::control::flow::Flow;

/// Lines are written in blocks of this size, even if there are more.
const WRITE_BYTES: usize = 64 * 1024;

/// The approximate size of the queue for a client that reads slowly.
pub(super) const QUEUE_BYTES: usize = 1024 * 1024;

/// A line on its way to a client.
#[derive(Debug)]
pub(crate) enum Outgoing {
    /// A reply.
    Reply(Option<Id>, Header, Result<Reply, Failure>),
    /// A line of a watch, with its share of [`Flow::watch_bytes`].
    Watch(WatchLine, usize),
}

/// Lines that wait until the client has read the earlier ones.
#[derive(Debug)]
enum Queued {
    Lines(Lines),
    /// Kept as it is, because other watches may share it; with its share of the counter. Boxed,
    /// because every connection has a queue, but few have such lines.
    Watch(Box<(WatchLine, usize)>),
}

/// Encoded lines, with the requests that they answer and their share of the watches' counters.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    pub(super) bytes: Vec<u8>,
    pub(super) requests: usize,
    pub(super) nameless: usize,
    pub(super) watch_lines: usize,
    pub(super) watch_bytes: usize,
    /// Their share of [`Flow::unread`].
    unread: usize,
}

impl Lines {
    fn is_full(&self) -> bool {
        self.bytes.len() >= WRITE_BYTES
    }

    fn append(&mut self, line: Outgoing) {
        match line {
            Outgoing::Reply(id, header, outcome) => {
                if !matches!(outcome, Ok(Reply::Watch(_))) {
                    self.requests += 1;
                    self.nameless += usize::from(id.is_none());
                }
                ReplyLine::new(id, header, outcome).append_to(&mut self.bytes);
            }
            Outgoing::Watch(line, bytes) => {
                if let WatchLine::End { id, .. } = &line {
                    self.requests += 1;
                    self.nameless += usize::from(id.is_none());
                }
                self.watch_lines += 1;
                self.watch_bytes += bytes;
                line.append_to(&mut self.bytes);
            }
        }
        self.bytes.push(b'\n');
    }

    fn append_queued(&mut self, queued: Queued) {
        let unread = self.unread + queued.bytes();
        match queued {
            Queued::Lines(lines) if self.bytes.is_empty() => *self = lines,
            Queued::Lines(lines) => {
                self.bytes.extend(&lines.bytes);
                self.requests += lines.requests;
                self.nameless += lines.nameless;
                self.watch_lines += lines.watch_lines;
                self.watch_bytes += lines.watch_bytes;
            }
            Queued::Watch(watch) => self.append(Outgoing::Watch(watch.0, watch.1)),
        }
        self.unread = unread;
    }

    /// Removes all lines, and keeps the memory unless they were long.
    fn clear(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        bytes.shrink_to(QUEUE_BYTES);
        *self = Self { bytes, ..Self::default() };
    }
}

impl Queued {
    /// The approximate memory that it takes; never 0.
    fn bytes(&self) -> usize {
        match self {
            Self::Lines(lines) => lines.bytes.capacity(),
            Self::Watch(watch) => watch.1 + 1,
        }
    }
}

/// The driver's side of the way to a client.
#[derive(Debug, Clone)]
pub(crate) struct Outlet {
    stream: Arc<OwnedWriteHalf>,
    queue: mpsc::UnboundedSender<Queued>,
    flow: Arc<Flow>,
}

impl Outlet {
    /// Also returns the writer of its queue, which the caller must run.
    pub(super) fn new(stream: OwnedWriteHalf, flow: Arc<Flow>) -> (Self, Writer) {
        let stream = Arc::new(stream);
        let (queue, lines) = mpsc::unbounded_channel();
        let writer = Writer { stream: Arc::clone(&stream), flow: Arc::clone(&flow), lines };
        (Self { stream, queue, flow }, writer)
    }

    /// Queues a line.
    pub(super) fn push(&self, line: Outgoing) {
        self.queue(match line {
            Outgoing::Watch(line, bytes) => Queued::Watch(Box::new((line, bytes))),
            Outgoing::Reply(..) => {
                let mut lines = Lines::default();
                lines.append(line);
                Queued::Lines(lines)
            }
        });
    }

    fn queue(&self, queued: Queued) {
        if !self.flow.is_behind() {
            self.flow.note_read();
        }
        self.flow.unread.add(queued.bytes());
        // If the writer has ended, the reader knows, and tells the driver.
        let _ = self.queue.send(queued);
    }

    /// Writes as many lines as the socket accepts, and queues more. The rest stays with the caller:
    /// it may have any length, and takes little memory before it is encoded.
    pub(super) fn send(&self, lines: &mut VecDeque<Outgoing>, buffer: &mut Lines) {
        let bytes_max = self.flow.unread.bytes() + QUEUE_BYTES;
        while !self.flow.is_behind() && !lines.is_empty() {
            buffer.clear();
            while !buffer.is_full()
                && let Some(line) = lines.pop_front()
            {
                buffer.append(line);
            }
            // If the socket is broken or not ready, the queue's writer will notice.
            let sent = self.stream.try_write(&buffer.bytes).unwrap_or(0);
            if sent == buffer.bytes.len() {
                self.flow.count(buffer);
            } else {
                self.queue(Queued::Lines(Lines {
                    bytes: buffer.bytes[sent..].to_vec(),
                    ..*buffer
                }));
            }
        }
        while self.flow.unread.bytes() < bytes_max
            && let Some(line) = lines.pop_front()
        {
            self.push(line);
        }
    }

    /// Closes the connection, whatever was not sent yet.
    pub(super) fn end(&self) -> std::io::Result<()> {
        Ok(shutdown((*self.stream).as_ref().as_raw_fd(), Shutdown::Both)?)
    }
}

/// Writes what is queued.
pub(super) struct Writer {
    stream: Arc<OwnedWriteHalf>,
    flow: Arc<Flow>,
    lines: mpsc::UnboundedReceiver<Queued>,
}

impl Writer {
    /// Writes until the driver and the reader have dropped their ends, or the client disconnects.
    pub(super) async fn run(mut self) {
        while let Some(line) = self.lines.recv().await {
            let mut buffer = Lines::default();
            buffer.append_queued(line);
            while !buffer.is_full() {
                let Ok(line) = self.lines.try_recv() else { break };
                buffer.append_queued(line);
            }
            if self.write(&buffer.bytes).await.is_err() {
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
    use std::sync::atomic::Ordering;

    use common::ops::reply::Cancelled;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::UnixStream;

    use super::*;
    use crate::control::budget::Budget;

    fn reply(id: u64) -> Outgoing {
        let header = Header::of("node1".parse().expect("a name"));
        let reply = Reply::Cancel(Cancelled { cancelled: true });
        Outgoing::Reply(Some(Id::Unsigned(id)), header, Ok(reply))
    }

    /// P4, P12: a client that reads late gets every line once, in order, whether the driver or the
    /// queue's writer has written it. Until it reads, its requests count as unanswered.
    #[tokio::test]
    async fn p12_what_the_socket_does_not_take_follows_in_order() {
        const LINES: usize = 20_000;
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let (_read_half, write_half) = ours.into_split();
        let flow = Flow::new(&Arc::new(Budget::new(1)), 0).expect("a place");
        flow.outstanding.store(LINES, Ordering::Relaxed);
        let (outlet, writer) = Outlet::new(write_half, Arc::clone(&flow));
        let writing = tokio::spawn(writer.run());
        let mut buffer = Lines::default();
        for first in (0..LINES as u64).step_by(10) {
            outlet.send(&mut (first..first + 10).map(reply).collect(), &mut buffer);
            tokio::task::yield_now().await;
        }
        assert!(flow.outstanding.load(Ordering::Relaxed) > LINES / 2, "nobody reads");
        drop(outlet);
        let mut lines = BufReader::new(theirs).lines();
        for expected in 0..LINES {
            let line = lines.next_line().await.expect("sound").expect("not the end yet");
            assert!(line.starts_with(&format!("{{\"id\":{expected},")), "{line}");
        }
        assert_eq!(lines.next_line().await.expect("sound"), None);
        writing.await.expect("no panic");
        assert_eq!(flow.outstanding.load(Ordering::Relaxed), 0);
    }
}
