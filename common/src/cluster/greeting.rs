//! The optional fields that members add to the hello, the first frame of a peer connection. Nodes
//! of version 0.2.0 ignore them.

use serde::{Deserialize, Serialize};

use crate::cluster::generation::Generation;
use crate::cluster::hello::Hello;
use crate::config::Keeping;

/// A random number that a daemon picks at startup, to distinguish two processes of the same member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[doc(hidden)]
pub struct DaemonIncarnationId(pub u64);

/// A member's limits for history and quota. While a member leads, its limits apply to all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct StorageLimits {
    /// The member's `--history-size`, lowered if its disk is too small for that.
    pub history_bytes: u64,
    /// The member's `--history-events`.
    pub history_events: u64,
    /// The member's `--quota`, lowered if its disk is too small for that; `None` means no limit.
    pub quota_bytes: Option<u64>,
}

impl From<&Keeping> for StorageLimits {
    fn from(keeping: &Keeping) -> Self {
        Self {
            history_bytes: keeping.bytes,
            history_events: keeping.events,
            quota_bytes: keeping.quota_bytes,
        }
    }
}

/// The handshake message of a peer connection: a [`Hello`], plus optional fields that later
/// releases added. A receiver ignores fields that it does not know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Greeting {
    #[serde(flatten)]
    pub hello: Hello,
    /// The sender's last Raft log index, divided by 2^31. `distdbd recover` advances the index by
    /// at least 2^31, so a sender that has missed a recovery has a lower number than the recovered
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Generation>,
    /// Whether the sender wants only a summary of the receiver's Raft log and members
    /// ([`Knowledge`](crate::cluster::survey::Knowledge)), instead of a full diagnostic report.
    /// Applies only to a connection that requests such a report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_knowledge: bool,
    /// Identifies the sender's process; `None` before version 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub process: Option<DaemonIncarnationId>,
    /// Whether the sender has found another process running with its node id, and therefore stays
    /// out of the cluster. It then connects only to report that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub is_excluded: bool,
    /// The sender's limits for history and quota; `None` before version 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub limits: Option<StorageLimits>,
    /// Whether the sender understands the messages of incremental repair in broadcast mode. Other
    /// nodes must not be sent those messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub repairs_incrementally: bool,
}

impl Greeting {
    /// Creates a greeting without any optional fields.
    pub fn of(hello: Hello) -> Self {
        Self {
            hello,
            generation: None,
            asks_knowledge: false,
            process: None,
            is_excluded: false,
            limits: None,
            repairs_incrementally: false,
        }
    }

    /// Whether the sender of this greeting has missed a `distdbd recover` that this node has gone
    /// through. `ours` is this node's [`Generation`], which each recovery raises.
    ///
    /// Use this only for a sender that this node has never heard of. A known member may have a
    /// lower generation just because it lags behind.
    pub fn is_left_behind_by(&self, ours: Option<Generation>) -> bool {
        ours.zip(self.generation).is_some_and(|(ours, theirs)| ours.has_left_behind(theirs))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use distdb_protocol::identity::{
        ClusterId, Incarnation, Keys, NAME_BYTES_MAX, NodeId, PublicKey,
    };
    use distdb_protocol::modes::Mode;
    use distdb_protocol::term::Index;

    use super::*;
    use crate::cluster::hello::{ADDRESS_BYTES_MAX, HELLO_BYTES_MAX, Purpose};
    use crate::peer::frame::{self, Kind};

    #[test]
    fn the_longest_greeting_fits_and_reads_as_a_plain_hello() {
        let greeting = longest();
        let mut bytes = Vec::new();
        frame::encode_json(Kind::Hello, &greeting, &mut bytes);
        let frame = frame::decode(&bytes, HELLO_BYTES_MAX).expect("it fits").expect("complete");
        assert_eq!(frame.json::<Hello>().as_ref(), Ok(&greeting.hello));
        assert_eq!(frame.json(), Ok(greeting));
    }

    #[test]
    fn a_plain_hello_reads_as_a_greeting() {
        let hello = longest().hello;
        let json = serde_json::to_string(&hello).expect("strings and numbers");
        assert_eq!(serde_json::from_str(&json).ok(), Some(Greeting::of(hello)));
    }

    fn longest() -> Greeting {
        let key = PublicKey([255; 32]);
        let hello = Hello {
            protocol_min: u32::MAX,
            protocol_max: u32::MAX,
            cluster: Some(ClusterId(1)),
            node: NodeId(1),
            name: "n".repeat(NAME_BYTES_MAX).parse().expect("a name"),
            keys: Keys { current: key, next: Some(key) },
            address: "a".repeat(ADDRESS_BYTES_MAX),
            incarnation: Incarnation(u64::MAX),
            epoch: u64::MAX,
            mode: Mode::Broadcast,
            purpose: Purpose::Messages,
            heartbeat: Duration::MAX,
            clock: u64::MAX,
        };
        Greeting {
            hello,
            generation: Generation::of(Index(u64::MAX)),
            asks_knowledge: true,
            process: Some(DaemonIncarnationId(u64::MAX)),
            is_excluded: true,
            limits: Some(StorageLimits {
                history_bytes: u64::MAX,
                history_events: u64::MAX,
                quota_bytes: Some(u64::MAX),
            }),
            repairs_incrementally: true,
        }
    }
}
