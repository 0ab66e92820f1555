//! Trace validation: every step of the implementation must be allowed by the specifications in
//! `spec/`.
//!
//! ```text
//!  simulator ──▶ lines ┐ merged in     ┌─ broadcast ┐                    TraceX.tla
//!                      ├──────────────▶│  causal    ├─▶ TraceData.tla ─┐     │
//!  distdbd --trace ────┘ causal order  └─ raft ─────┘   (tla.rs)       └──▶ TLC ─▶ accepted, or
//!                                       a record a step                     the step that is not
//! ```
//!
//! Each mode has a converter that turns events into steps of its TLA+ specification. The converter
//! maps ids to short names and keys to numbers. It also looks ahead for facts that the
//! specification needs early, such as which messages are ever received and which nodes crashed.
//! Only the model checker, TLC, decides whether a step is allowed.

mod broadcast;
mod causal;
pub mod check;
mod corrupted;
mod raft;
pub mod tla;

use std::fs;
use std::io;
use std::path::Path;

use common::observe;
use distdb_protocol::identity::{NodeId, NodeName};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::sim::lab::Lab;

pub use corrupted::Corrupted;

/// One event in a trace file, parsed from the JSON of an [`observe::Line`].
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Line {
    /// The mode that the event belongs to: 1 for broadcast, 2 for causal and 3 for raft.
    pub lab: u64,
    /// The node's Lamport clock.
    pub lc: u64,
    /// The sequence number of this line among those of its process.
    pub seq: u64,
    /// The node's name.
    pub node: String,
    /// The node's id.
    #[serde(rename = "node_id")]
    pub id: Value,
    /// The event's name.
    pub ev: String,
    /// The event's own fields.
    #[serde(flatten)]
    pub fields: Map<String, Value>,
}

/// A trace converted to steps of a TLA+ specification, for the model checker TLC to validate.
#[derive(Debug, Clone, PartialEq)]
pub struct Behaviour {
    /// The constants of the behaviour, such as its nodes and keys.
    pub header: Map<String, Value>,
    /// One JSON object for each step. Its field `ev` names the specification's action.
    pub steps: Vec<Value>,
}

impl Line {
    /// Builds the line that a daemon would write for the event `observed` of `node`.
    pub fn of(
        node: (&NodeName, NodeId),
        seq: u64,
        at_us: u64,
        observed: &observe::Observed,
    ) -> Self {
        let line = serde_json::to_value(observe::Line::new(node, seq, at_us, observed));
        let line = line.expect("events are numbers and strings");
        serde_json::from_value(line).expect("it has these members")
    }
}

/// Sorts the lines of several nodes by Lamport clock, so that each cause precedes its effects. The
/// lines of each node must already be in order.
pub fn merge(mut lines: Vec<Line>) -> Vec<Line> {
    lines.sort_by(|one, other| (one.lc, &one.node).cmp(&(other.lc, &other.node)));
    lines
}

/// Reads and [merges](merge) the `.ndjson` trace files in `folder`, one for each node. `folder` may
/// also be a single file with the lines of all nodes. An incomplete last line, as a killed process
/// leaves it, is ignored.
///
/// # Errors
///
/// Fails if a file can't be read, or contains a line that is not a trace event.
pub fn read(folder: &Path) -> io::Result<Vec<Line>> {
    let mut files = Vec::new();
    if folder.is_file() {
        files.push(folder.to_owned());
    } else {
        for entry in fs::read_dir(folder)? {
            files.push(entry?.path());
        }
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "ndjson"));
    files.sort();
    let mut lines = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file)?;
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        for line in whole.lines() {
            let wrong = |error| io::Error::other(format!("{}: {error}: {line}", file.display()));
            lines.push(serde_json::from_str(line).map_err(wrong)?);
        }
    }
    Ok(merge(lines))
}

/// Converts merged trace lines into the steps that the specification of `lab` must allow.
///
/// # Errors
///
/// Fails if an event is malformed, or inconsistent with the events before it.
pub fn behaviour(lab: Lab, lines: &[Line]) -> Result<Behaviour, String> {
    match lab {
        Lab::Broadcast => broadcast::behaviour(lines),
        Lab::Causal => causal::behaviour(lines),
        Lab::Raft => raft::behaviour(lines),
    }
}

/// Returns copies of a trace, each with one falsified line. The specification of `lab` must reject
/// them all, which shows that the validation can detect errors.
pub fn corruptions(lab: Lab, lines: &[Line]) -> Vec<Corrupted> {
    match lab {
        Lab::Broadcast => broadcast::corruptions(lines),
        Lab::Causal => causal::corruptions(lines),
        Lab::Raft => raft::corruptions(lines),
    }
}
