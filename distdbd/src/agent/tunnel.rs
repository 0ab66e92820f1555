//! The link between an agent and its member. It multiplexes the byte streams of all the agent's
//! clients, so a new client needs no handshake. The tunnel neither parses nor resends these bytes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use common::cluster::members::Member;
use common::peer::frame;
use distdb_store::kv::agents::AgentSharedSecret;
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
use crate::control::user_lookup::AgentUser;
use crate::peers::handshake::TlsChannel;

/// How often a member sends a heartbeat with its state to each of its agents.
pub(crate) const BEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum frame size. It fits a list of the maximum number of members with the longest
/// addresses.
const FRAME_BYTES_MAX: usize = 128 * 1024;

/// The capacity of the queue of client traffic that waits to be sent between an agent and a member,
/// in messages. One write to the socket takes up to a full queue.
const QUEUED_MESSAGES_MAX: usize = 16;

/// The link between an agent and a member is closed if more than this many bytes wait to be sent:
/// the other side is not reading. Client data has backpressure, so only control messages and
/// refusals of clients can pile up.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;

/// The kernel closes a link if sent bytes stay unacknowledged for this long (`TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum TunnelMessage {
    Stream(u64, TunnelStreamMessage),
    Notice(TunnelControl),
}

/// A message about the link itself, which [`AgentTunnel::next`] returns to its caller.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TunnelControl {
    /// From the agent: a client with the user id `uid` has connected, and uses the id `stream`.
    Open { stream: u64, uid: u32 },
    /// From the member: a heartbeat. `is_fresh` is false if the member is out of date, or can't
    /// accept more of the agent's clients. The agent then looks for a better member.
    Beat { is_fresh: bool },
    /// From the member, while it is up to date: the list of all members, and a secret for the agent
    /// to store. Members prove their identity with that secret if the agent doesn't know their
    /// keys.
    Roster(Arc<[Member]>, AgentSharedSecret),
    /// From the agent: confirms that it has received this shared secret.
    Received(AgentSharedSecret),
    /// From the agent: like `Open`, with the client's user. A member of 0.8.0 does not know this
    /// message, so it is sent only if the welcome says `takes_users`.
    OpenAs { stream: u64, uid: u32, user: AgentUser },
}

/// Which end of a tunnel this process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TunnelSide {
    Agent,
    Member,
}

/// One end of the link between an agent and a member. Dropping it closes all client connections
/// that it carries.
pub(crate) struct AgentTunnel {
    channel: TlsChannel,
    side: TunnelSide,
    received: Vec<u8>,
    unsent: BytesMut,
    streams: BTreeMap<u64, Arc<TunnelStream>>,
    /// One task per stream, which copies the stream's bytes and returns its id when it ends.
    pumps: JoinSet<u64>,
    sender: mpsc::Sender<(u64, TunnelStreamMessage)>,
    outgoing: mpsc::Receiver<(u64, TunnelStreamMessage)>,
    heard_at: Instant,
}

impl AgentTunnel {
    pub(super) fn new(channel: TlsChannel, side: TunnelSide) -> Self {
        // Ignore a failure: without this option, the kernel only takes longer to detect a dead
        // link.
        let _ = SockRef::from(&channel.stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIME_MAX));
        let (sender, outgoing) = mpsc::channel(QUEUED_MESSAGES_MAX);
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
            outgoing,
            heard_at,
        }
    }

    /// Returns when bytes last arrived from the other side.
    pub(crate) fn heard_at(&self) -> Instant {
        self.heard_at
    }

    /// Returns the number of client connections that the tunnel carries.
    pub(super) fn clients(&self) -> usize {
        self.streams.len()
    }

    pub(crate) fn send_control(&mut self, control: TunnelControl) {
        self.send([TunnelMessage::Notice(control)]);
    }

    /// At the agent: starts relaying a client's socket as the stream `id`. `first` holds the bytes
    /// that were already read from the socket.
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

    /// At the member: creates the stream for a client that the agent has announced. The caller must
    /// then call [`Self::serve`] or [`Self::refuse`].
    pub(super) fn opened(&self, id: u64) -> Arc<ServedStream> {
        Arc::new(ServedStream::new(TunnelStream::new(id, self.sender.clone())))
    }

    pub(super) fn serve(&mut self, served: Arc<ServedStream>, permit: ConnectionPermit) {
        let id = served.stream.id;
        self.streams.insert(id, Arc::clone(&served.stream));
        // This guard closes the stream when the task below ends, even if the task is aborted
        // because the tunnel is dropped.
        let closes = served.stream.closed.clone().drop_guard();
        self.pumps.spawn(async move {
            served.pump().await;
            drop((permit, closes));
            id
        });
    }

    /// At the member: sends the error reply `line` to the new stream `id`, and closes the stream.
    pub(super) fn refuse(&mut self, id: u64, line: Vec<u8>) {
        self.send(
            [TunnelStreamMessage::Data(line.into()), TunnelStreamMessage::Close]
                .map(|message| TunnelMessage::Stream(id, message)),
        );
    }

    /// Relays the streams until a control message arrives, and returns it. This is cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<TunnelControl> {
        let mut outgoing = Vec::new();
        loop {
            if self.unsent.len() > UNSENT_BYTES_MAX {
                return Err(io::Error::other("it does not read"));
            }
            if let Some(control) = self.handle_received_frames()? {
                return Ok(control);
            }
            if self.received.len() == CHUNK_BYTES {
                tokio::task::yield_now().await; // A busy link must not starve other tasks.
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
                _ = self.outgoing.recv_many(&mut outgoing, QUEUED_MESSAGES_MAX), if is_sent => {
                    let queued = outgoing.drain(..);
                    self.send(queued.map(|(id, message)| TunnelMessage::Stream(id, message)));
                }
                Some(id) = self.pumps.join_next() => drop(self.streams.remove(&id?)),
            }
        }
    }

    fn handle_received_frames(&mut self) -> io::Result<Option<TunnelControl>> {
        while let Some(frame) =
            frame::decode(&self.channel.rest, FRAME_BYTES_MAX).map_err(io::Error::other)?
        {
            let length = frame.length;
            let message = frame.message().map_err(io::Error::other)?;
            self.channel.rest.advance(length);
            match message {
                TunnelMessage::Notice(control) => return Ok(Some(control)),
                // Ignore a message for an unknown stream: this side may have closed it already.
                TunnelMessage::Stream(id, message) => {
                    let stream = self.streams.get(&id);
                    if let Some(answer) =
                        stream.map_or(Ok(None), |stream| stream.receive(message))?
                    {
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
            self.unsent = BytesMut::new(); // Free the buffer: there may be thousands of links.
        }
        self.unsent.extend_from_slice(&self.channel.tls.seal(&plain));
    }
}

/// On the agent's side, dropping the tunnel detaches the per-client tasks instead of aborting them.
/// So they can still deliver the replies that have already arrived.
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
