//! Converts traces of causal mode into steps of `spec/TraceCausal.tla`.
//!
//! Most lines become one step. These facts are inferred from several lines:
//!
//! - **Order.** The Lamport clocks determine it. A message that has left before its sync ended is
//!   received before that sync, unless the receiver was slow.
//! - **Answers** leave when the disk has their write: they are steps after that Sync, or are
//!   dropped if a crash comes first.
//! - **Crashes.** A `Recover` that is not the first of its node. It reports whether the record that
//!   was being synced got to the disk.
//! - **Drivers that wait for the disk** report no `SaveRecord`: their syncs begin where they end.
//! - **Machines that were wiped** come back under another id: a `Wipe`. Any other new node is a
//!   `Join`.
//!
//! Nodes are named `n1` (the one that bootstrapped), `n2` and so on, and keys `k1` and so on.
//! Writes are numbered from 1, and 0 stands for a write that was never made.

mod corrupt;
mod disk;
mod names;
mod recovery;
mod replay;
mod told;

use super::{Behaviour, Line};

pub(super) use corrupt::corruptions;

/// The number that lines of causal mode have.
const LAB: u64 = 2;

pub(super) fn behaviour(lines: &[Line]) -> Result<Behaviour, String> {
    let entries = lines.iter().filter(|line| line.lab == LAB).map(told::Entry::of);
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| !matches!(entry.told, told::Told::Other));
    replay::replay(&entries)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A line of `node`, whose id is its name.
    fn line(node: &str, lc: u64, ev: &str, fields: Value) -> Line {
        let mut line =
            json!({"lab": 2, "lc": lc, "seq": lc, "node": node, "node_id": node, "ev": ev});
        for (name, value) in fields.as_object().expect("members") {
            line[name] = value.clone();
        }
        serde_json::from_value(line).expect("it has all members")
    }

    fn recover(position: u64, ready: bool, clock: &Value) -> Value {
        json!({"position": position, "clock": clock, "lamport": 1, "ready": ready, "behind": [],
               "held": [["k", clock]]})
    }

    fn state(position: u64, clock: &Value) -> Value {
        json!({"position": position, "clock": clock, "lamport": 1, "ready": true, "behind": [],
               "waiting": [], "keys": 1, "held": [["k", clock]]})
    }

    /// n1 founds a cluster and writes; the write is answered.
    fn written() -> Vec<Line> {
        let dot = json!({"node": "n1", "counter": 1});
        let made = json!({"past": [], "lamport": 1, "deleted": false, "basis": "all",
                          "context": null, "tag": null});
        let own = json!({"dot": dot, "key": "k", "deleted": false, "way": "own"});
        vec![
            line("n1", 1, "Recover", recover(0, true, &json!([]))),
            line(
                "n1",
                2,
                "Originate",
                json!({"dot": dot, "key": "k", "replaces": [], "made": made}),
            ),
            line("n1", 2, "ApplyWrite", own),
            line("n1", 2, "Answer", json!({"dot": dot, "needed": 1, "holders": ["n1"]})),
            line("n1", 3, "SaveRecord", json!({"position": 1})),
            line("n1", 3, "Sync", json!({"position": 1})),
            line("n1", 3, "CausalState", state(1, &json!([dot]))),
        ]
    }

    fn names(lines: &[Line]) -> Vec<String> {
        let steps = behaviour(lines).expect("it makes sense").steps;
        steps.iter().map(|step| step["ev"].as_str().unwrap_or_default().to_owned()).collect()
    }

    #[test]
    fn an_answer_is_given_after_the_sync() {
        let steps = ["Write", "HoldAnswer", "SaveRecord", "Sync", "Answer", "State"];
        assert_eq!(names(&written()), steps);
    }

    #[test]
    fn a_restart_tells_whether_the_running_record_is_durable_and_nobody_is_answered() {
        let after_crash = |position, clock| {
            let mut lines = written();
            lines.truncate(5);
            lines.push(line("n1", 4, "Recover", recover(position, true, &clock)));
            names(&lines).split_off(3)
        };
        assert_eq!(after_crash(0, json!([])), ["Crash", "SaveRecord", "Sync"]);
        let clock = json!([{"node": "n1", "counter": 1}]);
        assert_eq!(after_crash(1, clock), ["Sync", "Crash", "SaveRecord", "Sync"]);
    }

    #[test]
    fn a_machine_under_another_id_has_lost_its_disk() {
        let mut lines = written();
        lines.push(line("n2", 4, "Recover", recover(0, false, &json!([]))));
        let mut again = line("n2", 5, "Recover", recover(0, false, &json!([])));
        again.id = "another".into();
        lines.push(again);
        assert_eq!(names(&lines)[6..], ["Join", "Wipe"]);
    }
}
