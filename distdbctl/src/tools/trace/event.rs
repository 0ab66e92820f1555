//! An event, and its description.

use std::collections::{BTreeMap, BTreeSet};

use common::ops::status::Members;
use serde_json::{Map, Value};

use super::descriptions;

/// One that a node has observed.
#[derive(Debug, Clone)]
pub(crate) struct TraceEvent {
    /// By Lamport's clock.
    pub(super) lc: u64,
    pub(crate) node: String,
    /// What happened.
    pub(super) name: String,
    /// As the node reported it.
    pub(super) line: Value,
    id: String,
    /// How long ago, in microseconds.
    pub(crate) age_us: Option<u64>,
}

/// The fields that each line has, which are printed separately.
const COMMON: [&str; 8] = ["v", "lab", "lc", "seq", "node", "node_id", "at_us", "ev"];

impl TraceEvent {
    /// None where the line is no event. `now_us` is the node's time when it reported it.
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

    /// Who has sent the message that made it happen, by id.
    pub(super) fn sender(&self) -> Option<&str> {
        let member = if self.name == "MergeChunk" { "donor" } else { "from" };
        self.line.get(member)?.as_str()
    }

    fn members(&self) -> impl Iterator<Item = (&String, &Value)> {
        let members = self.line.as_object().into_iter().flat_map(Map::iter);
        members.filter(|(name, _)| !COMMON.contains(&name.as_str()))
    }
}

/// Leaves out heartbeats, their answers, and what is only for checkers of traces.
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

/// Of the replication between two other events, leaves only how far each node has got.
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

/// What the ids are called.
#[derive(Debug, Default)]
pub(crate) struct NodeNames(BTreeMap<String, String>);

impl NodeNames {
    pub(crate) fn of(events: &[TraceEvent]) -> Self {
        let mut names = BTreeMap::new();
        for event in events {
            names.insert(event.id.clone(), event.node.clone());
            // The name of a peer that was not queried is in the events of its peers.
            let text = |name: &str| event.line.get(name).and_then(Value::as_str);
            if let (Some(peer), Some(name)) = (text("peer"), text("name")) {
                names.entry(peer.to_owned()).or_insert_with(|| name.to_owned());
            }
        }
        Self(names)
    }

    pub(crate) fn add(&mut self, list: &Members) {
        self.0.extend(list.members.iter().map(|it| (it.id.to_string(), it.name.to_string())));
    }

    /// The names of nodes that there are events of, or from.
    pub(super) fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.0.get(id).map_or(id, String::as_str)
    }

    /// What happened, in an operator's words.
    pub(crate) fn sentence(&self, event: &TraceEvent) -> Option<String> {
        let parts = descriptions::sentence(&event.name, &event.line)?.split(['{', '}']).enumerate();
        let filled = |(at, part): (usize, &str)| match at % 2 {
            0 => part.to_owned(),
            _ => self.value(&event.line[part]),
        };
        Some(parts.map(filled).collect())
    }

    /// What there is to say of an event beside its name.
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
            // An entry of a log is called by its term and its index.
            Value::Object(members) => match (members.get("term"), members.get("index")) {
                (Some(term), Some(index)) if members.len() == 2 => format!("{term}/{index}"),
                (_, _) => value.to_string(),
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
        }
    }
}
