//! One TCP connection to a peer, after the handshake.
//!
//! The driver itself writes what fits into the socket: a separate task would wake up only after the
//! driver's next sync. The rest waits in a queue, whose writer waits for the socket. Bytes are
//! encrypted before that choice, so records leave in the order in which they were sealed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use common::cluster::hello::Hello;
use common::identity::{NodeId, NodeName};
use common::node::Message;
use common::peer::frame::{self, FrameError, Kind};
use common::sizes::FRAME_BYTES_MAX;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fault::{Faults, Heading};
use crate::peers::handshake::Channel;
use crate::peers::{PIECE_BYTES_MAX, PeerInput, Shared, Stamped};
use crate::tls::Tls;

/// Below this many bytes, a congested link has room again.
const QUEUED_BYTES_LOW: usize = 1024 * 1024;

/// The size of the longest read.
const READ_BYTES: usize = 64 * 1024;

/// While a frame arrives, the driver is told so this often: well within any useful election timeout.
const RECEIVING_INTERVAL: Duration = Duration::from_millis(50);

/// The driver's end of a connection. If it is dropped, the connection ends.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) name: NodeName,
    /// Unique among all links of the process.
    pub(crate) serial: u64,
    /// Frames that are not sealed yet.
    pub(super) piece: Vec<u8>,
    tls: Tls,
    stream: Arc<OwnedWriteHalf>,
    queue: mpsc::UnboundedSender<Piece>,
    /// The bytes in the queue, and those that its writer is sending.
    queued_bytes: Arc<AtomicUsize>,
    guard: Option<DropGuard>,
}

#[derive(Debug)]
struct Piece {
    bytes: Bytes,
    /// Must not be sent before this time; set by a fault.
    due: Option<Instant>,
}

impl Link {
    /// Sends the piece if it has more than so many bytes.
    pub(super) fn flush(&mut self, bytes_max: usize, faults: &Faults) {
        if self.piece.len() > bytes_max {
            let fate = faults.fate(&self.name, Heading::Out);
            (0..fate.copies).for_each(|_| self.send(&self.piece, fate.delay));
            self.piece.clear();
            self.piece.shrink_to(PIECE_BYTES_MAX);
        }
    }

    /// Writes as much as the socket accepts, unless earlier messages are waiting.
    fn send(&self, plain: &[u8], delay: Duration) {
        let mut bytes = Bytes::from(self.tls.seal(plain));
        if delay.is_zero() && self.queued_bytes() == 0 {
            // If the socket is broken or not ready, the queue's writer will notice.
            let sent = self.stream.try_write(&bytes).unwrap_or(0);
            bytes.advance(sent);
            if bytes.is_empty() {
                return;
            }
        }
        self.queued_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        let due = (!delay.is_zero()).then(|| Instant::now() + delay);
        // If the writer has ended, the driver will be told soon.
        let _ = self.queue.send(Piece { bytes, due });
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Lets the writer end the connection after it has sent everything, instead of when this is
    /// dropped.
    pub(crate) fn finish(&mut self) {
        if let Some(guard) = self.guard.take() {
            guard.disarm();
        }
    }
}

/// Starts the two tasks of a connection, and reports it to the driver.
pub(super) async fn start(
    Channel { stream, tls, rest, .. }: Channel,
    hello: Hello,
    shared: &Shared,
) {
    static SERIALS: AtomicU64 = AtomicU64::new(1);
    let serial = SERIALS.fetch_add(1, Ordering::Relaxed);
    let (from, name) = (hello.node, hello.name.clone());
    let cancelled = CancellationToken::new();
    let (queue, pieces) = mpsc::unbounded_channel();
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    let (read_half, write_half) = stream.into_split();
    let write_half = Arc::new(write_half);
    let link = Link {
        name: name.clone(),
        serial,
        piece: Vec::new(),
        tls: tls.clone(),
        stream: Arc::clone(&write_half),
        queue,
        queued_bytes: Arc::clone(&queued_bytes),
        guard: Some(cancelled.clone().drop_guard()),
    };
    let up = PeerInput::Up { hello: Box::new(hello), link };
    if shared.inputs.send(up).await.is_err() {
        return; // The process ends.
    }
    let writer = Writer { stream: write_half, queued_bytes, drained: Arc::clone(&shared.drained) };
    let stop = cancelled.clone();
    shared.writers.spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = writer.run(pieces) => stop.cancel(),
        }
    });
    let faults = shared.faults.clone();
    let long_frames = Arc::clone(&shared.long_frames);
    let reader = Reader { stream: read_half, tls, from, serial, name, faults, long_frames };
    let inputs = shared.inputs.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = cancelled.cancelled() => {}
            () = reader.run(rest, &inputs) => cancelled.cancel(),
        }
        let _ = inputs.send(PeerInput::Down { from, serial }).await;
    });
}

struct Writer {
    /// Shut down when both the link and this writer have ended.
    stream: Arc<OwnedWriteHalf>,
    queued_bytes: Arc<AtomicUsize>,
    drained: Arc<Notify>,
}

impl Writer {
    /// Runs until the link is dropped and everything is sent, or the connection breaks.
    async fn run(self, mut pieces: mpsc::UnboundedReceiver<Piece>) {
        while let Some(piece) = pieces.recv().await {
            if let Some(due) = piece.due {
                tokio::time::sleep_until(due).await;
            }
            let length = piece.bytes.len();
            let sent = self.write_all(piece.bytes).await;
            let before = self.queued_bytes.fetch_sub(length, Ordering::Relaxed);
            if before > QUEUED_BYTES_LOW && before - length <= QUEUED_BYTES_LOW {
                self.drained.notify_one();
            }
            if sent.is_err() {
                return; // The reader sees it too, and tells.
            }
        }
    }

    async fn write_all(&self, mut bytes: Bytes) -> io::Result<()> {
        while !bytes.is_empty() {
            self.stream.writable().await?;
            match self.stream.try_write(&bytes) {
                Ok(sent) => bytes.advance(sent),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

struct Reader {
    stream: OwnedReadHalf,
    tls: Tls,
    from: NodeId,
    serial: u64,
    name: NodeName,
    faults: Faults,
    long_frames: Arc<Semaphore>,
}

impl Reader {
    /// Runs until the connection or the driver ends.
    async fn run(mut self, mut buffer: BytesMut, inputs: &mpsc::Sender<PeerInput>) {
        let mut sealed = Vec::with_capacity(READ_BYTES);
        // When the driver last heard of this link, if only a part of a frame has arrived since.
        let mut told = None;
        loop {
            let before = buffer.len();
            let mut stamped = match take_messages(&mut buffer) {
                Ok(stamped) => stamped,
                Err(error) => {
                    tracing::warn!(peer = %self.name, %error, "peer sent garbage; disconnecting");
                    return;
                }
            };
            if !stamped.messages.is_empty() {
                stamped.messages = self.suffer(stamped.messages).await;
                let (from, serial, bytes) = (self.from, self.serial, before - buffer.len());
                if bytes > PIECE_BYTES_MAX {
                    let places = Arc::clone(&self.long_frames);
                    stamped.place = places.acquire_owned().await.ok();
                }
                let input = PeerInput::Messages { from, serial, messages: stamped, bytes };
                if inputs.send(input).await.is_err() {
                    return;
                }
                told = None;
            } else if !sealed.is_empty() {
                self.tell_receiving(told.get_or_insert_with(Instant::now), inputs);
            }
            sealed.clear();
            let read = self.stream.read_buf(&mut sealed).await;
            match self.tls.open(&sealed, &mut buffer).and(read) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(peer = %self.name, %error, "connection broke");
                    return;
                }
            }
        }
    }

    fn tell_receiving(&self, told: &mut Instant, inputs: &mpsc::Sender<PeerInput>) {
        if told.elapsed() >= RECEIVING_INTERVAL && !self.faults.is_cut_off(&self.name) {
            *told = Instant::now();
            // If the driver is that busy, the next report will do.
            let _ = inputs.try_send(PeerInput::Receiving { from: self.from, serial: self.serial });
        }
    }

    /// Applies the faults for messages from this peer.
    async fn suffer(&self, messages: Vec<Message>) -> Vec<Message> {
        if !self.faults.are_active() {
            return messages;
        }
        let mut left = Vec::new();
        let mut delay = Duration::ZERO;
        for message in messages {
            let fate = self.faults.fate(&self.name, Heading::In);
            delay = delay.max(fate.delay);
            left.extend((0..fate.copies).map(|_| message.clone()));
        }
        tokio::time::sleep(delay).await;
        left
    }
}

/// Takes all complete messages out of the buffer.
fn take_messages(buffer: &mut BytesMut) -> Result<Stamped, FrameError> {
    let mut stamped = Stamped::default();
    let mut taken = 0;
    while let Some(frame) = frame::decode(&buffer[taken..], FRAME_BYTES_MAX)? {
        match frame.kind {
            Kind::Message => stamped.messages.push(frame.message()?),
            Kind::Clock => {
                let (clock, backup) = frame.stamp()?;
                (stamped.clock, stamped.backup) = (stamped.clock.max(clock), backup);
            }
            Kind::Hello
            | Kind::Refused
            | Kind::Received
            | Kind::Decision
            | Kind::Application
            | Kind::Report => {
                return Err(FrameError::Kind(frame.kind as u8));
            }
        }
        taken += frame.length;
    }
    buffer.advance(taken);
    Ok(stamped)
}
