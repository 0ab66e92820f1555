//! The sending half of a link.
//!
//! The driver itself writes as much as the socket accepts, because waking a task would add latency.
//! The rest waits in a [`LinkBacklog`], which a writer task sends as the socket becomes writable.
//! TLS records must leave in the order of their encryption, so frames are encrypted only when the
//! socket has taken all earlier ones. The socket itself buffers little: see `TlsChannel::open`.

use std::io::{self, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf, Bytes};
use common::cluster::hello::Hello;
use distdb_protocol::identity::NodeName;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::fault::{BandwidthLimit, FaultInjector};
use crate::peers::link::backlog::{LinkBacklog, MessageLane, QueuedFrame};
use crate::peers::link::busy_time::LinkBusyTime;
use crate::tls::TlsSession;

/// The connection to a peer is closed if its send queue exceeds this many bytes.
///
/// Backpressure normally keeps the queue far smaller, by delaying new client requests. But one
/// request can queue this much by itself: deleting a prefix in broadcast mode sends a deletion for
/// every key.
const BACKLOG_BYTES_MAX: usize = 256 * 1024 * 1024;

/// When fault injection limits the bandwidth, a timer paces the writes. If the timer fires late by
/// less than this, the next write is scheduled earlier to make up for it.
const TIMER_LATENESS_MAX: Duration = Duration::from_millis(20);

/// The sending half of a link, which the driver and the link's writer task share. The socket is
/// shut down when both have dropped it.
#[derive(Debug)]
pub(super) struct LinkSender {
    stream: OwnedWriteHalf,
    tls: TlsSession,
    peer: NodeName,
    faults: FaultInjector,
    state: Mutex<LinkSenderState>,
    /// Wakes the writer task when there is something to send.
    work: Notify,
    /// Tracks for how long messages have been waiting for the socket.
    pub(super) busy: LinkBusyTime,
}

#[derive(Debug, Default)]
struct LinkSenderState {
    /// Encrypted bytes that the socket has not accepted yet.
    sealed: Bytes,
    backlog: LinkBacklog,
    /// The encoded frame with this node's latest Lamport clock. It is sent ahead of each batch of
    /// frames that is taken from `backlog`.
    stamp: Vec<u8>,
    /// The earliest time of the next write, while an injected fault limits the bandwidth.
    not_before: Option<Instant>,
    /// Whether the writer task exits once everything is sent.
    is_finished: bool,
}

/// What the link's writer task waits for next.
enum LinkWriterWaitReason {
    Socket,
    /// The link's writer task sleeps until a new message is queued. With `Some(time)`, it also
    /// wakes at that time.
    Work(Option<Instant>),
    End,
}

/// Writes to a socket as much as it accepts at once, and keeps the rest.
struct SpillingWriter<'a> {
    stream: &'a OwnedWriteHalf,
    spilled: Vec<u8>,
}

impl Write for SpillingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        // Ignore an error: if the socket is broken, the writer task will notice.
        if self.spilled.is_empty()
            && let Ok(sent @ 1..) = self.stream.try_write_vectored(parts)
        {
            return Ok(sent);
        }
        self.spilled.write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LinkSender {
    pub(super) fn new(
        stream: OwnedWriteHalf,
        tls: TlsSession,
        peer: &Hello,
        faults: FaultInjector,
    ) -> Self {
        let state = Mutex::new(LinkSenderState::default());
        Self {
            stream,
            tls,
            peer: peer.name.clone(),
            faults,
            state,
            work: Notify::default(),
            busy: LinkBusyTime::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, LinkSenderState> {
        self.state.lock().expect("no holder panics")
    }

    pub(super) fn is_idle(&self) -> bool {
        let state = self.lock();
        state.sealed.is_empty() && state.backlog.bytes() == 0
    }

    pub(super) fn bytes_in(&self, lane: MessageLane) -> usize {
        self.lock().backlog.bytes_in(lane)
    }

    /// Encrypts and sends `frames`, bypassing the backlog. The link must be idle.
    pub(super) fn send(&self, frames: &[IoSlice<'_>]) {
        let mut state = self.lock();
        assert!(state.sealed.is_empty(), "only the driver makes a link busy");
        let mut writer = SpillingWriter { stream: &self.stream, spilled: Vec::new() };
        self.tls.seal_into(frames, &mut writer);
        state.sealed = writer.spilled.into();
        if !state.sealed.is_empty() {
            self.work.notify_one();
        }
    }

    /// Queues a message for sending. `stamp` is the frame with this node's Lamport clock. `delay`
    /// is zero unless fault injection delays the message.
    pub(super) fn queue(&self, queued_frame: QueuedFrame, stamp: &[u8], delay: Duration) {
        let mut state = self.lock();
        stamp.clone_into(&mut state.stamp);
        if delay.is_zero() && state.backlog.due().is_none() {
            self.push(&mut state, queued_frame);
        } else {
            state.backlog.delay(Instant::now() + delay, queued_frame);
        }
        self.work.notify_one();
    }

    /// Adds a message to the send queue, and at once writes as much as the socket accepts. Messages
    /// therefore wait in the queue only while the socket is full. Only then can an urgent message
    /// overtake others.
    fn push(&self, state: &mut LinkSenderState, queued_frame: QueuedFrame) {
        let time_slices = state.backlog.time_slices_of(queued_frame.length());
        state.backlog.push(queued_frame);
        for _ in 0..time_slices {
            if state.sealed.is_empty() {
                let _ = self.write(state);
            }
        }
    }

    /// Makes the writer task exit once everything is sent.
    pub(super) fn finish(&self) {
        self.lock().is_finished = true;
        self.work.notify_one();
    }

    /// Runs the link's writer task, which sends the queued messages. Notifies `drained` whenever
    /// the queue has shrunk.
    pub(super) async fn run(self: Arc<Self>, drained: Arc<Notify>) -> io::Result<()> {
        loop {
            match self.advance(&drained)? {
                LinkWriterWaitReason::Socket => self.stream.writable().await?,
                LinkWriterWaitReason::Work(None) => self.work.notified().await,
                LinkWriterWaitReason::Work(Some(due)) => {
                    let _ = tokio::time::timeout_at(due, self.work.notified()).await;
                }
                LinkWriterWaitReason::End => return Ok(()),
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn advance(&self, drained: &Notify) -> io::Result<LinkWriterWaitReason> {
        let mut state = self.lock();
        let now = Instant::now();
        let before = state.backlog.bytes();
        if before > BACKLOG_BYTES_MAX {
            tracing::warn!(peer = %self.peer, "the link is too slow for its messages; disconnecting");
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        while let Some(queued_frame) = state.backlog.take_due(now) {
            self.push(&mut state, queued_frame);
        }
        self.write(&mut state)?;
        if state.backlog.bytes() < before {
            drained.notify_one();
        }
        let is_busy = !state.sealed.is_empty() || state.backlog.has_ready_frames();
        self.busy.set(is_busy);
        Ok(if is_busy {
            state
                .not_before
                .map_or(LinkWriterWaitReason::Socket, |time| LinkWriterWaitReason::Work(Some(time)))
        } else if state.is_finished && state.backlog.due().is_none() {
            LinkWriterWaitReason::End
        } else {
            LinkWriterWaitReason::Work(state.backlog.due())
        })
    }

    /// Makes one write to the socket. It sends the encrypted bytes that are left from the last
    /// write, if any. Otherwise it encrypts and sends the next batch of queued frames.
    fn write(&self, state: &mut LinkSenderState) -> io::Result<()> {
        if state.sealed.is_empty() && state.backlog.has_ready_frames() {
            let mut frames = state.stamp.clone();
            state.backlog.take_time_slice(&mut frames);
            state.sealed = self.tls.seal(&frames).into();
        }
        let was_due = state.not_before.take_if(|time| *time <= Instant::now());
        if state.sealed.is_empty() || state.not_before.is_some() {
            return Ok(());
        }
        let rate = self.faults.rate(&self.peer);
        let length = rate.map_or(usize::MAX, BandwidthLimit::slice_bytes).min(state.sealed.len());
        match self.stream.try_write(&state.sealed[..length]) {
            Ok(sent) if sent == state.sealed.len() && rate.is_none() => state.sealed = Bytes::new(),
            Ok(sent) => {
                state.sealed.advance(sent);
                let was_due = was_due.filter(|time| time.elapsed() < TIMER_LATENESS_MAX);
                state.not_before =
                    rate.map(|rate| was_due.unwrap_or_else(Instant::now) + rate.time_for(sent));
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn bytes_follow_the_spilled_ones_even_if_the_socket_has_space_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let ours = TcpStream::connect(address).await.expect("it listens");
        let (mut theirs, _) = listener.accept().await.expect("a connection");
        let (_reading, stream) = ours.into_split();
        stream.writable().await.expect("it is open");
        let mut writer = SpillingWriter { stream: &stream, spilled: Vec::new() };
        let mut written = Vec::new();
        while writer.spilled.is_empty() {
            let piece = [(written.len() % 251).to_le_bytes()[0]; 10_007];
            writer.write_all(&piece).expect("it takes everything");
            written.extend(piece);
        }
        let mut received = vec![0; written.len() - writer.spilled.len()];
        theirs.read_exact(&mut received).await.expect("they were sent");
        stream.writable().await.expect("it is open");
        writer.write_all(b"last").expect("it takes everything");
        assert!([received, writer.spilled].concat() == [written, b"last".to_vec()].concat());
    }
}
