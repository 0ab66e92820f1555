//! The settings of a node's core.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::{NodeId, NodeName, PublicKey};
use crate::modes::Mode;
use crate::sizes::LOG_KEPT_BYTES;

/// The part of a daemon's flags that its core needs.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's id: of its data directory, or a fresh one.
    pub node: NodeId,
    pub name: NodeName,
    /// The key that it starts with. Once it is a member, its entry says which one it uses.
    pub key: PublicKey,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    /// How often peers hear from this node, at least.
    pub heartbeat_interval: Duration,
    /// A peer that is silent for this long counts as dead.
    pub election_timeout: Duration,
    /// The default mode of a cluster that this node creates.
    pub mode: Mode,
    /// Who votes.
    pub seating: Seating,
    /// Applied entries between two snapshots.
    pub snapshot_every: u64,
    /// How much of the log is kept after a snapshot, in bytes: a member that was away briefly gets
    /// these entries instead of the whole state.
    pub log_kept_bytes: usize,
    /// Memory for writes in causal mode that some members lack, in bytes. A member further behind
    /// gets a state transfer.
    pub causal_log_bytes: usize,
    /// Raft mode's limits for history, quota and log.
    pub keeping: Keeping,
    /// Seeds the random numbers; different at each start.
    pub seed: u64,
    /// Whether the node is traced: then it observes more than logs need.
    pub is_traced: bool,
}

/// How many members vote, and for how long.
#[derive(Debug, Clone, Copy)]
pub struct Seating {
    /// The number of voters in a cluster that this node creates.
    pub seats: usize,
    /// While this node leads, a voter that is away for this long loses its seat to an observer.
    pub seat_after: Duration,
}

impl Seating {
    /// Every member votes.
    pub const ALL: Self = Self { seats: 64, seat_after: Duration::MAX };
}

/// The settings for zones, for members that leave, and for memory. Programs build [`Config`]
/// themselves, so it can't gain fields.
#[derive(Debug, Clone, Default)]
#[doc(hidden)]
pub struct Policy {
    pub profile: Profile,
    /// While this node leads, a voter that has stopped cleanly, or flaps, loses its seat after this
    /// time.
    pub seat_after_stop: Option<Duration>,
    /// The memory that the process may use. Half of what the state leaves may hold the log for
    /// members that are catching up.
    pub memory_bytes: u64,
}

/// The settings of a member that the cluster records, from version 3 on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Profile {
    pub zone: Option<String>,
    /// Unless it votes, it is removed after it has been down for this long; `u64::MAX` is never.
    pub forget_after_ms: Option<u64>,
    /// Recorded from version 4 on, and encoded beside the profile.
    #[serde(skip)]
    pub voting: VotingSettings,
}

/// The settings of a member that concern votes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct VotingSettings {
    /// Whether it has declared that it should not vote.
    pub is_observer: bool,
    /// Its `--seat-after`, if that is given. The record serves only to compare the members.
    pub seat_after_ms: Option<u64>,
}

/// How much history is kept, and the quota for all data.
#[derive(Debug, Clone)]
pub struct Keeping {
    /// Older changes are forgotten.
    pub age: Duration,
    /// The most changes that are kept.
    pub events: u64,
    /// The most bytes that these changes may take.
    pub bytes: u64,
    /// The most bytes for keys and history together; above it, writes are refused. `None` means no
    /// limit.
    pub quota_bytes: Option<u64>,
    /// The most bytes that the log takes before a snapshot shortens it, however large the state is.
    pub log_bytes: u64,
    /// How much of it stays in memory once all members have it, in bytes.
    pub log_memory_bytes: usize,
}

impl Keeping {
    /// As `age`, it stands for one hour, and for 30 days from cluster version 3 on. Its nanosecond
    /// distinguishes it from an hour that was configured.
    #[doc(hidden)]
    pub const AGE_BY_VERSION: Duration = Duration::new(3_600, 1);

    /// The age that applies in a cluster at this version.
    pub(crate) fn age_at(&self, version: u32) -> Duration {
        let is_longer = self.age == Self::AGE_BY_VERSION && version >= 3;
        if is_longer { Duration::from_secs(30 * 24 * 3_600) } else { self.age }
    }

    /// Fits the limits to a disk of this size, which has to hold the log and two snapshots.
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
    /// One hour, and at most 250,000 changes in 256 MiB: half a minute of writes at full speed.
    fn default() -> Self {
        Self {
            age: Duration::from_secs(3_600),
            events: 250_000,
            bytes: 256 * 1024 * 1024,
            quota_bytes: None,
            log_bytes: u64::MAX,
            log_memory_bytes: LOG_KEPT_BYTES / 2,
        }
    }
}
