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
    /// Always false in a dry run.
    pub changed: bool,
    pub voters_before: usize,
    pub voters_after: usize,
    /// How many voters make a quorum after the change.
    pub quorum_after: usize,
    /// How many of the new voters can be reached.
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
    /// The cluster version.
    pub version: u32,
    /// Whether the request has changed anything.
    pub changed: bool,
}

/// A node's diagnostics, for a bug report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its version, settings, status, members, explanation, recent events and end of its log.
    pub report: serde_json::Value,
}

/// Another node leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transferred {
    pub leader: NodeName,
}

/// The mode table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Modes {
    /// In the order of the prefixes. The longest prefix that matches a key decides.
    pub modes: Arc<[ModeRow]>,
    /// For `mode_set`: whether the table was changed. Always false in a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

/// Why reads or writes work, or why they don't.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explain {
    pub ok: bool,
    /// A human-readable line.
    pub verdict: String,
    /// The reasons, in the order in which to check them.
    pub facts: Vec<Fact>,
    /// What to do next; `None` if nothing is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// One fact that helps to explain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// Its subject: `leader`, `quorum`, `peer node2`, `disk`.
    pub what: String,
    /// The subject's state, in words.
    pub is: String,
    /// Whether it is healthy.
    pub ok: bool,
}
