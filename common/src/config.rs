//! The settings of a node's core: the deterministic protocols, without their I/O.

use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName, PublicKey};
use distdb_protocol::modes::Mode;
use distdb_protocol::sizes::LOG_KEPT_BYTES;
use serde::{Deserialize, Serialize};

/// The settings that a node's core needs, taken from the daemon's flags.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's id, read from its data directory or newly generated.
    pub node: NodeId,
    pub name: NodeName,
    /// The public key that the node starts with. Once it is a member, the key in its membership
    /// record counts instead.
    pub key: PublicKey,
    /// The address at which peers reach the node, as `host:port`.
    pub address: String,
    /// The longest interval between two messages from this node to a peer.
    pub heartbeat_interval: Duration,
    /// A peer that is silent for this long counts as dead.
    pub election_timeout: Duration,
    /// The default replication mode (raft, causal or broadcast) of a cluster that this node
    /// creates.
    pub mode: Mode,
    /// How many members are Raft voters, and how long a voter may be absent before it is replaced.
    pub seating: Seating,
    /// The number of applied entries between two snapshots.
    pub snapshot_every: u64,
    /// How many bytes of the Raft log are kept after a snapshot. A member that was away briefly can
    /// catch up from these entries, instead of receiving the whole snapshot.
    pub log_kept_bytes: usize,
    /// How many bytes of memory may hold causal-mode writes that some members have not received
    /// yet. A member that falls further behind catches up by a transfer of the stored data instead.
    pub causal_log_bytes: usize,
    /// The size and age limits for data that Raft replicates: the history of changes, the storage
    /// quota, and the log.
    pub keeping: Keeping,
    /// The seed of the node's random numbers. It must differ at each start.
    pub seed: u64,
    /// Whether the node also emits the detailed events that only trace validation needs.
    pub is_traced: bool,
    pub policy: Policy,
}

/// How many members vote, and when an absent voter is replaced.
#[derive(Debug, Clone, Copy)]
pub struct Seating {
    /// The number of voters in a cluster that this node creates.
    pub seats: usize,
    /// How long a voter may be absent before the leader gives its vote to a non-voting member. The
    /// leader's setting applies.
    pub seat_after: Duration,
}

impl Seating {
    /// The setting with which every member votes in Raft, up to 64 members, and an absent voter is
    /// never replaced.
    pub const ALL: Self = Self { seats: 64, seat_after: Duration::MAX };
}

/// A node's zone, the timeouts for absent members, its memory limit, and who can use its socket.
#[derive(Debug, Clone)]
pub struct Policy {
    pub profile: Profile,
    /// How long this node, as the leader, waits before it replaces a voter that has stopped cleanly
    /// or keeps disconnecting.
    pub seat_after_stop: Option<Duration>,
    /// The memory that the process may use, in bytes. It limits the default quota, the buffers, and
    /// the log entries that are kept for lagging members.
    pub memory_bytes: u64,
    /// How long a member or an agent must be absent before a new one may take its name.
    pub replace_after: Duration,
    pub socket: SocketAudience,
}

/// Who can open a node's control socket, besides root and the daemon's user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketAudience {
    /// The group that can, as an access rule names it: `@name` or `@gid`.
    pub group: Option<String>,
    /// Whether everybody can.
    pub is_open: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            profile: Profile::default(),
            seat_after_stop: None,
            memory_bytes: 0,
            replace_after: Duration::from_secs(30),
            socket: SocketAudience::default(),
        }
    }
}

/// The settings of a member that are recorded in the cluster's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub zone: Option<String>,
    /// While the member is not a voter, it is removed after it has been down for this long.
    /// `u64::MAX` means never.
    pub forget_after_ms: Option<u64>,
    /// The member's settings that affect whether it votes. Serde skips them here, because
    /// the stored format has them separately.
    #[serde(skip)]
    pub voting: VotingSettings,
}

/// The settings of a member that affect which members vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VotingSettings {
    /// Whether the member has declared itself an observer, which should not vote.
    pub is_observer: bool,
    /// The member's `--seat-after`, if set: how long a voter may be absent before it is replaced.
    /// It is recorded only to warn the operator if members have different values.
    pub seat_after_ms: Option<u64>,
}

/// Raft mode's limits for the history, the log, and the total size of the data.
#[derive(Debug, Clone)]
pub struct Keeping {
    /// Changes older than this are compacted from the history.
    pub age: Duration,
    /// The maximum number of changes in the history.
    pub events: u64,
    /// The maximum size of the history, in bytes.
    pub bytes: u64,
    /// The most bytes for keys and history together; above it, writes are refused. `None` means no
    /// limit.
    pub quota_bytes: Option<u64>,
    /// Whether `quota_bytes` is a default, which yields to other members' flags and to the memory.
    pub is_quota_default: bool,
    /// Whether `bytes` is a default, which yields to other members' flags.
    pub is_history_default: bool,
    /// The most bytes that the log takes before a snapshot shortens it, however large the state is.
    pub log_bytes: u64,
    /// How many bytes of the log stay in memory after all members have received them.
    pub log_memory_bytes: usize,
}

impl Keeping {
    /// Caps the history size, the quota and the Raft log size at fractions of `disk_bytes`, so that
    /// the log and two snapshots fit on the disk.
    #[must_use]
    pub fn on(self, disk_bytes: u64) -> Self {
        Self {
            bytes: self.bytes.min(disk_bytes / 16),
            quota_bytes: self.quota_bytes.map(|quota| quota.min(disk_bytes / 4)),
            log_bytes: self.log_bytes.min(disk_bytes / 8),
            ..self
        }
    }
}

impl Default for Keeping {
    /// Keeps one hour of history, but at most 250,000 changes and 256 MiB. That is half a minute of
    /// writes at full speed.
    fn default() -> Self {
        Self {
            age: Duration::from_secs(3_600),
            events: 250_000,
            bytes: 256 * 1024 * 1024,
            quota_bytes: None,
            is_quota_default: false,
            is_history_default: false,
            log_bytes: u64::MAX,
            log_memory_bytes: LOG_KEPT_BYTES / 2,
        }
    }
}

/// A member's own limits for history and quota, from which [`crate::cluster::limits`] chooses the
/// cluster's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageLimits {
    /// The member's `--history-size`, lowered if its disk is too small for that.
    pub history_bytes: u64,
    /// The member's `--history-events`.
    pub history_events: u64,
    /// The member's `--quota`, lowered if its disk is too small for that; `None` means no limit.
    pub quota_bytes: Option<u64>,
    /// Releases before 0.8.0 omit the last three fields. Their hello must still be readable, so that
    /// it is refused for its version.
    #[serde(default)]
    pub memory_bytes: u64,
    #[serde(default)]
    pub is_quota_default: bool,
    #[serde(default)]
    pub is_history_default: bool,
}

impl From<&Config> for StorageLimits {
    fn from(Config { keeping, policy, .. }: &Config) -> Self {
        Self {
            history_bytes: keeping.bytes,
            history_events: keeping.events,
            quota_bytes: keeping.quota_bytes,
            memory_bytes: policy.memory_bytes,
            is_quota_default: keeping.is_quota_default,
            is_history_default: keeping.is_history_default,
        }
    }
}
