//! One TCP connection to a peer, after the handshake.

pub(crate) mod backlog;
mod busy_time;
mod frame_decoder;
pub(crate) mod receive_progress;
pub(crate) mod round_trip;
mod sender;

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use common::cluster::hello::Hello;
use common::node::Message;
use common::peer::frame;
use distdb_protocol::identity::{NodeId, NodeName};
use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fault::{FaultInjector, FrameDirection, FrameFaultOutcome};
use crate::peers::handshake::TlsChannel;
use crate::peers::link::backlog::{MessageLane, QueuedFrame, SHORT_FRAME_BYTES_MAX};
use crate::peers::link::busy_time::LinkBusyTime;
use crate::peers::link::frame_decoder::PeerFrameDecoder;
use crate::peers::link::receive_progress::FrameReceiveProgress;
use crate::peers::link::round_trip::{PeerLinkTimings, RoundTripMeter};
use crate::peers::link::sender::LinkSender;
use crate::peers::twin_detection::DuplicateNodeDetector;
use crate::peers::{PeerInput, SharedPeerState};
use crate::tls::TlsSession;

/// Frames for a peer are collected for one socket write. The frame that exceeds this size is sent
/// with them at once, and is not copied. The size is small, because an urgent message can't overtake
/// a write that has filled the socket.
const COLLECTED_BYTES_MAX: usize = 16 * 1024;

/// A batch of received messages above this size counts as large. Only a few large batches may be
/// queued for the driver, and the reading task yields after passing one on.
const LONG_BYTES: usize = 256 * 1024;

/// The most bytes that one read takes from the socket.
const READ_BYTES: usize = 64 * 1024;

/// The driver's end of a connection to a peer. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct PeerLink {
    pub(crate) name: NodeName,
    /// Identifies this link among all links that the process has had.
    pub(crate) serial: u64,
    /// The IP address of this node's end of the connection.
    pub(super) local_ip: Option<IpAddr>,
    /// Short frames that are collected so that the next `flush` sends them in one socket write.
    /// Used only while the link's send queue is empty.
    unflushed: Vec<u8>,
    outgoing: Arc<LinkSender>,
    pub(super) pulses: RoundTripMeter,
    pub(super) twin_detector: DuplicateNodeDetector,
    receiving: Arc<LinkBusyTime>,
    guard: Option<DropGuard>,
}

/// An encoded message that is being sent to one or more links.
pub(super) struct EncodedPeerMessage<'a> {
    pub(super) message: &'a Message,
    pub(super) frame: &'a [u8],
    /// The encoded frame that carries this node's Lamport clock. It is sent ahead of the message.
    pub(super) stamp: &'a [u8],
    /// Whether this node is the Raft leader, and is streaming entries to the recipient, rather than
    /// still probing for the point where their logs match.
    pub(super) is_streamed: bool,
    /// A copy of the encoded message for links that can't send it at once. The first such link
    /// creates the copy, and the others share it.
    pub(super) queued_frame: Option<QueuedFrame>,
}

impl PeerLink {
    /// Sends a message to the peer, or buffers it until the next `flush`. `faults` is `Some` only
    /// while a fault is injected on some link.
    pub(super) fn send(
        &mut self,
        encoded: &mut EncodedPeerMessage<'_>,
        faults: Option<&FaultInjector>,
    ) {
        let EncodedPeerMessage { message, frame, stamp, is_streamed, queued_frame } = encoded;
        // A large frame must go through the send queue, because only the queue splits frames into
        // fragments. So first flush the frames that were buffered before it.
        let is_long = frame.len() > SHORT_FRAME_BYTES_MAX;
        if is_long {
            self.flush();
        }
        if self.unflushed.is_empty() {
            if is_long || faults.is_some() || !self.outgoing.is_idle() {
                let delivery = faults.map_or(FrameFaultOutcome::NORMAL, |faults| {
                    faults.delivery(&self.name, FrameDirection::Out)
                });
                let queued_frame = queued_frame
                    .get_or_insert_with(|| QueuedFrame::new(message, frame, *is_streamed));
                for _ in 0..delivery.copies {
                    self.outgoing.queue(queued_frame.clone(), stamp, delivery.delay);
                }
                return;
            }
            self.unflushed.extend_from_slice(stamp);
        }
        if self.unflushed.len() + frame.len() > COLLECTED_BYTES_MAX {
            self.outgoing.send(&[IoSlice::new(&self.unflushed), IoSlice::new(frame)]);
            self.unflushed.clear();
        } else {
            self.unflushed.extend_from_slice(frame);
        }
    }

    /// Sends a heartbeat, and adds a pulse (a timestamp for measuring round trips) if it is time
    /// for one. `sync` is the duration of this node's disk syncs, which the pulse reports.
    pub(super) fn send_heartbeat(
        &mut self,
        beat: &mut EncodedPeerMessage<'_>,
        sync: Duration,
        faults: Option<&FaultInjector>,
    ) {
        let Some(pulse) = self.pulses.next(Instant::now(), sync) else {
            return self.send(beat, faults);
        };
        let mut frames = Vec::new();
        frame::encode_pulse(&pulse, &mut frames);
        frames.extend_from_slice(beat.frame);
        self.send(&mut EncodedPeerMessage { frame: &frames, queued_frame: None, ..*beat }, faults);
    }

    pub(super) fn flush(&mut self) {
        if !self.unflushed.is_empty() {
            self.outgoing.send(&[IoSlice::new(&self.unflushed)]);
            self.unflushed.clear();
        }
    }

    /// The bytes that are queued for sending to this peer in `lane` (a class of messages with its
    /// own queue).
    pub(super) fn bytes_in(&self, lane: MessageLane) -> usize {
        self.outgoing.bytes_in(lane)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outgoing.is_idle()
    }

    pub(super) fn timing(&self) -> PeerLinkTimings {
        let sending = self.outgoing.busy.time();
        let receiving = self.receiving.time();
        PeerLinkTimings { sending, receiving, ..self.pulses.timing() }
    }

    /// Makes the connection stay open until all queued messages are sent, even if this link is
    /// dropped.
    pub(crate) fn finish(&mut self) {
        self.outgoing.finish();
        if let Some(guard) = self.guard.take() {
            guard.disarm();
        }
    }
}

/// Reports a new link to the driver, and starts the tasks that read and write its connection.
pub(crate) async fn start(
    TlsChannel { stream, tls, rest, .. }: TlsChannel,
    hello: Hello,
    shared: &SharedPeerState,
) {
    static SERIALS: AtomicU64 = AtomicU64::new(1);
    let serial = SERIALS.fetch_add(1, Ordering::Relaxed);
    let from = hello.node;
    let name = hello.name.clone();
    let cancelled = CancellationToken::new();
    let local_ip = stream.local_addr().ok().map(|local| local.ip().to_canonical());
    let (read_half, write_half) = stream.into_split();
    let faults = shared.faults.clone();
    let outgoing = Arc::new(LinkSender::new(write_half, tls.clone(), &hello, faults.clone()));
    let busy = Arc::default();
    let link = PeerLink {
        name: name.clone(),
        serial,
        local_ip,
        unflushed: Vec::new(),
        outgoing: Arc::clone(&outgoing),
        pulses: RoundTripMeter::new(Instant::now()),
        twin_detector: DuplicateNodeDetector::new(hello.process, hello.address.clone()),
        receiving: Arc::clone(&busy),
        guard: Some(cancelled.clone().drop_guard()),
    };
    let up = PeerInput::Up { hello: Box::new(hello), link: Box::new(link) };
    if shared.inputs.send(up).await.is_err() {
        return; // The process ends.
    }
    let writer = outgoing.run(Arc::clone(&shared.drained));
    let stop = cancelled.clone();
    shared.writers.spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = writer => stop.cancel(),
        }
    });
    let long_frames = Arc::clone(&shared.long_frames);
    let reader =
        LinkReader { stream: read_half, tls, from, serial, name, faults, long_frames, busy };
    let inputs = shared.inputs.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = cancelled.cancelled() => {}
            () = reader.run(rest, &inputs) => cancelled.cancel(),
        }
        let _ = inputs.send(PeerInput::Down { from, serial }).await;
    });
}

struct LinkReader {
    stream: OwnedReadHalf,
    tls: TlsSession,
    from: NodeId,
    serial: u64,
    name: NodeName,
    faults: FaultInjector,
    long_frames: Arc<Semaphore>,
    /// Tracks for how long the peer has been sending without a break: every read from the socket
    /// has ended in the middle of a message.
    busy: Arc<LinkBusyTime>,
}

impl LinkReader {
    /// Passes the peer's messages to the driver, until the connection or the driver ends.
    async fn run(mut self, mut buffer: BytesMut, inputs: &mpsc::Sender<PeerInput>) {
        let mut sealed = Vec::with_capacity(READ_BYTES);
        let mut incoming = PeerFrameDecoder::default();
        let mut arrival = FrameReceiveProgress::default();
        let mut is_within_record = false;
        let mut bytes_since_yield = 0;
        loop {
            let taken = match incoming.take(&mut buffer) {
                Ok(taken) => taken,
                Err(error) => {
                    tracing::warn!(peer = %self.name, %error, "invalid message; disconnecting");
                    return;
                }
            };
            // `has_delivered` stays false while a large message is still arriving in fragments,
            // even if short messages between those fragments were decoded.
            let has_delivered = taken.is_some() && !incoming.is_reassembling();
            if let Some((mut stamped, bytes)) = taken {
                stamped.messages = self.apply_faults(stamped.messages).await;
                let from = self.from;
                let serial = self.serial;
                if bytes > LONG_BYTES {
                    let permits = Arc::clone(&self.long_frames);
                    stamped.permit = permits.acquire_owned().await.ok();
                }
                let input = PeerInput::Messages { from, serial, messages: stamped, bytes };
                if inputs.send(input).await.is_err() {
                    return;
                }
                bytes_since_yield += bytes;
                if bytes_since_yield > LONG_BYTES {
                    // A node that is catching up receives megabytes at once. Yield, so that this
                    // node's clients need not wait until all of that is decoded and applied.
                    bytes_since_yield = 0;
                    tokio::task::yield_now().await;
                }
            }
            let is_incomplete =
                is_within_record || !buffer.is_empty() || incoming.is_reassembling();
            self.busy.set(is_incomplete);
            arrival.on_wait(Instant::now(), is_incomplete, has_delivered);
            sealed.clear();
            let read = self.read(&mut sealed, &mut arrival, inputs).await;
            match read.and_then(|()| self.tls.open_part(&sealed, &mut buffer)) {
                Ok(_) if sealed.is_empty() => return,
                Ok(is_whole) => is_within_record = !is_whole,
                Err(error) => {
                    tracing::debug!(peer = %self.name, %error, "connection broke");
                    return;
                }
            }
        }
    }

    /// Reads once from the socket. While a frame is incomplete, periodically notifies the driver
    /// that the peer is still sending.
    async fn read(
        &mut self,
        sealed: &mut Vec<u8>,
        arrival: &mut FrameReceiveProgress,
        inputs: &mpsc::Sender<PeerInput>,
    ) -> io::Result<()> {
        let bytes = loop {
            let Some(due) = arrival.due() else { break self.stream.read_buf(sealed).await? };
            if Instant::now() < due
                && let Ok(read) = timeout_at(due, self.stream.read_buf(sealed)).await
            {
                break read?;
            }
            arrival.on_notified(Instant::now());
            if !self.faults.is_cut_off(&self.name) {
                // If the driver's channel is full, skip this notification: another follows soon.
                let _ =
                    inputs.try_send(PeerInput::Receiving { from: self.from, serial: self.serial });
            }
        };
        arrival.on_read(Instant::now(), bytes);
        Ok(())
    }

    /// Drops, duplicates or delays received messages, as the injected faults demand.
    async fn apply_faults(&self, messages: Vec<Message>) -> Vec<Message> {
        if !self.faults.are_active() {
            return messages;
        }
        let mut left = Vec::new();
        let mut delay = Duration::ZERO;
        for message in messages {
            let delivery = self.faults.delivery(&self.name, FrameDirection::In);
            delay = delay.max(delivery.delay);
            left.extend((0..delivery.copies).map(|_| message.clone()));
        }
        tokio::time::sleep(delay).await;
        left
    }
}
