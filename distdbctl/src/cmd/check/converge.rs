//! Checks that all nodes converge once clients have stopped and faults are healed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::{Range, Read};
use distdb_protocol::ops::reply::{Get, List};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status;
use serde_json::Value;

use crate::cmd::check::nodes::NodeClients;
use crate::cmd::check::report::{CheckFindings, ConsistencyViolation, Verdict};
use crate::cmd::check::run::{CheckClientResults, CheckRun};
use crate::cmd::check::writer::{self, RecordedWrite};

/// How often the nodes' keys are compared while waiting for them to converge.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The convergence check assumes that no outside client is writing once the hash of each node's
/// data has stayed the same for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn check(run: &CheckRun) -> CheckFindings {
    let CheckClientResults { counts, records, injected, ran } = writer::write(run);
    let settled = run.settle(&injected);
    let began = Instant::now();
    let verdict = match settled {
        Err(why) => Verdict::Inconclusive(format!("the cluster did not settle: {why}")),
        Ok(()) => judge(run, &run.surviving_nodes(&injected), &values_put(records))
            .require_enough_answers(counts),
    };
    CheckFindings { counts, injected, ran, judged: began.elapsed(), verdict }
}

/// The values that the keys may hold: the key and value of every put that was not refused.
type PossibleValuesByKey = BTreeSet<(Key, String)>;

fn values_put(writes: Vec<RecordedWrite>) -> PossibleValuesByKey {
    writes.into_iter().filter_map(|write| Some((write.key, write.value?))).collect()
}

/// The keys that one node holds under the run's prefix, each with its values as JSON.
pub(super) type NodeKeyValues = BTreeMap<Key, Value>;

fn judge(run: &CheckRun, nodes: &[usize], written: &PossibleValuesByKey) -> Verdict {
    let deadline = Instant::now() + run.settle_timeout;
    let mut wire = run.wire();
    let mut quiet = QuiescenceCheck::default();
    loop {
        let states: Option<Vec<NodeKeyValues>> =
            nodes.iter().map(|node| state(&mut wire, *node, &run.prefix)).collect();
        let Some(states) = states else {
            if Instant::now() >= deadline || run.stop.wait(POLL_INTERVAL) {
                return Verdict::Inconclusive("could not read the keys of a node".to_owned());
            }
            continue;
        };
        let is_one = states.windows(2).all(|pair| pair[0] == pair[1]);
        let hashes = hashes(&mut wire, nodes);
        let has_one_hash = hashes.windows(2).all(|pair| pair[0] == pair[1]);
        if is_one && (has_one_hash || quiet.is_never_quiet()) {
            return invented(&states[0], written).map_or(Verdict::Pass, Verdict::Violation);
        }
        quiet.observe(&hashes);
        if is_one && quiet.is_quiet() {
            return Verdict::Violation(other_keys(run, nodes, &hashes));
        }
        if Instant::now() >= deadline {
            return Verdict::Violation(difference(run, nodes, &states));
        }
        if run.stop.wait(POLL_INTERVAL) {
            return Verdict::Inconclusive("interrupted".to_owned());
        }
    }
}

/// Tracks whether the nodes' state hashes, which cover all keys, have stopped changing.
#[derive(Debug, Default)]
struct QuiescenceCheck {
    hashes: Vec<String>,
    since: Option<Instant>,
    changes: u32,
}

/// How often the hashes of the nodes' data may change after the check's own clients have finished.
/// More changes mean that some other client is writing.
const CHANGES_MAX: u32 = 20;

impl QuiescenceCheck {
    fn observe(&mut self, hashes: &[String]) {
        if self.hashes != hashes {
            self.hashes = hashes.to_vec();
            self.since = Some(Instant::now());
            self.changes += 1;
        }
    }

    fn is_quiet(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() >= QUIET_PERIOD)
    }

    fn is_never_quiet(&self) -> bool {
        self.changes > CHANGES_MAX
    }
}

fn hashes(wire: &mut NodeClients, nodes: &[usize]) -> Vec<String> {
    let mut hash = |node: &usize| {
        let status: Option<Status> = wire.send(*node, Request::Status).answered();
        status.map(|status| status.state_hash).unwrap_or_default()
    };
    nodes.iter().map(&mut hash).collect()
}

/// Reads all keys under `prefix` from one node's own state. Returns `None` if a read fails.
pub(super) fn state(wire: &mut NodeClients, node: usize, prefix: &str) -> Option<NodeKeyValues> {
    let read = Some(Read::Stale);
    let range = Range { prefix: prefix.to_owned(), keys_only: true, read, ..Range::default() };
    let list: List = wire.send(node, Request::List(range)).answered()?;
    let keys = list.items.into_iter().map(|item| item.key);
    keys.map(|key| {
        let get: Get = wire.send(node, Request::get(key.clone(), read)).answered()?;
        Some((key, comparable(&get)))
    })
    .collect()
}

/// Reduces the answer to a get to the parts that must be equal on all nodes: the values and their
/// writers.
fn comparable(get: &Get) -> Value {
    let mut json = serde_json::to_value(get).expect("strings and numbers serialize");
    if let Some(members) = json.as_object_mut() {
        // Remove the metadata that depends on which writes a node has received. It can differ even
        // between nodes that agree on the values.
        for own in ["context", "version", "create_revision"] {
            members.remove(own);
        }
    }
    json
}

fn invented(state: &NodeKeyValues, written: &PossibleValuesByKey) -> Option<ConsistencyViolation> {
    let values = state
        .iter()
        .flat_map(|(key, json)| values(json).into_iter().map(move |value| (key.clone(), value)));
    let mut strange = values.filter(|held| !written.contains(held));
    let (key, value) = strange.next()?;
    let what = format!("{key} holds {value}, which nobody wrote");
    Some(ConsistencyViolation {
        property: "nothing invented",
        what,
        ..ConsistencyViolation::default()
    })
}

fn other_keys(run: &CheckRun, nodes: &[usize], hashes: &[String]) -> ConsistencyViolation {
    let described =
        nodes.iter().zip(hashes).map(|(node, hash)| format!("{} {hash}", run.nodes[*node].name));
    let what = format!(
        "the nodes still differ, in keys outside {}: {}",
        run.prefix,
        described.collect::<Vec<_>>().join(", "),
    );
    ConsistencyViolation { property: "one state", what, ..ConsistencyViolation::default() }
}

/// Builds the violation for nodes that have not converged. It lists each differing key with its
/// value on each node.
pub(super) fn difference(
    run: &CheckRun,
    nodes: &[usize],
    states: &[NodeKeyValues],
) -> ConsistencyViolation {
    let keys: BTreeSet<&Key> = states.iter().flat_map(BTreeMap::keys).collect();
    let mut what = format!("after {} s nodes still differ\n", run.settle_timeout.as_secs());
    for key in keys {
        let is_one = states.windows(2).all(|pair| pair[0].get(key) == pair[1].get(key));
        for (node, state) in nodes.iter().zip(states).filter(|_| !is_one) {
            let held = state.get(key).map_or("nothing".to_owned(), describe);
            what += &format!("{key} at {}: {held}\n", run.nodes[*node].name);
        }
    }
    ConsistencyViolation { property: "convergence", what, ..ConsistencyViolation::default() }
}

fn describe(json: &Value) -> String {
    format!("{} @{}", values(json).join(" | "), json["mod_revision"])
}

/// Returns all concurrent values (siblings) in the JSON of a get's answer.
pub(super) fn values(json: &Value) -> Vec<String> {
    let siblings = json["siblings"].as_array();
    let all = siblings.map_or_else(|| vec![json], |siblings| siblings.iter().collect());
    let text = |value: &Value| value["value"].as_str().map(str::to_owned);
    all.into_iter().filter_map(text).collect()
}
