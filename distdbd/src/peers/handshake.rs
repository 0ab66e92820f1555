//! The handshake: the first frame of each side. A node that is not a member gets a single frame,
//! which contains nothing that it has not said itself.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use common::cluster::hello::{HELLO_BYTES_MAX, Hello, HelloError, Purpose, Refused, Removed};
use common::cluster::joining::{Probe, Reception};
use common::identity::NodeId;
use common::peer::frame::{self, Frame, FrameError, Kind};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::peers::View;

/// How long a handshake may take.
pub(super) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(2);

/// Why there is no link.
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
    #[error("a different node answers at that address")]
    Another,
    #[error("it answers, but can't reach this node at {0}; check --advertise")]
    OneWay(String),
    #[error("this node was removed from its cluster")]
    Removed { by: NodeId },
    #[error("an injected fault cuts it off")]
    Fault,
    #[error("it offered a snapshot but is not the leader")]
    NoLeader,
    #[error("it offered a snapshot while another is being received")]
    Busy,
}

impl HandshakeError {
    /// Recognises the one refusal that is final: the node with this hello was removed from the
    /// cluster.
    fn of(self, ours: &Hello) -> Self {
        if let Self::RefusedBy(Refused { removed: Some(Removed { cluster, node, by }), .. }) = self
            && (Some(cluster), node) == (ours.cluster, ours.node)
        {
            return Self::Removed { by };
        }
        self
    }
}

/// Describes an error without its number if the system's text is clear.
fn in_words(error: &io::Error) -> String {
    if error.raw_os_error().is_some() { error.kind().to_string() } else { error.to_string() }
}

/// A node that has dialled this one.
pub(super) enum Caller {
    /// A member, with the bytes that it has already sent after its hello.
    Member(Hello, BytesMut),
    /// A node that wants to join.
    Newcomer(Hello),
    /// A node that only checked this node's address, and has been answered.
    Prober,
}

/// Dials the member `node`, and sends this node's hello. Returns the member's hello, and the bytes
/// after it.
pub(super) async fn dial(
    node: NodeId,
    address: &str,
    ours: &View,
) -> Result<(TcpStream, Hello, BytesMut), HandshakeError> {
    let mut stream = connect(address).await?;
    say(&mut stream, Kind::Hello, &ours.hello).await?;
    let read = |frame: &Frame<'_>| frame.json_of::<Hello>(Kind::Hello);
    let heard = hear(&mut stream, read).await.map_err(|error| error.of(&ours.hello));
    if let Err(HandshakeError::Removed { by }) = heard
        && by != node
    {
        return Err(HandshakeError::Another);
    }
    let (theirs, rest) = heard?;
    ours.check(&theirs)?;
    if theirs.node != node {
        return Err(HandshakeError::Another);
    }
    Ok((stream, theirs, rest))
}

/// Asks the node at an address to let this one join its cluster.
pub(super) async fn ask(address: &str, ours: &View) -> Result<Reception, HandshakeError> {
    let mut stream = connect(address).await?;
    say(&mut stream, Kind::Hello, &ours.with_purpose(Purpose::Join).hello).await?;
    let heard = hear(&mut stream, |frame| frame.json_of(Kind::Reception)).await;
    heard.map(|(reception, _)| reception).map_err(|error| error.of(&ours.hello))
}

/// Checks whether `node` can be reached at its address. It tells the other side nothing else.
pub(super) async fn probe(address: &str, node: NodeId) -> Result<(), HandshakeError> {
    let mut stream = connect(address).await?;
    let probe = Probe { node };
    say(&mut stream, Kind::Probe, &probe).await?;
    let (answer, _) = hear(&mut stream, |frame| frame.json_of::<Probe>(Kind::Probe)).await?;
    if answer == probe { Ok(()) } else { Err(HandshakeError::Another) }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let connecting = tokio::time::timeout(HANDSHAKE_TIME_MAX, TcpStream::connect(address)).await;
    connecting.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Reads the hello of a node that has connected, and answers if it is a member.
pub(super) async fn receive(stream: &mut TcpStream, ours: &View) -> Result<Caller, HandshakeError> {
    let read = |frame: &Frame<'_>| {
        if frame.kind == Kind::Probe {
            return Ok(First::Probe(frame.json()?));
        }
        Ok(First::Hello(Box::new(frame.json_of(Kind::Hello)?)))
    };
    let (theirs, rest) = match hear(stream, read).await? {
        (First::Hello(theirs), rest) => (*theirs, rest),
        (First::Probe(probe), _) if probe.node == ours.hello.node && may_join(&ours.hello) => {
            say(stream, Kind::Probe, &probe).await?;
            return Ok(Caller::Prober);
        }
        (First::Probe(_), _) => return Err(HandshakeError::Another),
    };
    if let Err(error) = ours.check(&theirs) {
        let removed = if let HelloError::Removed(removed) = &error { Some(*removed) } else { None };
        let refused = Refused { reason: error.to_string(), removed };
        say(stream, Kind::Refused, &refused).await?;
        return Err(error.into());
    }
    if theirs.purpose == Purpose::Join {
        return Ok(Caller::Newcomer(theirs));
    }
    say(stream, Kind::Hello, &ours.hello).await?;
    Ok(Caller::Member(theirs, rest))
}

/// Whether this node may join a cluster: not if it has one. Without a log it may need to be
/// confirmed again: the member that accepted it may be gone before the others have heard of it.
fn may_join(ours: &Hello) -> bool {
    ours.cluster.is_none() || !ours.mode.has_log()
}

pub(super) async fn say(
    stream: &mut TcpStream,
    kind: Kind,
    what: &impl Serialize,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = Vec::new();
    frame::encode_json(kind, what, &mut bytes);
    stream.write_all(&bytes).await
}

/// The first frame of a connection.
enum First {
    Hello(Box<Hello>),
    Probe(Probe),
}

/// Waits for one frame. Returns it with the bytes after it.
async fn hear<T>(
    stream: &mut TcpStream,
    read: impl Fn(&Frame<'_>) -> Result<T, FrameError>,
) -> Result<(T, BytesMut), HandshakeError> {
    let heard = tokio::time::timeout(HANDSHAKE_TIME_MAX, async {
        let mut buffer = BytesMut::with_capacity(HELLO_BYTES_MAX);
        loop {
            if let Some(frame) = frame::decode(&buffer, HELLO_BYTES_MAX)? {
                if frame.kind == Kind::Refused {
                    return Err(HandshakeError::RefusedBy(frame.json()?));
                }
                let (length, what) = (frame.length, read(&frame)?);
                buffer.advance(length);
                return Ok((what, buffer));
            }
            if stream.read_buf(&mut buffer).await? == 0 {
                return Err(HandshakeError::Ended);
            }
        }
    });
    heard.await.unwrap_or(Err(HandshakeError::Silent))
}
