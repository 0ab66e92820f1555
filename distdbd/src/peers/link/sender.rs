//! The sending half of a link.
//!
//! The driver itself writes what the socket accepts: a separate task would wake up later. The rest
//! waits in a [`LinkBacklog`], for a task that waits for the socket. TLS records must leave in the
//! order in which they were encrypted, so frames are encrypted only when the socket has taken all
//! before them. The socket itself holds little that is unsent: see `TlsChannel::open`.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf, Bytes};
use common::cluster::hello::Hello;
use common::identity::NodeName;
use common::peer::fragment;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::fault::{BandwidthLimit, FaultInjector};
use crate::peers::link::backlog::{LinkBacklog, MessageLane, QueuedFrame};
use crate::peers::link::busy_time::LinkBusyTime;
use crate::tls::TlsSession;

/// A link with more waiting bytes is given up. Each lane has a much lower limit of its own, except
/// for the deletion of a prefix in broadcast mode.
const BACKLOG_BYTES_MAX: usize = 256 * 1024 * 1024;

/// If the rate is limited, the next slice makes up for a timer that was up to this late.
const TIMER_LATENESS_MAX: Duration = Duration::from_millis(20);

/// Shared by the driver and the link's writer. The socket is shut down when both have dropped it.
#[derive(Debug)]
pub(super) struct LinkSender {
    stream: OwnedWriteHalf,
    tls: TlsSession,
    peer: NodeName,
    faults: FaultInjector,
    state: Mutex<LinkSenderState>,
    /// Wakes the writer.
    work: Notify,
    /// Whether messages wait for the socket.
    pub(super) busy: LinkBusyTime,
}

#[derive(Debug, Default)]
struct LinkSenderState {
    /// What the socket has not taken yet of the last frames that were sealed.
    sealed: Bytes,
    backlog: LinkBacklog,
    /// The frame with the latest clock, which precedes each turn of the backlog.
    stamp: Vec<u8>,
    /// Set while a fault limits the rate.
    not_before: Option<Instant>,
    /// Whether the writer ends when everything is sent.
    is_finished: bool,
}

/// What the writer waits for.
enum LinkWriterWaitReason {
    Socket,
    /// New work, or this time.
    Work(Option<Instant>),
    End,
}

impl LinkSender {
    pub(super) fn new(
        stream: OwnedWriteHalf,
        tls: TlsSession,
        peer: &Hello,
        faults: FaultInjector,
    ) -> Self {
        let backlog = LinkBacklog::new(peer.protocol_max >= fragment::SINCE_PROTOCOL);
        let state = Mutex::new(LinkSenderState { backlog, ..LinkSenderState::default() });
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

    /// Whether nothing waits.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.lock();
        state.sealed.is_empty() && state.backlog.bytes() == 0
    }

    pub(super) fn bytes_in(&self, lane: MessageLane) -> usize {
        self.lock().backlog.bytes_in(lane)
    }

    /// Sends frames on a link that is idle.
    pub(super) fn send(&self, frames: &[u8]) {
        let mut state = self.lock();
        assert!(state.sealed.is_empty(), "only the driver makes a link busy");
        state.sealed = self.tls.seal(frames).into();
        // If the socket is broken, the writer will notice.
        let _ = self.write(&mut state);
        if !state.sealed.is_empty() {
            self.work.notify_one();
        }
    }

    /// Sends a message when it is its turn, and the delay of a fault is over.
    pub(super) fn queue(&self, parcel: QueuedFrame, stamp: &[u8], delay: Duration) {
        let mut state = self.lock();
        stamp.clone_into(&mut state.stamp);
        if delay.is_zero() && state.backlog.due().is_none() {
            self.push(&mut state, parcel);
        } else {
            state.backlog.delay(Instant::now() + delay, parcel);
        }
        self.work.notify_one();
    }

    /// Messages change their order only while the socket is full.
    fn push(&self, state: &mut LinkSenderState, parcel: QueuedFrame) {
        let turns = state.backlog.turns_of(parcel.length());
        state.backlog.push(parcel);
        for _ in 0..turns {
            if state.sealed.is_empty() {
                let _ = self.write(state);
            }
        }
    }

    /// Lets the writer end when everything is sent.
    pub(super) fn finish(&self) {
        self.lock().is_finished = true;
        self.work.notify_one();
    }

    /// The writer. It notifies `drained` whenever the backlog has shrunk.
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
        while let Some(parcel) = state.backlog.take_due(now) {
            self.push(&mut state, parcel);
        }
        self.write(&mut state)?;
        if state.backlog.bytes() < before {
            drained.notify_one();
        }
        let is_busy = !state.sealed.is_empty() || state.backlog.has_turn();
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

    /// Writes once: the rest of what was sealed, or else the next turn.
    fn write(&self, state: &mut LinkSenderState) -> io::Result<()> {
        if state.sealed.is_empty() && state.backlog.has_turn() {
            let mut frames = state.stamp.clone();
            state.backlog.take_turn(&mut frames);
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
