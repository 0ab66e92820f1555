//! Parses, filters and describes the events of a trace.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::ops::status::Members;
use serde_json::{Map, Value};

use super::descriptions;

/// One event of a trace, as a node has recorded it.
#[derive(Debug, Clone)]
pub(crate) struct TraceEvent {
    /// The event's Lamport clock.
    pub(super) lc: u64,
    pub(crate) node: String,
    /// The kind of event, such as `BecomeLeader`.
    pub(super) name: String,
    /// The event's complete JSON, as the node reported it.
    pub(super) line: Value,
    id: String,
    /// How long ago the event happened, in microseconds; `None` for an event from a file.
    pub(crate) age_us: Option<u64>,
}

/// The JSON fields that every trace event has. They are omitted when an event's details are printed
/// as `name=value` pairs.
const COMMON_FIELDS: [&str; 8] = ["v", "lab", "lc", "seq", "node", "node_id", "at_us", "ev"];

impl TraceEvent {
    /// Parses a trace event from its JSON, or returns `None` if `line` is not an event. The event's
    /// age is computed from `now_us`, the node's clock when it reported the event.
    pub(crate) fn read(line: Value, now_us: Option<u64>) -> Option<Self> {
        let text = |name: &str| Some(line.get(name)?.as_str()?.to_owned());
        let node = text("node")?;
        let id = text("node_id")?;
        let name = text("ev")?;
        let lc = line.get("lc")?.as_u64()?;
        let at_us = line.get("at_us")?.as_u64()?;
        let age_us = now_us.map(|now| now.saturating_sub(at_us));
        Some(Self { lc, node, name, line, id, age_us })
    }

    pub(super) fn age(&self) -> String {
        self.age_us.map_or_else(String::new, |us| {
            format!("-{}.{:03}s", us / 1_000_000, us / 1_000 % 1_000)
        })
    }

    /// The id of the node whose message caused this event, if there is one.
    pub(super) fn sender(&self) -> Option<&str> {
        let member = if self.name == "MergeChunk" { "donor" } else { "from" };
        self.line.get(member)?.as_str()
    }

    fn members(&self) -> impl Iterator<Item = (&String, &Value)> {
        let members = self.line.as_object().into_iter().flat_map(Map::iter);
        members.filter(|(name, _)| !COMMON_FIELDS.contains(&name.as_str()))
    }
}

/// Removes routine events from a trace: Raft heartbeats, their answers, and the `*State` events,
/// which record a node's state for the tools that verify traces.
pub(super) fn leave_out_routine(events: &mut Vec<TraceEvent>) {
    let mut appended = BTreeMap::new();
    events.retain(|event| {
        let number = |name: &str| event.line.get(name).and_then(Value::as_u64);
        match event.name.as_str() {
            "HandleAppend" => number("entries") != Some(0),
            "HandleAppended" => {
                let link = (event.node.clone(), event.sender().map(str::to_owned));
                appended.insert(link, number("index")) != Some(number("index"))
            }
            name => !name.ends_with("State"),
        }
    });
}

/// Shortens a trace by removing the events of Raft replication and of reads. If that leaves several
/// `Apply` events in a row on one node, only the last is kept.
pub(super) fn sum_up_replication(events: &mut Vec<TraceEvent>) {
    let mut applied_later = BTreeSet::new();
    events.reverse();
    events.retain(|event| match event.name.as_str() {
        "Propose" | "HandleAppend" | "HandleAppended" | "AdvanceCommit" => false,
        "BeginRead" | "ServeRead" => false,
        "Apply" => applied_later.insert(event.node.clone()),
        _ => {
            applied_later.remove(&event.node);
            true
        }
    });
    events.reverse();
}

/// Maps node ids to node names.
#[derive(Debug, Default)]
pub(crate) struct NodeNames(BTreeMap<String, String>);

impl NodeNames {
    pub(crate) fn of(events: &[TraceEvent]) -> Self {
        let mut names = BTreeMap::new();
        for event in events {
            names.insert(event.id.clone(), event.node.clone());
            // An event about a peer may carry the peer's id and name. Record them too, so that
            // nodes without events of their own in this trace get a name.
            let text = |name: &str| event.line.get(name).and_then(Value::as_str);
            if let (Some(peer), Some(name)) = (text("peer"), text("name")) {
                names.entry(peer.to_owned()).or_insert_with(|| name.to_owned());
            }
        }
        Self(names)
    }

    pub(crate) fn add(&mut self, list: &Members) {
        self.0.extend(
            list.members.iter().map(|member| (member.id.to_string(), member.name.to_string())),
        );
    }

    /// Returns the name of the node with this id, or `id` itself if the name is unknown.
    pub(super) fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.0.get(id).map_or(id, String::as_str)
    }

    /// Describes a trace event in an English sentence for operators. Returns `None` for internal
    /// events, which have no description.
    pub(crate) fn sentence(&self, event: &TraceEvent) -> Option<String> {
        let parts = descriptions::sentence(&event.name, &event.line)?.split(['{', '}']).enumerate();
        let filled = |(at, part): (usize, &str)| match at % 2 {
            0 => part.to_owned(),
            _ => self.value(&event.line[part]),
        };
        Some(parts.map(filled).collect())
    }

    /// Formats an event's own fields as `name=value` pairs, with node ids replaced by names.
    pub(super) fn members(&self, event: &TraceEvent) -> String {
        let fields = event.members().map(|(name, value)| format!("{name}={}", self.value(value)));
        fields.collect::<Vec<_>>().join(" ")
    }

    fn value(&self, value: &Value) -> String {
        match value {
            Value::String(text) => self.name(text).to_owned(),
            Value::Array(items) => {
                items.iter().map(|item| self.value(item)).collect::<Vec<_>>().join(",")
            }
            // Print the id of a log entry as term/index.
            Value::Object(members) => match (members.get("term"), members.get("index")) {
                (Some(term), Some(index)) if members.len() == 2 => format!("{term}/{index}"),
                (_, _) => value.to_string(),
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        }
    }
}
