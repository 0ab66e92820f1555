//! Answers about the whole cluster: its members, its modes, and its health.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::identity::NodeName;
use crate::modes::ModeRow;

/// How a change of the members affects, or would affect, the quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChanged {
    /// The member that is removed or promoted.
    pub member: NodeName,
    /// Whether the membership was changed. Always false in a dry run.
    pub changed: bool,
    pub voters_before: usize,
    pub voters_after: usize,
    /// How many voters make a quorum after the change.
    pub quorum_after: usize,
    /// How many of the `voters_after` voters are reachable.
    pub reachable_after: usize,
    /// Whether writes still work after the change.
    pub safe: bool,
    /// A human-readable summary.
    pub summary: String,
}

/// The settings of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The configured number of voters.
    pub seats: usize,
    /// The current number of voters.
    pub voters: usize,
    /// The cluster version, a number that decides which features and data formats the members use.
    pub version: u32,
    /// Whether the request has changed the cluster's settings.
    pub changed: bool,
}

/// A node's diagnostics, for a bug report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The node's version, settings, status, members, `explain` result and recent events, and the
    /// end of its log.
    pub report: serde_json::Value,
}

/// The answer to `transfer_leader`: another node is now the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transferred {
    pub leader: NodeName,
}

/// The answer that lists the mode table: the key prefixes, each with its replication mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Modes {
    /// The rows, sorted by prefix. The longest prefix that matches a key decides its mode.
    pub modes: Arc<[ModeRow]>,
    /// Whether a `mode_set` request has changed a prefix's replication mode. Always false in a dry
    /// run, and omitted for other requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

/// Why reads or writes work, or why they don't.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explain {
    pub ok: bool,
    /// A human-readable summary of the result.
    pub verdict: String,
    /// The individual findings, such as the state of the leader or the disk, in the order in which
    /// an operator should check them.
    pub facts: Vec<Fact>,
    /// What to do next; `None` if nothing is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// One finding in the answer to `explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// What the fact is about, such as `leader`, `quorum`, `peer node2` or `disk`.
    pub what: String,
    /// The state of the component that `what` names, in words.
    pub is: String,
    /// Whether the component that `what` names is healthy.
    pub ok: bool,
}
