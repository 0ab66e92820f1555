//! Answers about a node, its peers, and the protocol.

use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::identity::{ClusterId, NodeId, NodeName};
use crate::modes::ModeRow;
use crate::ops::agents::AgentCounts;
use crate::ops::placement::ZoneStatus;

/// The node's identity, features and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The version of this protocol.
    pub protocol: u32,
    /// The version of `distdbd`.
    pub version: String,
    pub node: NodeName,
    /// The cluster id, once the node has one.
    pub cluster: Option<ClusterId>,
    /// The replication modes, `faults` if these are enabled, and `frames` and `binary_keys` if these
    /// are accepted.
    pub features: Vec<String>,
    pub limits: Limits,
    /// The credentials of the client that asks, as reported by the kernel.
    pub peer: Option<PeerCredentials>,
}

/// The limits of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum line length.
    pub line_bytes: usize,
    /// The deepest nesting of JSON in a line.
    pub nesting: usize,
    /// The maximum number of open requests per connection.
    pub outstanding: usize,
    /// The maximum key length.
    pub key_bytes: usize,
    /// The maximum value length.
    pub value_bytes: usize,
}

/// `SO_PEERCRED`, read at connect. The pid is only for information: it may be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCredentials {
    pub uid: u32,
    pub gid: u32,
    pub pid: i32,
}

/// The state of a node and its peers; answered at any time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    pub node: NodeName,
    pub id: NodeId,
    /// The cluster id, once the node has one.
    pub cluster: Option<ClusterId>,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    /// How often it has started with its data directory.
    pub incarnation: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `observer` or `agent`; `none` in a broadcast
    /// cluster, which has no roles.
    pub role: String,
    /// The leader, as far as this node knows; `None` after an election timeout without a message
    /// from it.
    pub leader: Option<NodeName>,
    /// Time since this node last heard from the leader; `None` if it leads itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_contact_ms: Option<u64>,
    /// The Raft term; 0 without a log.
    pub term: u64,
    /// The last committed entry; 0 without a log.
    pub commit_index: u64,
    /// The last applied entry; 0 without a log.
    pub applied_index: u64,
    /// The last entry of the log; 0 without a log.
    #[serde(default)]
    pub last_index: u64,
    /// The last entry in the newest snapshot.
    #[serde(default)]
    pub snapshot_index: u64,
    /// Counts the operations that changed the state. In broadcast mode, the node's Lamport clock.
    pub revision: u64,
    /// 16 hexadecimal digits; equal on nodes with the same state.
    pub state_hash: String,
    pub ready: bool,
    /// Why it is ready, or not yet.
    pub reason: String,
    /// The mode table.
    pub modes: Arc<[ModeRow]>,
    /// All other members, in the order of their names.
    pub peers: Vec<PeerStatus>,
    /// The number of existing keys.
    pub keys: u64,
    /// The number of deletions that are remembered.
    pub tombstones: u64,
    /// The size of keys and values, in bytes, without the overhead of the map.
    pub stored_bytes: u64,
    /// The size of the log in memory, in bytes.
    #[serde(default)]
    pub log_bytes: u64,
    /// The size of the log's files on the disk, in bytes.
    #[serde(default)]
    pub wal_bytes: u64,
    /// Whether the disk is too full for writes.
    #[serde(default)]
    pub disk_full: bool,
    /// Only where causal mode runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub causal: Option<CausalStatus>,
    /// Only where raft mode runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft: Option<RaftStatus>,
    /// This node's progress; absent without a log, and before version 0.4.0. A stalled node is
    /// still `ready` as long as it applies entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<MemberProgress>,
    /// The peers that are stalled. Their state is `syncing`, like that of peers that catch up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled: Vec<NodeName>,
    /// This node's zone, once the cluster has recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// All zones, if any member has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneStatus>,
    /// The agents, if there are any, and all connected members run version 0.5.0 or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agents: Option<AgentCounts>,
    /// The last time that the times in history go backwards by more than 10 s, if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_set_back: Option<ClockSetBack>,
    /// The limits for the history, if it has reached one of them. They are the leader's, or this
    /// node's own if it does not know those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_limits: Option<HistoryLimits>,
}

/// Older changes are compacted when the history exceeds either limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryLimits {
    /// The number of changes.
    pub events: u64,
    /// Their size, which the quota may lower.
    pub bytes: u64,
}

impl HistoryLimits {
    /// For the daemon.
    #[doc(hidden)]
    pub fn new(events: u64, bytes: u64) -> Self {
        Self { events, bytes }
    }
}

/// A step backwards in the recorded times. A clock was wrong before it, or after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockSetBack {
    /// The first revision after it.
    pub revision: u64,
    /// Its size.
    pub by_ms: u64,
}

/// The warning for somebody who has given a time.
impl std::fmt::Display for ClockSetBack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let by = humantime::format_duration(std::time::Duration::from_secs(self.by_ms / 1_000));
        write!(
            f,
            "a clock was wrong: the recorded times go back by {by} at revision {}, so a time may \
             select the wrong state; check the result, or give a revision",
            self.revision
        )
    }
}

impl Status {
    /// The progress of one of the `peers`.
    pub fn progress_of(&self, peer: &PeerStatus) -> MemberProgress {
        match peer.state {
            PeerState::Up => MemberProgress::CaughtUp,
            PeerState::Syncing if self.stalled.contains(&peer.name) => MemberProgress::Stalled,
            PeerState::Syncing => MemberProgress::CatchingUp,
            PeerState::Down => MemberProgress::Down,
        }
    }
}

/// Whether a member works, by what it has recently stored and applied. Worse is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberProgress {
    /// The member has what was committed a few seconds ago.
    CaughtUp,
    /// The member lacks older entries, or has no leader to compare itself with.
    CatchingUp,
    /// The member is connected, but can't store or apply entries.
    Stalled,
    /// The member is not connected.
    Down,
}

impl MemberProgress {
    /// The state in a sentence: "node2 is catching up".
    pub fn in_words(self) -> &'static str {
        match self {
            Self::CaughtUp => "caught up",
            Self::CatchingUp => "catching up",
            Self::Stalled => "stalled",
            Self::Down => "down",
        }
    }
}

/// What a node holds in raft mode beyond keys.
///
/// A node of version 0.1 does not send `quota_used_bytes`, nor the fields from `seats` on. They are
/// 0 or empty then, and are not serialized: see [`Self::known_version`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RaftStatus {
    /// The oldest revision that is kept.
    pub floor: u64,
    /// The number of changes that are kept.
    pub history_events: u64,
    /// Their size in bytes, without the current keys.
    pub history_bytes: u64,
    /// The limit for keys and history together, if there is one. It is the leader's, or this
    /// node's own if it does not know the leader's.
    pub quota_bytes: Option<u64>,
    /// How much of the quota is in use, in bytes.
    #[serde(default)]
    pub quota_used_bytes: u64,
    /// The number of active leases.
    pub leases: u64,
    /// The number of claims to locks, granted or not.
    pub claims: u64,
    /// The number of `once` ids that are remembered.
    pub once_ids: u64,
    /// The clock that leases use, in milliseconds. It stops while there are no writes and no
    /// leases.
    pub log_ms: u64,
    /// The configured number of voters.
    #[serde(default)]
    pub seats: usize,
    /// The cluster version.
    #[serde(default)]
    pub cluster_version: u32,
    /// The newest cluster version that this node supports.
    #[serde(default)]
    pub node_version: u32,
    /// During an upgrade: the members that are down or not yet upgraded.
    #[serde(default)]
    pub held_back_by: Vec<NodeName>,
}

impl RaftStatus {
    /// The cluster's version; `None` if the node is too old to have one.
    pub fn known_version(&self) -> Option<u32> {
        Some(self.cluster_version).filter(|version| *version > 0)
    }
}

// A derived writer would turn what an old node has not reported into zeros.
impl Serialize for RaftStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            floor,
            history_events,
            history_bytes,
            quota_bytes,
            quota_used_bytes,
            leases,
            claims,
            once_ids,
            log_ms,
            seats,
            cluster_version,
            node_version,
            held_back_by,
        } = self;
        let mut map = serializer.serialize_map(None)?;
        let is_complete = self.known_version().is_some();
        map.serialize_entry("floor", floor)?;
        map.serialize_entry("history_events", history_events)?;
        map.serialize_entry("history_bytes", history_bytes)?;
        if let Some(quota_bytes) = quota_bytes {
            map.serialize_entry("quota_bytes", quota_bytes)?;
        }
        if is_complete {
            map.serialize_entry("quota_used_bytes", quota_used_bytes)?;
        }
        map.serialize_entry("leases", leases)?;
        map.serialize_entry("claims", claims)?;
        map.serialize_entry("once_ids", once_ids)?;
        map.serialize_entry("log_ms", log_ms)?;
        if is_complete {
            map.serialize_entry("seats", seats)?;
            map.serialize_entry("cluster_version", cluster_version)?;
            map.serialize_entry("node_version", node_version)?;
            map.serialize_entry("held_back_by", held_back_by)?;
        }
        map.end()
    }
}

/// The state of a peer, as seen by this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    pub name: NodeName,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    pub state: PeerState,
    /// Time since its last frame; `None` if there was none since this node started.
    pub last_contact_ms: Option<u64>,
    /// In broadcast mode: writes of the peer's current incarnation that this node has not received;
    /// a sync sets it to 0. In raft mode, at the leader: entries that the peer does not have yet.
    pub lag: u64,
    /// Whether its disk is full, by its latest report.
    #[serde(default)]
    pub disk_full: bool,
    /// Why it is down, if that is known: `connection refused`, for example.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Only where causal mode runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspicion: Option<Suspicion>,
    /// Only where causal mode runs: writes that are kept until the peer has acknowledged them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unacked: Option<u64>,
}

impl PeerStatus {
    /// Whether its link was given up after it had reported that it does not hear this node.
    pub fn is_one_way(&self) -> bool {
        let is_deaf = self.suspicion.as_ref().is_some_and(|it| it.hears_us == Some(false));
        is_deaf && self.state == PeerState::Down
    }

    /// The writes that it lacks in all modes. Of one that is down, a new leader can't know that.
    pub fn behind(&self) -> Option<u64> {
        (self.state != PeerState::Down).then(|| self.lag + self.unacked.unwrap_or(0))
    }
}

/// The failure detector's view of a peer. It never changes data: it only makes other nodes pass on
/// what the peer may not be able to send.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Phi: the probability that the suspicion is wrong is ten to the power of minus phi.
    pub level: f64,
    pub suspected: bool,
    /// Time since `suspected` last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Whether the peer hears this node, by its latest report. If not, the link works, or last
    /// worked, in only one direction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hears_us: Option<bool>,
}

/// What a node holds in causal mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalStatus {
    /// The writes that it has seen, as in the `context` of its answers.
    pub clock: String,
    /// The Lamport clock, which is the revision of causal mode.
    pub lamport: u64,
    /// The number of existing keys.
    pub keys: u64,
    /// The number of keys with siblings that a client has to resolve.
    pub conflicts: u64,
    /// The number of writes that are kept because a member has not acknowledged them yet.
    pub log_writes: u64,
    /// The size of these writes, in bytes.
    pub log_bytes: u64,
    /// The number of writes that wait for others that they depend on.
    pub waiting: u64,
    /// The peer whose state is being transferred to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub syncing: Option<NodeName>,
}

/// The state of a peer, as seen by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerState {
    /// Connected and caught up.
    Up,
    /// Connected, but catching up or stalled.
    Syncing,
    Down,
}

impl PeerState {
    /// The state as the protocol spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Syncing => "syncing",
            Self::Down => "down",
        }
    }
}

/// The members of the cluster, in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// This node included.
    pub members: Vec<MemberStatus>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    pub id: NodeId,
    pub name: NodeName,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    /// `leader`, `follower`, `learner` or `observer`; `none` in a broadcast cluster.
    pub role: String,
    pub state: PeerState,
    /// Its public key. Nodes of version 0.1 have no keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// Its next key, during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_key: Option<String>,
}

/// The answer of `health`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Whether the check passed.
    pub ok: bool,
    /// A human-readable reason.
    pub reason: String,
    /// Time since a backup was last stored; `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_age_ms: Option<u64>,
}

/// The answer of `live` and `ready`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Whether the check passed.
    pub ok: bool,
    /// A human-readable reason.
    pub reason: String,
}
