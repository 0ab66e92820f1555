//! The handshake between peers: TLS, and then one hello frame from each side. A node that is not a
//! member gets a single frame, which reveals nothing that it has not sent itself.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use common::cluster::hello::{HELLO_BYTES_MAX, Hello, HelloError, Refused};
use common::peer::frame::{self, Frame, FrameError, Kind};
use distdb_protocol::identity::{NodeId, NodeName, PublicKey};
use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::peers::{PeerLinkClusterView, address, foreign_cluster};
use crate::tls::{self, TlsSession};

/// How long each step of a handshake may take.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a large frame may stall once it has begun to arrive. A lossy link needs seconds to
/// recover.
const STALL_TIME_MAX: Duration = Duration::from_secs(10);

/// The most unsent bytes that the kernel buffers for a peer connection (`TCP_NOTSENT_LOWAT`): an
/// eighth of a second at 2 Mbit/s. By default the kernel buffers megabytes. Urgent messages would
/// wait behind them, and the node could not see their progress. Bytes in flight don't count, so a
/// fast link is not slowed down.
const UNSENT_BYTES_MAX: u32 = 32 * 1024;

/// Why a connection to another node failed, or was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{}", in_words(.0))]
    Io(#[from] io::Error),
    #[error("it sent {0}")]
    Frame(#[from] FrameError),
    #[error("it closed the connection during the handshake")]
    Ended,
    #[error("the handshake timed out")]
    Silent,
    #[error("this node refused it: {0}")]
    Refused(#[from] HelloError),
    #[error("it refused this node: {}", .0.reason)]
    RefusedBy(Refused),
    #[error("it refused this node: {reason}")]
    Twin { reason: String, twin: String },
    #[error(
        "a node with an unknown key answers at that address; that is expected after a reinstall of \
         that machine, until it has joined again. Otherwise, this node may have been offline for a \
         long time; see distdbctl help trouble"
    )]
    Another,
    #[error(
        "a node of that name with an unknown key answers there, and belongs to a second cluster, \
         probably from --bootstrap after a reinstall; see distdbctl help cluster"
    )]
    SecondCluster,
    #[error("{0} has a secret that this node does not know")]
    OtherSecret(NodeName),
    #[error("it answers, but can't reach this node at {0}; check --advertise")]
    OneWay(String),
    #[error("this node was removed from its cluster")]
    Removed,
    #[error("this node was removed from its cluster")]
    RemovedWithoutRecovery,
    #[error("{0}")]
    Denied(String),
    #[error("it can't prove that it is a member; try a new token from distdbctl member invite")]
    Unproven,
    #[error(
        "the leader has not decided on the request to join yet; run distdbctl explain on a member"
    )]
    Undecided,
    #[error("an injected fault blocks the connection")]
    Fault,
    #[error("it offered a snapshot but is not the leader")]
    NoLeader,
    #[error("it offered a snapshot while another is being received")]
    Busy,
    #[error("too many agents connect at once; this one will try again")]
    TooManyAgents,
}

/// The payload of a `Refused` frame.
#[derive(Serialize, Deserialize)]
struct HandshakeRefusal {
    #[serde(flatten)]
    refused: Refused,
    /// Set if the dialling node is refused because another process already runs with its identity:
    /// the address of that other process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    twin: Option<String>,
    /// True if the refused node was certainly removed in the ordinary way, and not dropped by
    /// `distdbd recover`. False means that the cause is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    rules_out_recovery: bool,
}

impl From<HandshakeRefusal> for HandshakeError {
    fn from(HandshakeRefusal { refused, twin, rules_out_recovery }: HandshakeRefusal) -> Self {
        match twin {
            Some(twin) => Self::Twin { reason: refused.reason, twin },
            None if refused.is_removed && rules_out_recovery => Self::RemovedWithoutRecovery,
            None => Self::RefusedBy(refused),
        }
    }
}

/// Describes an I/O error. An error of the operating system is shown without its number.
fn in_words(error: &io::Error) -> String {
    if error.raw_os_error().is_some() { error.kind().to_string() } else { error.to_string() }
}

/// Dials the member `node`. Hellos are exchanged only if the other end proves that it has that
/// member's key.
pub(crate) async fn dial(
    node: NodeId,
    address: &str,
    ours: &PeerLinkClusterView,
) -> Result<(TlsChannel, Hello), HandshakeError> {
    let mut channel = TlsChannel::connect(address, ours).await?;
    if !ours.knows(node, channel.peer) {
        let name = ours.members.get(&node).map(|member| &member.name);
        let is_foreign =
            name.is_some() && foreign_cluster::is_foreign(channel, ours, name).await == Some(true);
        return Err(if is_foreign {
            HandshakeError::SecondCluster
        } else {
            HandshakeError::Another
        });
    }
    channel.say(Kind::Hello, &ours.full_hello()).await?;
    let theirs: Hello = match channel.hear(|frame| frame.json_of(Kind::Hello)).await {
        Err(HandshakeError::RefusedBy(refusal)) if refusal.is_removed => {
            return Err(HandshakeError::Removed);
        }
        heard => heard?,
    };
    if (theirs.node, theirs.keys.current) != (node, channel.peer) {
        return Err(HandshakeError::Another);
    }
    ours.check(&theirs)?;
    Ok((channel, theirs))
}

/// Whether an incoming connection comes from an agent rather than from a node. Peeks at the TLS
/// ClientHello without consuming it.
pub(crate) async fn announces_agent(stream: &TcpStream) -> Result<bool, HandshakeError> {
    let mut first = [0; 512];
    let length = in_time(async { Ok(stream.peek(&mut first).await?) }).await?;
    Ok(tls::is_hello_of_agent(&first[..length]))
}

/// A TLS connection to another node or an agent, for exchanging single frames.
pub(crate) struct TlsChannel {
    pub(crate) stream: TcpStream,
    pub(crate) tls: TlsSession,
    /// The public key whose private key the other side has proven to hold.
    pub(crate) peer: PublicKey,
    /// Bytes that were decrypted, but not consumed yet.
    pub(crate) rest: BytesMut,
}

impl TlsChannel {
    pub(crate) async fn connect(
        address: &str,
        ours: &PeerLinkClusterView,
    ) -> Result<Self, HandshakeError> {
        let address = address::seen_from(&ours.hello.address, address);
        Self::open(address::connect(&address).await?, ours.key.dial()?).await
    }

    /// Performs the TLS handshake on `stream`.
    pub(crate) async fn open(
        mut stream: TcpStream,
        tls: TlsSession,
    ) -> Result<Self, HandshakeError> {
        stream.set_nodelay(true)?;
        // Ignore an error: a kernel without this option only buffers more.
        let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        let mut rest = BytesMut::new();
        let mut budget = HANDSHAKE_BYTES_MAX;
        in_time(async move {
            loop {
                stream.write_all(&tls.seal(&[])).await?;
                if let Some(peer) = tls.peer() {
                    return Ok(Self { stream, tls, peer, rest });
                }
                tls.open(&read(&mut stream, &mut budget).await?, &mut rest)?;
            }
        })
        .await
    }

    pub(crate) async fn say(
        &mut self,
        kind: Kind,
        what: &impl Serialize,
    ) -> Result<(), HandshakeError> {
        let mut bytes = Vec::new();
        frame::encode_json(kind, what, &mut bytes);
        let sealed = self.tls.seal(&bytes);
        // Write the frame in chunks, each with its own timeout, so that a slow link fails only if
        // it stalls. Large frames get a longer timeout per chunk. Strangers can't exploit that,
        // because only members are sent large frames.
        let time_max =
            if sealed.len() > HANDSHAKE_BYTES_MAX { STALL_TIME_MAX } else { HANDSHAKE_TIME_MAX };
        for piece in sealed.chunks(HANDSHAKE_BYTES_MAX) {
            within(time_max, async { Ok(self.stream.write_all(piece).await?) }).await?;
        }
        Ok(())
    }

    /// Refuses the peer's handshake, and sends it `error` as the reason. Always returns `Err`: with
    /// `error`, unless sending fails.
    pub(crate) async fn refuse(mut self, error: HelloError) -> Result<(), HandshakeError> {
        let is_removed = error == HelloError::Removed;
        self.say(Kind::Refused, &Refused { reason: error.to_string(), is_removed }).await?;
        Err(error.into())
    }

    /// Refuses the other side, because another process with its identity runs at the address
    /// `twin`.
    pub(crate) async fn refuse_twin(mut self, twin: String) -> Result<(), HandshakeError> {
        let refused = Refused { reason: HelloError::Copy.to_string(), is_removed: false };
        self.say(
            Kind::Refused,
            &HandshakeRefusal { refused, twin: Some(twin), rules_out_recovery: false },
        )
        .await
    }

    /// Refuses a former member, and tells it that it was removed by an ordinary membership change,
    /// not dropped by `distdbd recover`.
    pub(crate) async fn refuse_removed(mut self) -> Result<(), HandshakeError> {
        let refused = Refused { reason: HelloError::Removed.to_string(), is_removed: true };
        let refusal = HandshakeRefusal { refused, twin: None, rules_out_recovery: true };
        self.say(Kind::Refused, &refusal).await?;
        Err(HelloError::Removed.into())
    }

    /// Receives and decodes one frame, within [`HANDSHAKE_TIME_MAX`].
    pub(crate) async fn hear<T>(
        &mut self,
        decode: impl Fn(&Frame<'_>) -> Result<T, FrameError>,
    ) -> Result<T, HandshakeError> {
        self.hear_within(HANDSHAKE_TIME_MAX, decode).await
    }

    /// Receives and decodes one frame of up to `bytes_max` from a member. The frame may take any
    /// time, as long as bytes keep arriving.
    pub(crate) async fn hear_up_to<T>(
        &mut self,
        bytes_max: usize,
        decode: impl Fn(&Frame<'_>) -> Result<T, FrameError>,
    ) -> Result<T, HandshakeError> {
        self.hear_frame(HANDSHAKE_TIME_MAX, bytes_max, decode).await
    }

    /// Receives and decodes one frame, within `time_limit`.
    pub(crate) async fn hear_within<T>(
        &mut self,
        time_limit: Duration,
        decode: impl Fn(&Frame<'_>) -> Result<T, FrameError>,
    ) -> Result<T, HandshakeError> {
        within(time_limit, self.hear_frame(time_limit, HELLO_BYTES_MAX, decode)).await
    }

    /// Receives and decodes one frame, whose first bytes must arrive within `time_limit`. If the
    /// other side sends a `Refused` frame instead, returns its reason as an error.
    async fn hear_frame<T>(
        &mut self,
        time_limit: Duration,
        bytes_max: usize,
        decode: impl Fn(&Frame<'_>) -> Result<T, FrameError>,
    ) -> Result<T, HandshakeError> {
        let mut budget = 2 * bytes_max;
        loop {
            if let Some(frame) = frame::decode(&self.rest, bytes_max)? {
                if frame.kind == Kind::Refused {
                    return Err(frame.json::<HandshakeRefusal>()?.into());
                }
                let length = frame.length;
                let what = decode(&frame)?;
                self.rest.advance(length);
                return Ok(what);
            }
            let time_max = if budget == 2 * bytes_max { time_limit } else { STALL_TIME_MAX };
            let sealed = within(time_max, read(&mut self.stream, &mut budget)).await?;
            self.tls.open(&sealed, &mut self.rest)?;
        }
    }
}

/// The most bytes that are read in each step of the handshake, since an unknown node may send
/// without end.
const HANDSHAKE_BYTES_MAX: usize = 2 * HELLO_BYTES_MAX;

async fn read(stream: &mut TcpStream, budget: &mut usize) -> Result<Vec<u8>, HandshakeError> {
    let mut bytes = vec![0; HANDSHAKE_BYTES_MAX.min(*budget)];
    let length = stream.read(&mut bytes).await?;
    *budget -= length;
    bytes.truncate(length);
    if length == 0 { Err(HandshakeError::Ended) } else { Ok(bytes) }
}

async fn in_time<T>(
    step: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    within(HANDSHAKE_TIME_MAX, step).await
}

async fn within<T>(
    time: Duration,
    step: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    tokio::time::timeout(time, step).await.unwrap_or(Err(HandshakeError::Silent))
}
