//! The connections for a [`Survey`], which asks the members what they know about the cluster. It
//! dials the members. For `recover`, it also listens for members that dial the stopped node.

use std::time::Duration;

use common::cluster::hello::{Hello, HelloError, Purpose, Refused};
use common::cluster::members::{MEMBERS_MAX, Member};
use common::cluster::survey::{Knowledge, Response, Survey};
use common::peer::frame::Kind;
use common::step::RequestId;
use distdb_protocol::ops::admin::Explain;
use distdb_protocol::sizes::LINE_BYTES_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::fault::FaultInjector;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerLinkClusterView, address, member_of};

/// The most connections that `distdbd recover` accepts while it listens for running members. Each
/// member dials once or twice in that time.
const ACCEPTED_MAX: usize = 4 * MEMBERS_MAX;

/// An `explain` request whose survey of the other members has completed or timed out.
#[derive(Debug)]
pub(crate) struct SurveyedExplainRequest {
    pub(crate) id: RequestId,
    pub(crate) params: Explain,
    pub(crate) survey: Survey,
    pub(crate) is_cut_short: bool,
}

/// Queries the other members on behalf of this node.
#[derive(Debug, Clone)]
pub(crate) struct MemberSurveyor {
    pub(crate) ours: PeerLinkClusterView,
    pub(crate) faults: FaultInjector,
    /// The timeout for each step of querying a member: connecting, the TLS handshake, and its
    /// answer.
    pub(crate) step_timeout: Duration,
}

/// A node that has dialled this one and claims to be a member, classified by whether this node
/// knows it.
#[derive(Debug)]
pub(crate) enum InboundPeerTrust {
    /// A node that has authenticated itself with a key that this node knows.
    Trusted(Member),
    Stranger(Member),
    /// A former member that `distdbd recover` has dropped from the cluster, and that this node no
    /// longer knows.
    LeftBehind(Member),
}

impl MemberSurveyor {
    /// Asks all members in `survey`, in parallel, what they know about the cluster. Also asks any
    /// further members that the answers name. Returns `survey` with the answers added.
    pub(crate) async fn complete(&self, survey: Survey) -> Survey {
        let progress = watch::Sender::new(survey);
        self.fill(&progress).await;
        progress.borrow().clone()
    }

    /// Asks the members what they know about the cluster. Adds each answer to `survey` as it
    /// arrives, so that subscribers can read partial results.
    pub(crate) async fn fill(&self, survey: &watch::Sender<Survey>) {
        let mut queries = JoinSet::new();
        let mut unasked = Vec::new();
        loop {
            survey.send_modify(|survey| unasked = survey.take_unasked());
            for member in unasked.drain(..) {
                let surveyor = self.clone();
                queries.spawn(async move { (surveyor.query(&member).await, member) });
            }
            match queries.join_next().await {
                Some(Ok((Some(response), member))) => {
                    survey.send_modify(|survey| survey.record(member, response));
                }
                Some(Ok((None, _))) => {}
                Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                None => return,
            }
        }
    }

    /// Asks one member what it knows about the cluster. Returns `None` if the member is not running
    /// at its address. That includes finding another program or node there, or a process that was
    /// excluded for duplicating the member's identity.
    async fn query(&self, member: &Member) -> Option<Response> {
        if self.faults.is_cut_off(&member.name) {
            return None;
        }
        // Don't apply `step_timeout` to the DNS look-up. With a slow name server, a running member
        // would otherwise be reported as stopped.
        let address = address::seen_from(&self.ours.hello.address, &member.address);
        let addresses = address::look_up(&address).await.ok()?;
        let stream = timeout(self.step_timeout, address::race(addresses)).await.ok()?.ok()?;
        let opening = TlsChannel::open(stream, self.ours.key.dial().ok()?);
        let channel = match timeout(self.step_timeout, opening).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(HandshakeError::Silent)) | Err(_) => return Some(Response::Unresponsive),
            Ok(Err(_)) => return None,
        };
        if !member.keys.contains(channel.peer) {
            return None;
        }
        Some(match timeout(self.step_timeout, fetch(channel, &self.ours)).await {
            Ok(Ok(Some(knowledge))) if knowledge.node == member.id => {
                Response::Knows(Box::new(knowledge))
            }
            Ok(Err(HandshakeError::RefusedBy(refusal)))
                if refusal.reason == HelloError::Excluded.to_string() =>
            {
                return None;
            }
            Ok(Err(HandshakeError::RefusedBy(refused))) => response_of(&refused),
            Ok(_) | Err(_) => Response::Silent,
        })
    }

    /// Accepts connections for `step_timeout`, and returns the nodes that have dialled this one. It
    /// reads their handshake messages only to identify them, and does not reply.
    pub(crate) async fn listen(&self, listener: TcpListener) -> Vec<InboundPeerTrust> {
        let until = Instant::now() + self.step_timeout;
        let mut greetings = JoinSet::new();
        for _ in 0..ACCEPTED_MAX {
            let Ok(accepted) = timeout_at(until, listener.accept()).await else { break };
            if let Ok((stream, _)) = accepted {
                let surveyor = self.clone();
                greetings.spawn(async move { surveyor.identify(stream).await });
            }
        }
        drop(listener);
        greetings.join_all().await.into_iter().flatten().collect()
    }

    async fn identify(&self, stream: TcpStream) -> Option<InboundPeerTrust> {
        let mut channel = TlsChannel::open(stream, self.ours.key.accept().ok()?).await.ok()?;
        let theirs: &Hello = &channel.hear(|frame| frame.json_of(Kind::Hello)).await.ok()?;
        if theirs.keys.current != channel.peer {
            None
        } else if self.ours.is_unheard_of(theirs) {
            Some(if theirs.is_left_behind_by(self.ours.generation) {
                InboundPeerTrust::LeftBehind(member_of(theirs))
            } else {
                InboundPeerTrust::Stranger(member_of(theirs))
            })
        } else {
            self.ours.check(theirs).ok().map(|()| InboundPeerTrust::Trusted(member_of(theirs)))
        }
    }
}

/// Tests whether the process at `address` is running, however slowly, rather than frozen. Opens a
/// connection, sends only EOF, and returns whether the process closes its end in time. A successful
/// connect would prove nothing, because the kernel accepts connections even for a frozen process.
pub(crate) async fn reacts(address: &str, within: Duration) -> bool {
    let closed = async {
        let mut stream = address::connect(address).await.ok()?;
        stream.shutdown().await.ok()?;
        Some(stream.read(&mut [0]).await)
    };
    matches!(timeout(within, closed).await, Ok(Some(_)))
}

/// Asks the member at the other end of `channel` what it knows about the cluster. `None` if its
/// reply lacks that information.
pub(crate) async fn fetch(
    mut channel: TlsChannel,
    ours: &PeerLinkClusterView,
) -> Result<Option<Knowledge>, HandshakeError> {
    let hello = Hello { purpose: Purpose::Report, asks_knowledge: true, ..ours.full_hello() };
    channel.say(Kind::Hello, &hello).await?;
    channel.hear(|frame| frame.json_of::<Hello>(Kind::Hello)).await?;
    let report = channel.hear_up_to(LINE_BYTES_MAX, |frame| frame.json_of(Kind::Report)).await?;
    Ok(Knowledge::of_report(&report))
}

fn response_of(Refused { reason, is_removed }: &Refused) -> Response {
    if *is_removed {
        Response::Removed
    } else if *reason == HelloError::Stranger.to_string() {
        Response::Unacquainted
    } else if *reason == HelloError::Split.to_string() {
        Response::Recovered
    } else {
        Response::Silent
    }
}
