//! The events of a causal trace, parsed from its JSON lines.

use serde::Deserialize;
use serde_json::Value;

use super::super::Line;

/// A write, by the writer's id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Dot {
    pub(super) node: String,
    pub(super) counter: u64,
}

/// Keys with the dots of versions.
pub(super) type VersionsByKey = Vec<(String, Vec<Dot>)>;

/// Where a write came from.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum WriteSource {
    Own,
    From(String),
    Waited,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct WriteDetails {
    pub(super) past: Vec<Dot>,
    pub(super) lamport: u64,
    pub(super) deleted: bool,
    pub(super) basis: String,
    pub(super) context: Option<String>,
    pub(super) tag: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct TracedState {
    pub(super) position: u64,
    pub(super) clock: Vec<Dot>,
    pub(super) lamport: u64,
    pub(super) ready: bool,
    pub(super) behind: Vec<Dot>,
    #[serde(default)]
    pub(super) waiting: Vec<Dot>,
    #[serde(default)]
    pub(super) keys: u64,
    pub(super) held: VersionsByKey,
}

/// An event of `common::observe::CausalEvent` that is a step, or more than one.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "ev")]
pub(super) enum CausalTraceEvent {
    Recover(Box<TracedState>),
    CausalMembers {
        members: Vec<String>,
    },
    Originate {
        dot: Dot,
        key: String,
        replaces: Vec<Dot>,
        made: WriteDetails,
    },
    ApplyWrite {
        dot: Dot,
        key: String,
        deleted: bool,
        way: WriteSource,
    },
    Hold {
        dot: Dot,
        from: String,
    },
    SessionRead {
        key: String,
        context: Option<String>,
        dots: Vec<Dot>,
    },
    HandleAck {
        peer: String,
        clock: Vec<Dot>,
    },
    Answer {
        dot: Dot,
        needed: u64,
        holders: Vec<String>,
    },
    Collect {
        behind: Vec<Dot>,
    },
    Trim {
        behind: Vec<Dot>,
    },
    GiveState {
        to: String,
        session: u64,
    },
    StageState {
        donor: String,
        session: u64,
        clock: Vec<Dot>,
        lamport: u64,
    },
    MergeStateChunk {
        changed: VersionsByKey,
    },
    EndStateSync {},
    AbandonStateSync {},
    ServeWithoutDonor,
    SaveRecord {
        position: u64,
    },
    Unsynced,
    ReadDurable {
        clock: Vec<Dot>,
    },
    AnswerDurable {
        clock: Vec<Dot>,
    },
    Sync {
        position: u64,
    },
    CausalState(Box<TracedState>),
    #[serde(other)]
    Other,
}

/// An event, and whose it is.
#[derive(Debug, Clone)]
pub(super) struct CausalTraceLine {
    pub(super) lc: u64,
    pub(super) machine: String,
    pub(super) id: String,
    pub(super) event: CausalTraceEvent,
}

impl CausalTraceLine {
    pub(super) fn of(line: &Line) -> Result<Self, String> {
        let Value::String(id) = &line.id else {
            return Err(format!("{} is no id of a node", line.id));
        };
        let mut members = line.fields.clone();
        members.insert("ev".to_owned(), Value::String(line.ev.clone()));
        let event = serde_json::from_value(Value::Object(members));
        let event = event.map_err(|error| format!("{error}: {line:?}"))?;
        Ok(Self { lc: line.lc, machine: line.node.clone(), id: id.clone(), event })
    }
}
