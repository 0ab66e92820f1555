//! The link between an agent and its member. It carries the bytes of all the agent's clients, so a
//! new client costs no handshake. It never looks at these bytes, and never repeats any.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use common::cluster::members::Member;
use common::kv::agents::AgentSharedSecret;
use common::peer::frame;
use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::control::limits::memory_budget::ConnectionPermit;
use crate::control::served_stream::ServedStream;
use crate::control::tunnel_stream::{CHUNK_BYTES, TunnelStream, TunnelStreamMessage};
use crate::peers::handshake::TlsChannel;

/// How often a member reports its state to its agents.
pub(crate) const BEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Enough for a roster of the most members, with the longest addresses.
const FRAME_BYTES_MAX: usize = 128 * 1024;

/// The most pieces that wait for the link, and share a write.
const PIECES_MAX: usize = 16;

/// Streams wait for the link, but notices and refusals don't. With so many, nobody reads them.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;

/// The kernel ends a link whose bytes are not acknowledged for so long.
const UNACKNOWLEDGED_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum TunnelMessage {
    Stream(u64, TunnelStreamMessage),
    Notice(TunnelControl),
}

/// A message for the owner of a tunnel.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TunnelControl {
    /// From the agent: a client has connected.
    Open { stream: u64, uid: u32 },
    /// From the member: whether the agent need not look for a better one.
    Beat { is_fresh: bool },
    /// From a fresh member: all members, and the agent's current secret.
    Roster(Arc<[Member]>, AgentSharedSecret),
    /// From the agent: it has this secret.
    Received(AgentSharedSecret),
}

/// The end of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TunnelSide {
    Agent,
    Member,
}

/// One end of a link. Dropping it closes the connections of all its clients.
pub(crate) struct AgentTunnel {
    channel: TlsChannel,
    side: TunnelSide,
    received: Vec<u8>,
    unsent: BytesMut,
    streams: BTreeMap<u64, Arc<TunnelStream>>,
    /// Each returns the id of its stream.
    pumps: JoinSet<u64>,
    sender: mpsc::Sender<(u64, TunnelStreamMessage)>,
    pieces: mpsc::Receiver<(u64, TunnelStreamMessage)>,
    heard_at: Instant,
}

impl AgentTunnel {
    pub(super) fn new(channel: TlsChannel, side: TunnelSide) -> Self {
        // Without this option, the kernel only takes longer.
        let _ = SockRef::from(&channel.stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIME_MAX));
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        let received = Vec::with_capacity(CHUNK_BYTES);
        let heard_at = Instant::now();
        Self {
            channel,
            side,
            received,
            unsent: BytesMut::default(),
            streams: BTreeMap::new(),
            pumps: JoinSet::default(),
            sender,
            pieces,
            heard_at,
        }
    }

    /// When any bytes last arrived.
    pub(crate) fn heard_at(&self) -> Instant {
        self.heard_at
    }

    /// How many clients it carries.
    pub(super) fn clients(&self) -> usize {
        self.streams.len()
    }

    pub(crate) fn send_control(&mut self, control: TunnelControl) {
        self.send([TunnelMessage::Notice(control)]);
    }

    /// At the agent: joins a socket to the stream `id`. `first` was read from it already.
    pub(crate) fn attach(
        &mut self,
        id: u64,
        socket: UnixStream,
        first: BytesMut,
        permit: ConnectionPermit,
    ) {
        let stream = Arc::new(TunnelStream::new(id, self.sender.clone()));
        self.streams.insert(id, Arc::clone(&stream));
        self.pumps.spawn(async move {
            stream.pump(socket, first).await;
            drop(permit);
            id
        });
    }

    /// At the member: the stream that the agent has opened. It must be served or refused.
    pub(super) fn opened(&self, id: u64) -> Arc<ServedStream> {
        Arc::new(ServedStream::new(TunnelStream::new(id, self.sender.clone())))
    }

    pub(super) fn serve(&mut self, served: Arc<ServedStream>, permit: ConnectionPermit) {
        let id = served.stream.id;
        self.streams.insert(id, Arc::clone(&served.stream));
        // The end of the tunnel aborts the task.
        let closes = served.stream.closed.clone().drop_guard();
        self.pumps.spawn(async move {
            served.pump().await;
            drop((permit, closes));
            id
        });
    }

    /// Ends a new stream with this line.
    pub(super) fn refuse(&mut self, id: u64, line: Vec<u8>) {
        self.send(
            [TunnelStreamMessage::Data(line.into()), TunnelStreamMessage::Close]
                .map(|it| TunnelMessage::Stream(id, it)),
        );
    }

    /// Carries the streams until a notice arrives. Nothing is lost if it is cancelled.
    pub(crate) async fn next(&mut self) -> io::Result<TunnelControl> {
        let mut pieces = Vec::new();
        loop {
            if self.unsent.len() > UNSENT_BYTES_MAX {
                return Err(io::Error::other("it does not read"));
            }
            if let Some(control) = self.take_frames()? {
                return Ok(control);
            }
            if self.received.len() == CHUNK_BYTES {
                tokio::task::yield_now().await; // A flood leaves time for others.
            }
            self.received.clear();
            let (mut reader, mut writer) = self.channel.stream.split();
            let is_sent = self.unsent.is_empty();
            tokio::select! {
                read = reader.read_buf(&mut self.received) => {
                    if read? == 0 {
                        return Err(io::Error::other("it closed the connection"));
                    }
                    self.heard_at = Instant::now();
                    self.channel.tls.open(&self.received, &mut self.channel.rest)?;
                }
                written = writer.write_buf(&mut self.unsent), if !is_sent => drop(written?),
                _ = self.pieces.recv_many(&mut pieces, PIECES_MAX), if is_sent => {
                    self.send(pieces.drain(..).map(|(id, piece)| TunnelMessage::Stream(id, piece)));
                }
                Some(id) = self.pumps.join_next() => drop(self.streams.remove(&id?)),
            }
        }
    }

    fn take_frames(&mut self) -> io::Result<Option<TunnelControl>> {
        while let Some(frame) =
            frame::decode(&self.channel.rest, FRAME_BYTES_MAX).map_err(io::Error::other)?
        {
            let length = frame.length;
            let message = frame.message().map_err(io::Error::other)?;
            self.channel.rest.advance(length);
            match message {
                TunnelMessage::Notice(control) => return Ok(Some(control)),
                // The stream may have ended at this side.
                TunnelMessage::Stream(id, piece) => {
                    let stream = self.streams.get(&id);
                    if let Some(answer) = stream.map_or(Ok(None), |it| it.receive(piece))? {
                        self.send([TunnelMessage::Stream(id, answer)]);
                    }
                }
            }
        }
        Ok(None)
    }

    fn send(&mut self, messages: impl IntoIterator<Item = TunnelMessage>) {
        let mut plain = Vec::new();
        for message in messages {
            frame::encode(&message, &mut plain);
        }
        if self.unsent.is_empty() {
            self.unsent = BytesMut::new(); // Thousands of links must not keep long buffers.
        }
        self.unsent.extend_from_slice(&self.channel.tls.seal(&plain));
    }
}

/// An agent's clients still get the answers that have arrived.
impl Drop for AgentTunnel {
    fn drop(&mut self) {
        if self.side == TunnelSide::Agent {
            for stream in self.streams.values() {
                stream.close();
            }
            self.pumps.detach_all();
        }
    }
}
