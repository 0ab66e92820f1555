//! The state of an agent's link to a member, and the agent's own answers while it has no link.

use bytes::BytesMut;
use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::ops::agents::AGENT;
use distdb_protocol::ops::cluster::{Explain, Fact};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{Check, Health, Hello, Limits, Status};
use distdb_protocol::ops::{self, frame};
use distdb_protocol::sizes;
use distdb_service::metrics::MetricsPage;
use distdb_service::probes::{self, Probe};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::agent::handshake::{
    AgentCredentials, AgentWelcome, NAME_LOST, NAME_TAKEN, OTHER_CLUSTER,
};
use crate::agent::member_search::UplinkErrorsByAddress;
use crate::control::limits::memory_budget::ConnectionPermit;
use crate::control::user_lookup::AgentUser;

/// The maximum number of addresses in the one-line message that says why the agent has no link.
const SUMMARY_ADDRESSES_MAX: usize = 5;

const NO_MEMBER: &str = "is connected to no member";

/// A client connection that has not been handed to the link to a member yet.
#[derive(Debug)]
pub(super) struct ClientAwaitingUplink {
    pub(super) socket: UnixStream,
    pub(super) uid: u32,
    pub(super) user: AgentUser,
    /// The bytes that were read from the client, but neither answered nor forwarded yet.
    pub(super) unsent: BytesMut,
    pub(super) permit: ConnectionPermit,
}

#[derive(Debug, Clone)]
pub(super) struct UplinkState {
    pub(super) name: NodeName,
    cluster: Option<ClusterId>,
    /// The member that this agent is connected to, or `None` if there is none. The pair has the
    /// member's name, and a channel for clients whose connections are to be relayed to it.
    pub(super) link: Option<(NodeName, mpsc::Sender<ClientAwaitingUplink>)>,
    /// When the last link ended, or when the agent started if it has had no link yet.
    pub(super) since: Instant,
    /// Why each address failed in the latest search for a member. Empty while there is a link.
    refusals: UplinkErrorsByAddress,
}

impl UplinkState {
    pub(super) fn new(AgentCredentials { name, enrolled, .. }: &AgentCredentials) -> Self {
        let name = name.clone();
        let cluster = enrolled.as_ref().map(|enrolment| enrolment.cluster);
        Self {
            name,
            cluster,
            link: None,
            since: Instant::now(),
            refusals: UplinkErrorsByAddress::new(),
        }
    }

    pub(super) fn on_linked(
        &mut self,
        welcome: &AgentWelcome,
        clients: mpsc::Sender<ClientAwaitingUplink>,
    ) {
        self.cluster = Some(welcome.cluster);
        self.refusals = UplinkErrorsByAddress::new();
        self.link = Some((welcome.member.clone(), clients));
    }

    pub(super) fn on_unlinked(&mut self, refusals: UplinkErrorsByAddress) {
        if self.link.take().is_some() {
            self.since = Instant::now();
        }
        self.refusals = refusals;
    }

    /// Returns the reason if the cluster has refused this agent permanently.
    pub(super) fn denial(&self) -> Option<&str> {
        self.refusals
            .values()
            .find(|refusal| refusal.is_final)
            .map(|refusal| refusal.reason.as_str())
    }

    pub(super) fn summary(&self) -> String {
        let named = self.refusals.iter().take(SUMMARY_ADDRESSES_MAX);
        let named: Vec<_> =
            named.map(|(at, refusal)| format!("{at}: {}", refusal.reason)).collect();
        match (&self.link, self.denial()) {
            (Some((member, _)), _) => format!("the agent is connected to {member}"),
            (None, Some(denial)) => denial.to_owned(),
            (None, None) if named.is_empty() => "the agent is looking for a member".to_owned(),
            (None, None) => format!("the agent reaches no member ({})", named.join("; ")),
        }
    }

    pub(super) fn answer_probe(&self, probe: Probe) -> Result<String, String> {
        match probe {
            Probe::Metrics => Ok(self.metrics()),
            Probe::Ready if self.link.is_none() => Err(self.summary()),
            Probe::Live | Probe::Ready => Ok(probes::OK.to_owned()),
        }
    }

    fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let help = "Whether the agent is connected to a member.";
        page.gauge("distdb_agent_connected", help, u8::from(self.link.is_some()));
        page.into_text()
    }

    /// Returns the error for a request that can't be forwarded, because there is no link to a
    /// member.
    pub(super) fn refusal(&self) -> Failure {
        match self.denial() {
            Some(denial) => Failure::new(ErrorCode::Denied, denial),
            None => Failure::new(ErrorCode::NotReady, self.summary()).retry_after_ms(100),
        }
    }

    /// Answers a request locally, while there is no link to a member.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need a member")]
    pub(super) fn answer(&self, request: &Request) -> Result<Reply, Failure> {
        let reason = self.summary();
        Ok(match request {
            Request::Hello => Reply::Hello(Box::new(self.hello())),
            Request::Status => Reply::Status(Box::new(self.status())),
            Request::Explain(_) => Reply::Explain(Box::new(self.explain())),
            Request::Live => Reply::Check(Check { ok: true, reason }),
            Request::Ready => Reply::Check(Check { ok: false, reason }),
            Request::Health => Reply::Health(Health { ok: false, reason, backup_age_ms: None }),
            Request::Wait(condition) if self.denial().is_none() => {
                let message = format!("timed out waiting for {condition}: {reason}");
                return Err(Failure::new(ErrorCode::Timeout, message));
            }
            _ => return Err(self.refusal()),
        })
    }

    fn hello(&self) -> Hello {
        let features = [
            "broadcast",
            "causal",
            "raft",
            frame::FEATURE,
            distdb_protocol::key::FEATURE,
            ops::etcd_auth::FEATURE,
            AGENT,
        ];
        Hello {
            protocol: ops::PROTOCOL,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.name.clone(),
            cluster: self.cluster,
            features: features.map(str::to_owned).into(),
            limits: Limits {
                line_bytes: sizes::LINE_BYTES_MAX,
                nesting: ops::line::NESTING_MAX,
                outstanding: ops::OUTSTANDING_MAX,
                key_bytes: sizes::KEY_BYTES_MAX,
                value_bytes: sizes::RAFT_VALUE_BYTES_MAX,
            },
            peer: None,
        }
    }

    fn status(&self) -> Status {
        // Build the `Status` from JSON, so that the omitted fields get their serde defaults. They
        // describe stored data, which an agent doesn't have.
        let status = serde_json::json!({
            "node": self.name, "id": NodeId(0), "cluster": self.cluster, "role": AGENT,
            "ready": false, "reason": self.summary(), "address": "-", "incarnation": 0,
            "term": 0, "commit_index": 0, "applied_index": 0, "revision": 0, "keys": 0,
            "state_hash": "0".repeat(16), "tombstones": 0, "stored_bytes": 0,
            "modes": [], "peers": [],
        });
        serde_json::from_value(status).expect("it has the fields of the first release")
    }

    fn explain(&self) -> Explain {
        let facts = self.refusals.iter().map(|(address, refusal)| Fact {
            what: format!("member {address}"),
            is: refusal.reason.clone(),
            ok: false,
        });
        let has_refusal = |reason| self.refusals.values().any(|refusal| refusal.reason == reason);
        let (is, next) = match self.denial() {
            Some(_) => {
                (NO_MEMBER, "see distdbctl member agents on a member, and distdbctl help agents")
            }
            None if has_refusal(OTHER_CLUSTER) => (
                "belongs to another cluster than the members, probably from before a restore",
                "restart it with a new token from distdbctl member invite --agent ROLE",
            ),
            None if has_refusal(NAME_LOST) => (
                "waits for its name, which another agent has",
                "stop that one, or restart this one with a token from distdbctl member invite \
                 --agent ROLE --name NAME; member revoke would bar both",
            ),
            None if has_refusal(NAME_TAKEN) => (
                "waits for its name, which another agent has",
                "if distdbctl member agents shows that one as connected, choose another --node; \
                 if it is gone for good, distdbctl member revoke ends the wait",
            ),
            None => (
                NO_MEMBER,
                "check the members and the network; if all have moved, add --join HOST:PORT",
            ),
        };
        let verdict = format!("nothing works: the agent {} {is}", self.name);
        Explain { ok: false, verdict, facts: facts.collect(), next: Some(next.to_owned()) }
    }
}
