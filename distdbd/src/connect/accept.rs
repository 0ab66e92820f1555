//! The peer port: accepts connections from other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::cluster::hello::{Hello, HelloError, Purpose};
use common::cluster::joining::{Application, Decision, Reception, Refusal};
use common::peer::frame::{Frame, FrameError, Kind};
use serde::Deserialize;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::agent::handshake;
use crate::agent::member_side::MemberSideAgentServer;
use crate::connect::address_monitor::AddressMonitor;
use crate::connect::handshake_limits::{self, HandshakeLimiter, PendingHandshake};
use crate::connect::rebind::PeerPortRebinder;
use crate::join;
use crate::join::dial_back::{self, DialBackRequest};
use crate::join::node_inquiry::{self, NodeInfoRequest};
use crate::peers::dial_event::DialEvent;
use crate::peers::foreign_cluster::{self, SameClusterQuery};
use crate::peers::handshake::{HandshakeError, TlsChannel, announces_agent};
use crate::peers::{
    SharedPeerState, link, member_of, remote_report, snapshot_transfer, twin_detection,
};
use crate::process::descriptors::DescriptorLimits;

/// The pause after `accept` has failed, most likely because no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// If a member dials this node before this node has finished joining the cluster, the handshake
/// waits at most this long for the join. It must be shorter than the dialling member's timeout.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(1);

/// Refused connections are logged at most once per this interval, since anybody can cause them.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How many denied join requests are logged per [`REFUSAL_LOG_INTERVAL`]. Other refused connections
/// get only one line per interval. Joins get more, because an operator is usually waiting to see
/// why one fails.
const DENIALS_LOGGED_MAX: u32 = 16;

/// Accepts connections on the peer port until the process ends, and spawns a task for each
/// handshake.
pub(crate) async fn accept(
    (mut listener, rebinder, monitor): (TcpListener, Option<PeerPortRebinder>, AddressMonitor),
    host: MemberSideAgentServer,
    descriptors: DescriptorLimits,
) {
    let (sender, mut listeners) = mpsc::channel(1);
    if let Some(rebinder) = rebinder {
        tokio::spawn(rebinder.run(host.shared.views(), sender));
    }
    // The address monitor may add a second listener, for the other IP version.
    let (sender, mut additions) = mpsc::channel(1);
    let mut second = None;
    tokio::spawn(monitor.run(host.shared.clone(), sender));
    increase_backlog(&listener);
    let mut pending = HandshakeLimiter::new(descriptors.handshakes, descriptors.agent_handshakes);
    let refusals = Arc::new(Mutex::new(PeerRefusalLog::default()));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(accepted) = accept_if_open(second.as_ref()) => accepted,
            Some(added) = additions.recv() => {
                increase_backlog(second.insert(added));
                continue;
            }
            Some(moved) = listeners.recv() => {
                listener = moved;
                increase_backlog(&listener);
                continue;
            }
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "can't accept a peer");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let is_agent = Arc::new(AtomicBool::new(false));
        let mark = Arc::clone(&is_agent);
        let host = host.clone();
        let refusals = Arc::clone(&refusals);
        let task = tokio::spawn(async move {
            if let Err(error) = receive(stream, host, &mark).await {
                refusals.lock().expect("no holder panics").log(from, &error);
            }
        });
        pending.add(PendingHandshake { source: from.ip(), task, is_agent }).await;
        // A handshake costs as much CPU as dozens of client requests, so let those run in between.
        tokio::task::yield_now().await;
    }
}

async fn accept_if_open(
    listener: Option<&TcpListener>,
) -> Option<io::Result<(TcpStream, SocketAddr)>> {
    Some(listener?.accept().await)
}

/// Raises the listener's backlog. Many agents that reconnect together overflow the default one, and
/// each dropped connection attempt costs a second.
fn increase_backlog(listener: &TcpListener) {
    const WAITING_MAX: i32 = 1_024;
    let _ = SockRef::from(listener).listen(WAITING_MAX);
}

/// The first frame of an incoming connection, which determines how the connection is handled.
enum FirstPeerFrame {
    Node(Box<Application>),
    Query(PeerQueryFrame),
    Agent(handshake::AgentHello),
}

impl FirstPeerFrame {
    fn read(frame: &Frame<'_>) -> Result<Self, FrameError> {
        if frame.kind == Kind::Agent {
            return frame.json().map(Self::Agent);
        }
        if let Some(query) = PeerQueryFrame::of(frame) {
            return Ok(Self::Query(query));
        }
        if frame.kind == Kind::Application {
            return frame.json().map(Self::Node);
        }
        Ok(Self::Node(Box::new(Application { hello: frame.json_of(Kind::Hello)?, claim: None })))
    }
}

/// The first frame of a connection that carries only one query and its answer.
#[derive(Deserialize)]
#[serde(untagged)]
enum PeerQueryFrame {
    Inquiry(Box<NodeInfoRequest>),
    Comparison(SameClusterQuery),
    DialBack(Box<DialBackRequest>),
}

impl PeerQueryFrame {
    fn of(frame: &Frame<'_>) -> Option<Self> {
        frame.json_of(Kind::Application).ok()
    }

    async fn answer(
        self,
        channel: TlsChannel,
        shared: &SharedPeerState,
    ) -> Result<(), HandshakeError> {
        match self {
            Self::Inquiry(request) => node_inquiry::answer(channel, *request, shared).await,
            Self::Comparison(query) => foreign_cluster::answer(channel, query, shared).await,
            Self::DialBack(request) => dial_back::answer(channel, *request, shared).await,
        }
    }
}

async fn receive(
    stream: TcpStream,
    host: MemberSideAgentServer,
    is_agent: &AtomicBool,
) -> Result<(), HandshakeError> {
    if announces_agent(&stream).await? {
        is_agent.store(true, Ordering::Relaxed);
        handshake_limits::wait_for_agent_slot().await?;
    }
    let shared = &host.shared;
    let is_for_agent = |Application { hello, claim }: &Application| {
        hello.cluster.is_none() && claim.iter().any(|claim| host.has_invitation(claim.invitation))
    };
    let mut channel = TlsChannel::open(stream, shared.key().accept()?).await?;
    match channel.hear(FirstPeerFrame::read).await {
        Ok(FirstPeerFrame::Agent(application)) => host.receive(channel, application).await,
        Ok(FirstPeerFrame::Node(request)) if is_for_agent(&request) => {
            let reason = "the token is for an agent; add --agent".to_owned();
            let reception = Reception::Refused(Refusal { reason, is_final: true });
            channel.say(Kind::Decision, &Decision { reception, proof: None }).await
        }
        Ok(FirstPeerFrame::Node(request)) => receive_node(channel, *request, shared).await,
        Ok(FirstPeerFrame::Query(query)) => query.answer(channel, shared).await,
        Err(HandshakeError::Ended) => Ok(()), // The peer only wanted to see this node's key.
        Err(error) => Err(error),
    }
}

async fn receive_node(
    mut channel: TlsChannel,
    Application { hello: theirs, claim }: Application,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    if shared.view().hello.cluster.is_none() && theirs.cluster.is_some() {
        // This node may be in the middle of joining: the member that admitted it can dial it before
        // this node has saved its membership. Wait for the join to finish, instead of refusing that
        // member.
        drop(tokio::time::timeout(JOIN_WAIT_MAX, shared.joining.lock()).await);
    }
    if theirs.keys.current != channel.peer {
        return channel.refuse(HelloError::Stranger).await;
    }
    if shared.faults.is_cut_off(&theirs.name) {
        return Err(HandshakeError::Fault);
    }
    if theirs.is_excluded {
        twin_detection::note(&theirs, shared);
        return Ok(());
    }
    if is_connected_already(&theirs, shared)
        && let Some(twin) = twin_detection::find(&theirs, shared).await
    {
        twin_detection::note(&theirs, shared);
        let name = theirs.name;
        let refused = theirs.address;
        let error = HelloError::Copy;
        tracing::error!(%name, refused, twin, %error, "two processes run as one member; replace it");
        return channel.refuse_twin(twin).await;
    }
    let ours = shared.view();
    let cluster = theirs.cluster.or(claim.as_ref().map(|claim| claim.cluster));
    if shared.excluded.is_cancelled() && cluster == ours.hello.cluster {
        return channel.refuse(HelloError::Excluded).await;
    }
    if theirs.purpose == Purpose::Join {
        return join::receive(channel, Application { hello: theirs, claim }, &ours, shared).await;
    }
    if ours.is_unheard_of(&theirs) {
        if theirs.is_left_behind_by(ours.generation) {
            shared.left_behind.note(member_of(&theirs));
            return channel.refuse(HelloError::Split).await;
        }
        shared.strangers.note(member_of(&theirs));
    }
    if let Err(error) = ours.check(&theirs) {
        let is_removed = error == HelloError::Removed && theirs.purpose == Purpose::Messages;
        if is_removed && !theirs.is_left_behind_by(ours.generation) {
            return channel.refuse_removed().await;
        }
        // Refuse the peer. Returning an error logs the refusal, so return `Ok` in one expected
        // case: this node has just joined, and is dialled by a member that it doesn't know yet.
        let is_early = error == HelloError::Stranger && ours.is_new;
        return channel.refuse(error).await.or_else(|error| is_early.then_some(()).ok_or(error));
    }
    channel.say(Kind::Hello, &ours.full_hello()).await?;
    if theirs.purpose == Purpose::Snapshot {
        snapshot_transfer::receive(channel, &theirs, &ours, shared)?;
    } else if matches!(theirs.purpose, Purpose::Report | Purpose::Activity) {
        remote_report::give(channel, &theirs, shared).await?;
    } else if ours.hello.is_dialler_to(theirs.node) {
        // Of two nodes, the one with the smaller id opens their link. That is this node, so the
        // peer has connected only to ask this node to dial it back.
        let Hello { node, incarnation, address, .. } = theirs;
        let _ = shared.dial.send(DialEvent::Knocked { node, incarnation, address });
    } else {
        link::start(channel, theirs, shared).await;
    }
    Ok(())
}

/// Whether the connecting peer identifies itself as a member that already has a link to this node.
/// Then either a second process runs as that member, or the old link has died unnoticed.
fn is_connected_already(theirs: &Hello, shared: &SharedPeerState) -> bool {
    let ours = shared.view.borrow();
    matches!(theirs.purpose, Purpose::Messages | Purpose::Join)
        && theirs.cluster == ours.hello.cluster
        && ours.knows(theirs.node, theirs.keys.current)
        && ours.members.get(&theirs.node).is_some_and(|member| member.linked_at.is_some())
}

/// Logs refused connections, with a rate limit.
#[derive(Default)]
struct PeerRefusalLog {
    logged_at: Option<Instant>,
    refused_since_logged: u64,
    denials: u32,
}

impl PeerRefusalLog {
    fn log(&mut self, from: SocketAddr, error: &HandshakeError) {
        self.refused_since_logged += 1;
        if self.logged_at.is_none_or(|at| at.elapsed() >= REFUSAL_LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            self.denials = 0;
        } else if matches!(error, HandshakeError::Denied(_)) && self.denials < DENIALS_LOGGED_MAX {
            self.denials += 1;
        } else {
            return;
        }
        let error = error.to_string();
        let refused = std::mem::take(&mut self.refused_since_logged);
        tracing::warn!(%from, error, refused, "refused a connection");
    }
}
