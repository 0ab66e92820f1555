//! Serves the clients that connect through an agent, in the same way as local clients. Access rules
//! see a client of an agent as a user of the agent's role. Resource limits treat each agent as one
//! user.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use common::step::Answer;
use distdb_protocol::access::{Actor, ROLE, User};
use distdb_protocol::identity::{NodeName, PublicKey};
use distdb_protocol::ops::agents::AGENT;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::status::{PeerState, PeerStatus, Status};
use distdb_protocol::ops::watching::WatchLine;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::limits::memory_budget::{ClientMemoryBudget, ConnectionPermit};
use crate::control::served_stream::ServedStream;
use crate::control::transport::ClientTransport;
use crate::control::user_lookup::{AgentUser, UnixPeerCredentials};
use crate::control::{ClientInput, connection, too_many};

/// The id of the next connection through an agent. The ids start far above those of the control
/// socket, so that the two never collide.
static CONNECTION: AtomicU64 = AtomicU64::new(1 << 48);

/// An agent with a link to this node.
#[derive(Debug)]
pub(crate) struct ConnectedAgent {
    pub(crate) name: NodeName,
    pub(crate) role: NodeName,
    pub(crate) key: PublicKey,
    /// Cancelled when the link to the agent ends, which stops reading the requests of its clients.
    pub(crate) gone: CancellationToken,
}

impl ConnectedAgent {
    /// Returns the id under which [`ClientMemoryBudget`] limits this agent, as if it were one local
    /// user. The top bit is set, so the id can't collide with a real uid.
    pub(super) fn account(&self) -> u64 {
        u64::from_be_bytes(*self.key.0.first_chunk().expect("it has more")) | 1 << 63
    }

    /// Returns the identity for a client of this agent. The member can't verify `uid` and `user`,
    /// so they select only among the rules of the agent's own role.
    pub(super) fn user(&self, uid: u32, user: Option<&AgentUser>) -> Arc<User> {
        let Self { role, name: agent, .. } = self;
        Arc::new(match user {
            Some(user) => {
                User::of_agent_user(role.as_str(), agent, uid, &user.name, user.is_privileged)
            }
            None => User::of_role(Actor::new(uid, &format!("{ROLE}{role}"), agent)),
        })
    }

    /// Adapts this member's answer for a client that is connected through an agent. To the client,
    /// the agent is the local node. So an answer such as `status` is rewritten to describe the
    /// agent.
    pub(super) fn adapt(&self, answer: &mut Answer) {
        match answer {
            Answer::Reply(_, Ok(Reply::Hello(hello))) => {
                // Report the agent's name, and omit the client's Unix credentials. A client that
                // saw uid 0 there would assume that it may read all keys, but it has only the
                // permissions of the agent's role.
                hello.node = self.name.clone();
                hello.peer = None;
                hello.features.push(AGENT.to_owned());
            }
            Answer::Reply(_, Ok(Reply::Status(status))) => self.adapt_status(status),
            Answer::Reply(header, Ok(Reply::Explain(explain))) => {
                let is = format!("{}, which reports the rest", self.link_to(&header.node));
                explain.facts.insert(0, Fact { what: AGENT.to_owned(), is, ok: true });
            }
            // Report this member's removal from the cluster as a mere shutdown. On `Removed`, the
            // client would give up, although its agent will connect to another member.
            Answer::Reply(_, Err(Failure { code: code @ ErrorCode::Removed, .. }))
            | Answer::Watch(WatchLine::End {
                error: Some(Failure { code: code @ ErrorCode::Removed, .. }),
                ..
            }) => *code = ErrorCode::ShuttingDown,
            Answer::Reply(..) | Answer::Watch(_) => {}
        }
    }

    fn adapt_status(&self, status: &mut Status) {
        status.reason = format!("{}; {}", self.link_to(&status.node), status.reason);
        AGENT.clone_into(&mut status.role);
        status.peers.push(PeerStatus {
            name: std::mem::replace(&mut status.node, self.name.clone()),
            address: status.address.clone(),
            state: if status.ready { PeerState::Up } else { PeerState::Syncing },
            last_contact_ms: Some(0),
            lag: 0,
            disk_full: std::mem::take(&mut status.disk_full),
            reason: None,
            suspicion: None,
            unacked: None,
        });
        status.peers.sort_by(|one, other| one.name.cmp(&other.name));
    }

    fn link_to(&self, member: &NodeName) -> String {
        format!("{} ({ROLE}{}) is connected to {member}", self.name, self.role)
    }
}

/// Accepts the client connections that agents relay to this member, and passes their requests to
/// the event loop.
#[derive(Debug, Clone)]
pub(crate) struct AgentClientAcceptor {
    pub(crate) node: NodeName,
    pub(crate) inputs: mpsc::Sender<ClientInput>,
    pub(crate) budget: Arc<ClientMemoryBudget>,
    pub(crate) writers: TaskTracker,
}

impl AgentClientAcceptor {
    /// Takes one permit from the agent's connection limit, for its link or for one of its client
    /// streams. Returns `None` if a limit is reached.
    pub(crate) fn permit(&self, agent: &ConnectedAgent) -> Option<ConnectionPermit> {
        self.budget.agent_connection(agent.account(), &agent.role)
    }

    /// Whether the connection limit of the agent's role allows `clients` more clients on this node.
    /// A relayed client takes two connection permits: one for its stream in the tunnel, and one as
    /// a client.
    pub(crate) fn admits(&self, agent: &ConnectedAgent, clients: usize) -> bool {
        self.budget.admits(&agent.role, clients.saturating_mul(2))
    }

    /// Serves a new client of the agent. Returns the connection permit for the client's stream, or
    /// the error line to send if a connection limit is reached.
    pub(crate) fn open(
        &self,
        agent: &Arc<ConnectedAgent>,
        uid: u32,
        user: Option<AgentUser>,
        stream: &Arc<ServedStream>,
    ) -> Result<ConnectionPermit, Vec<u8>> {
        let Self { node, inputs, budget, writers } = self.clone();
        let refusal = || too_many(&budget, self.node.clone());
        let permits = self.permit(agent).zip(ClientFlowControl::of_agent(&budget, agent));
        let (permit, flow) = permits.ok_or_else(refusal)?;
        let transport = ClientTransport::Stream(Arc::clone(stream));
        let peer = UnixPeerCredentials::claimed(uid, user);
        let number = CONNECTION.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(connection::serve(transport, peer, flow, number, node, inputs, writers));
        Ok(permit)
    }
}
