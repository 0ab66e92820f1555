//! The replies that describe a node, its peers, and the client protocol.

use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::identity::{ClusterId, NodeId, NodeName};
use crate::modes::ModeRow;
use crate::ops::agents::AgentCounts;
use crate::ops::placement::ZoneStatus;
use crate::ops::usage::Usage;

/// The node's identity, features and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The version of the client protocol.
    pub protocol: u32,
    /// The version of `distdbd`.
    pub version: String,
    pub node: NodeName,
    /// The cluster id, once the node has one.
    pub cluster: Option<ClusterId>,
    /// The names of the features that the node supports. They include its replication modes,
    /// `fences` (the cluster's version accepts that field), `faults` (fault injection is enabled),
    /// `frames` (values can be sent as raw bytes) and `binary_keys` (keys need not be text).
    pub features: Vec<String>,
    pub limits: Limits,
    /// The credentials of the requesting client, as reported by the kernel.
    pub peer: Option<PeerCredentials>,
}

/// The limits that a node enforces on its clients' requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum length of a line, in bytes.
    pub line_bytes: usize,
    /// The deepest nesting of JSON in a line.
    pub nesting: usize,
    /// The maximum number of open requests per connection.
    pub outstanding: usize,
    /// The maximum length of a key, in bytes.
    pub key_bytes: usize,
    /// The maximum length of a value, in bytes.
    pub value_bytes: usize,
}

/// The credentials of a client's process, read with `SO_PEERCRED` when it connects. The pid is only
/// for information, because pids are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCredentials {
    pub uid: u32,
    pub gid: u32,
    pub pid: i32,
}

/// The state of a node and its peers. A node reports it even while it is not ready.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    pub node: NodeName,
    pub id: NodeId,
    /// The cluster id, once the node has one.
    pub cluster: Option<ClusterId>,
    /// The address at which peers reach the node, as `host:port`.
    pub address: String,
    /// How many times the node has started with this data directory.
    pub incarnation: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `observer` or `agent`; `none` in a broadcast
    /// cluster, which has no roles.
    pub role: String,
    /// The leader, as far as this node knows; `None` if it has not heard from the leader for an
    /// election timeout.
    pub leader: Option<NodeName>,
    /// The time since this node last heard from the leader; `None` if this node is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_contact_ms: Option<u64>,
    /// The current Raft term; 0 without a Raft log.
    pub term: u64,
    /// The index of the last committed entry; 0 without a Raft log.
    pub commit_index: u64,
    /// The index of the last applied entry; 0 without a Raft log.
    pub applied_index: u64,
    /// The index of the last entry in the log; 0 without a Raft log.
    #[serde(default)]
    pub last_index: u64,
    /// The index of the last entry that the newest snapshot covers.
    #[serde(default)]
    pub snapshot_index: u64,
    /// The store's revision, which counts the operations that changed data. In broadcast mode, this
    /// is the node's Lamport clock.
    pub revision: u64,
    /// A hash of the state, as 16 hexadecimal digits. It is equal on nodes with the same state.
    pub state_hash: String,
    pub ready: bool,
    /// Why the node is ready, or why it is not.
    pub reason: String,
    /// The mode table, which assigns a replication mode to each key prefix.
    pub modes: Arc<[ModeRow]>,
    /// All other members, in the order of their names.
    pub peers: Vec<PeerStatus>,
    /// The number of existing keys.
    pub keys: u64,
    /// The number of tombstones: markers that the node keeps for deleted keys.
    pub tombstones: u64,
    /// The total size of the stored keys and values, in bytes, without the overhead of the data
    /// structure that holds them.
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
    /// The status of causal mode; absent if the node does not run that mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub causal: Option<CausalStatus>,
    /// The status of raft mode; absent if the node does not run that mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft: Option<RaftStatus>,
    /// How well this node keeps up with the Raft log. Absent if there is no Raft log.
    ///
    /// A `stalled` node may still serve its clients: the field `ready` can stay true as long as the
    /// node applies log entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<MemberProgress>,
    /// The peers that are connected, but can't store or apply Raft log entries. In the field
    /// `peers`, they have the state `syncing`, like healthy peers that are catching up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled: Vec<NodeName>,
    /// This node's zone, once the cluster has recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The zones of the cluster; absent if no member has a zone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneStatus>,
    /// How many agents (nodes that only relay requests to members) are connected, and how many are
    /// not. Omitted if there are no agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agents: Option<AgentCounts>,
    /// The latest revision at which the timestamps of stored changes jump back by more than 10 s,
    /// because a wall clock was wrong. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_set_back: Option<ClockSetBack>,
    /// The size limits of the history of changes. Reported only once the history has reached one of
    /// them. These are the leader's limits, or this node's own if it does not know the leader's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_limits: Option<HistoryLimits>,
    /// What takes this node's space. A node of release 0.8.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
}

/// The limits of the history. Its oldest changes are compacted when it exceeds either limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryLimits {
    /// The maximum number of changes that the history keeps.
    pub events: u64,
    /// The maximum total size of the changes that the history keeps, in bytes. The storage quota
    /// may lower this limit.
    pub bytes: u64,
}

impl HistoryLimits {
    /// Creates the history's limits for a `status` answer. Clients only parse answers, so only the
    /// daemon needs this.
    #[doc(hidden)]
    pub fn new(events: u64, bytes: u64) -> Self {
        Self { events, bytes }
    }
}

/// A revision at which the timestamps in the history of changes jump backwards, because a wall
/// clock was wrong. Reading the keys as of a given time may then pick the wrong revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockSetBack {
    /// The revision at which the clock jumped back: its recorded time is earlier than that of the
    /// revision before it.
    pub revision: u64,
    /// How far the timestamps went backwards, in milliseconds.
    pub by_ms: u64,
}

/// Formats a warning that reading the keys as of a given time may pick the wrong revision.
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
    /// Returns the bytes of the quota that raft mode uses. For a node that does not say, it returns
    /// those of all modes.
    pub fn raft_used_bytes(&self) -> u64 {
        let all = self.raft.as_ref().map_or(0, |raft| raft.quota_used_bytes);
        let of_others = |usage: &Usage| usage.causal_bytes + usage.broadcast_bytes;
        all.saturating_sub(self.usage.as_ref().map_or(0, of_others))
    }

    /// Returns how well `peer`, which is one of `peers`, keeps up with the cluster.
    pub fn progress_of(&self, peer: &PeerStatus) -> MemberProgress {
        match peer.state {
            PeerState::Up => MemberProgress::CaughtUp,
            PeerState::Syncing if self.stalled.contains(&peer.name) => MemberProgress::Stalled,
            PeerState::Syncing => MemberProgress::CatchingUp,
            PeerState::Down => MemberProgress::Down,
        }
    }
}

/// How well a member keeps up, judged by what it has recently stored and applied. The variants are
/// ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberProgress {
    /// The member has all Raft log entries that were committed up to a few seconds ago.
    CaughtUp,
    /// The member lacks Raft log entries that were committed more than a few seconds ago, or it
    /// knows no leader and so can't tell.
    CatchingUp,
    /// The member is connected, but can't store or apply entries.
    Stalled,
    /// The member is not connected.
    Down,
}

impl MemberProgress {
    /// Returns the words for this state in a sentence, as in "node2 is catching up".
    pub fn in_words(self) -> &'static str {
        match self {
            Self::CaughtUp => "caught up",
            Self::CatchingUp => "catching up",
            Self::Stalled => "stalled",
            Self::Down => "down",
        }
    }
}

/// The status of raft mode: its history, quota, leases, locks and versions.
///
/// A node of version 0.1 does not report `quota_used_bytes`, `seats` or any later field. Those
/// fields are then 0 or empty, and serializing omits them. To detect such a node, check whether
/// [`Self::known_version`] returns `None`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RaftStatus {
    /// The oldest revision that has not been compacted.
    pub floor: u64,
    /// The number of changes in the history.
    pub history_events: u64,
    /// The size of the history in bytes, without the current keys.
    pub history_bytes: u64,
    /// The storage quota for keys and history together, in bytes, if there is one. It is the
    /// cluster's, as far as this node knows.
    pub quota_bytes: Option<u64>,
    /// How much of the quota is in use, in bytes.
    #[serde(default)]
    pub quota_used_bytes: u64,
    /// The number of active leases.
    pub leases: u64,
    /// The number of lock claims, both those that hold a lock and those that wait for one.
    pub claims: u64,
    /// The number of idempotency keys (the `once` field of writes) that are stored to detect
    /// retries.
    pub once_ids: u64,
    /// The current reading of the clock that expires leases, in milliseconds. It is not wall time:
    /// it is replicated through the Raft log, and stands still while there are no writes and no
    /// leases.
    pub log_ms: u64,
    /// The configured number of voters.
    #[serde(default)]
    pub seats: usize,
    /// The cluster version, which determines the features that the members may use.
    #[serde(default)]
    pub cluster_version: u32,
    /// The newest cluster version that this node supports.
    #[serde(default)]
    pub node_version: u32,
    /// During an upgrade: the members that keep the cluster version from rising, because they are
    /// down or still run an older release.
    #[serde(default)]
    pub held_back_by: Vec<NodeName>,
}

impl RaftStatus {
    /// Returns the cluster version; `None` if the node is too old to report one.
    pub fn known_version(&self) -> Option<u32> {
        Some(self.cluster_version).filter(|version| *version > 0)
    }
}

// Not derived, because that would write zeros for the fields that an old node has not reported.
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
    /// The address at which other nodes reach the peer, as `host:port`.
    pub address: String,
    pub state: PeerState,
    /// The time since this node last received anything from the peer; `None` if nothing has come
    /// since this node started.
    pub last_contact_ms: Option<u64>,
    /// The replication lag between this node and the peer. On a Raft leader: the number of
    /// writes that the peer lacks. In broadcast mode, it is the reverse: the number of the peer's
    /// writes that this node has missed since the peer last started. A sync resets that number to
    /// 0.
    pub lag: u64,
    /// Whether the peer's disk is full, according to its latest report.
    #[serde(default)]
    pub disk_full: bool,
    /// Why the peer is down, if that is known: `connection refused`, for example.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The failure detector's view of the peer; only in causal mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspicion: Option<Suspicion>,
    /// In causal mode: the number of writes that the peer has not acknowledged yet. This node keeps
    /// them until it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unacked: Option<u64>,
}

impl PeerStatus {
    /// Returns whether the link to the peer seems to work in one direction only: the peer is down,
    /// and its last report said that it does not receive this node's messages.
    pub fn is_one_way(&self) -> bool {
        let is_deaf = self.suspicion.as_ref().is_some_and(|view| view.hears_us == Some(false));
        is_deaf && self.state == PeerState::Down
    }

    /// Returns the number of writes that the peer lacks, summed over all replication modes. Returns
    /// `None` if the peer is down. The count may then be wrong, because a new leader learns a
    /// peer's log position only from that peer.
    pub fn behind(&self) -> Option<u64> {
        (self.state != PeerState::Down).then(|| self.lag + self.unacked.unwrap_or(0))
    }
}

/// The failure detector's view of a peer, in causal mode. When a peer is suspected to have failed,
/// other nodes relay its writes for it. A suspicion never changes data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The phi value of the accrual failure detector. For example, 3 means a 1 in 1,000 chance that
    /// suspecting the peer is a mistake.
    pub level: f64,
    pub suspected: bool,
    /// The time since the failure detector last began or stopped suspecting the peer, in
    /// milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Whether the peer receives this node's messages, according to its latest report. False means
    /// a one-way link: the report got here, but this node's messages did not reach the peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hears_us: Option<bool>,
}

/// The status of causal mode on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalStatus {
    /// The node's vector clock: the writes that it has seen, in the format of a reply's `context`.
    pub clock: String,
    /// The node's Lamport clock. Replies in causal mode report it as their `revision`.
    pub lamport: u64,
    /// The number of existing keys.
    pub keys: u64,
    /// The number of keys with siblings (concurrent values) that a client has to resolve.
    pub conflicts: u64,
    /// The number of causal-mode writes that this node keeps for resending, because some member has
    /// not acknowledged them yet.
    pub log_writes: u64,
    /// The size in bytes of the causal-mode writes that this node keeps for resending.
    pub log_bytes: u64,
    /// The number of received writes that wait for earlier writes on which they depend.
    pub waiting: u64,
    /// The peer from which this node is copying causal-mode state to catch up, if such a transfer
    /// is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub syncing: Option<NodeName>,
}

/// Whether a peer is connected and caught up, as seen by this node.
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
    /// Returns the state's name in the client protocol, such as `up`.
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
    /// All members, including this node.
    pub members: Vec<MemberStatus>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    pub id: NodeId,
    pub name: NodeName,
    /// The address at which peers reach the member, as `host:port`.
    pub address: String,
    /// `leader`, `follower`, `learner` or `observer`; `none` in a broadcast cluster.
    pub role: String,
    pub state: PeerState,
    /// The member's public key. Nodes of version 0.1 have no keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The member's next public key, during a key rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_key: Option<String>,
}

/// The reply to the `health` operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Whether the check passed.
    pub ok: bool,
    /// A human-readable reason.
    pub reason: String,
    /// The time since a backup was last stored; `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_age_ms: Option<u64>,
}

/// The reply to the `live` and `ready` operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Whether the check passed.
    pub ok: bool,
    /// A human-readable reason.
    pub reason: String,
}
