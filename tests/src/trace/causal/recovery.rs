//! Converts process starts: the first start of a node, and restarts after a crash.

use serde_json::json;

use super::disk::Disk;
use super::events::TracedState;
use super::replay::{CausalTraceReplay, clock_of};

impl CausalTraceReplay {
    pub(super) fn recover(&mut self, machine: &str, id: &str, shown: &TracedState) {
        if !self.replicas.contains_key(id) {
            return self.begin(machine, id);
        }
        // The running record may have got to the disk, although nobody has heard of that.
        self.sync(id, shown.position);
        let held = shown.held.iter().flat_map(|(_, dots)| dots);
        let versions: Vec<usize> = held.map(|dot| self.index(dot)).collect();
        let clock = self.names.clock(&shown.clock);
        let step = json!({
            "clock": clock, "lamport": shown.lamport, "ready": shown.ready,
            "log": self.log(&shown.clock, &shown.behind), "versions": versions,
        });
        self.step(id, "Crash", step);
        let replica = self.of(id);
        replica.clock = clock_of(&shown.clock);
        replica.bases = clock_of(&shown.behind);
        replica.disk = Disk::default();
        replica.pull = None;
        // What it has made of its disk is on its disk.
        self.save(id, shown.position);
        self.sync(id, shown.position);
    }

    /// A node that was never seen: the founder, one in the place of another, or one more.
    fn begin(&mut self, machine: &str, id: &str) {
        let name = self.names.node(id);
        let former = self.machines.insert(machine.to_owned(), id.to_owned());
        let is_founder = name == "n1";
        self.of(id);
        if let Some(former) = former {
            self.step(&former, "Wipe", json!({"to": name}));
        } else if !is_founder {
            self.step(id, "Join", json!({}));
        }
    }
}
