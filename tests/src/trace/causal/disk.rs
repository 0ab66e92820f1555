//! Converts the disk syncs in a causal trace, and delays each answer until its write is synced.

use serde_json::{Value, json};

use super::events::Dot;
use super::replay::{CausalTraceReplay, Clock, has};

/// A node's disk.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// What it has for sure.
    synced: Clock,
    /// The record that is being synced: its last step, and the clock after that.
    running: Option<(u64, Clock)>,
    /// The answers to writes that it does not have yet.
    held: Vec<(Dot, Value)>,
    /// Whether the node has said that its next state is ahead of it.
    pub(super) is_behind: bool,
}

impl CausalTraceReplay {
    pub(super) fn save(&mut self, id: &str, position: u64) {
        let replica = self.of(id);
        replica.disk.running = Some((position, replica.clock.clone()));
        self.step(id, "SaveRecord", json!({}));
    }

    pub(super) fn end_save(&mut self, id: &str, position: u64) -> Result<(), String> {
        if self.is_blocking {
            self.save(id, position);
        }
        if !self.sync(id, position) {
            return Err(format!("{id} has synced step {position}, but has saved no such record"));
        }
        let Disk { synced, held, .. } = &mut self.of(id).disk;
        let released: Vec<_> = held.extract_if(.., |(dot, _)| has(synced, dot)).collect();
        for (_, answer) in released {
            self.step(id, "Answer", answer);
        }
        Ok(())
    }

    /// The running record is on the disk, if it ends at `position`. Returns whether it does.
    pub(super) fn sync(&mut self, id: &str, position: u64) -> bool {
        let disk = &mut self.of(id).disk;
        let Some((_, clock)) = disk.running.take_if(|(last, _)| *last == position) else {
            return false;
        };
        disk.synced = clock;
        self.step(id, "Sync", json!({}));
        true
    }

    /// A client is told of the write with this dot, as soon as the disk has it.
    pub(super) fn answer(&mut self, id: &str, dot: &Dot, mut answer: Value) {
        let disk = &mut self.of(id).disk;
        let is_held = !has(&disk.synced, dot);
        answer["was_held"] = is_held.into();
        if is_held {
            disk.held.push((dot.clone(), answer.clone()));
        }
        self.step(id, if is_held { "HoldAnswer" } else { "Answer" }, answer);
    }
}
