//! The checkers of causal mode.
//!
//! Each file checks one property, and names its source. The checkers follow each node's disk step
//! by step, and keep a `ledger` of every write that was ever durable, with the writes that it
//! depends on. So they can compute any key's versions at any vector clock, without relying on
//! messages.

mod answers;
mod buffers;
mod ledger;
mod origins;
mod replicas;
pub mod sessions;
mod views;

use std::collections::BTreeMap;

use answers::CausalAnswersCheck;
use common::node::{Node, Record};
use common::observe::{CausalEvent, Event};
use common::step::{Input, Outbox};
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_store::check::Violation;
use ledger::WriteLedger;
use origins::WriteOriginsCheck;
use replicas::ReplicasCheck;

/// The checkers of causal mode.
#[derive(Debug)]
pub struct CausalChecks {
    ledger: WriteLedger,
    replicas: ReplicasCheck,
    origins: WriteOriginsCheck,
    answers: CausalAnswersCheck,
    log_bytes_max: u64,
}

impl CausalChecks {
    /// Creates the checkers for a new run, in which each node's causal log may hold up to
    /// `log_bytes_max` bytes.
    pub fn new(log_bytes_max: usize) -> Self {
        Self {
            ledger: WriteLedger::default(),
            replicas: ReplicasCheck::default(),
            origins: WriteOriginsCheck::default(),
            answers: CausalAnswersCheck::default(),
            log_bytes_max: log_bytes_max as u64,
        }
    }

    /// Checks that a node which has just started recovered exactly the writes on its disk.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn on_start(&mut self, node: NodeId, state: &Node) -> Result<(), Violation> {
        let Some(causal) = state.causal() else { return Ok(()) };
        named("durable", self.replicas.on_start(node, &mut self.ledger, causal))
    }

    /// Checks one round of a node's event loop, after which `records` are being synced and `outbox`
    /// is about to be sent.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn on_round(
        &mut self,
        node: NodeId,
        inputs: &[common::node::Input],
        records: &[Record],
        outbox: &Outbox<Node>,
        state: &Node,
    ) -> Result<(), Violation> {
        for input in inputs {
            if let Input::Request { id, call } = input {
                self.origins.note(node, call);
                self.answers.note(node, *id, call);
            }
        }
        let Some(causal) = state.causal() else { return Ok(()) };
        named(
            "causal delivery",
            self.replicas.on_round(node, records, state.is_syncing(), causal),
        )?;
        named("saved before it is said", self.replicas.judge_messages(node, &outbox.messages))?;
        let known = (&self.ledger, &self.replicas);
        let judged = self.answers.on_round(node, &outbox.answers, state, known);
        named("answers are right", judged)?;
        named("buffers are bounded", buffers::judge(causal, self.log_bytes_max))?;
        named("no alarm", judge_events(outbox.events()))
    }

    /// Checks the records of the last group of `node`, which have just been synced to its disk.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn on_synced(&mut self, node: NodeId) -> Result<(), Violation> {
        self.answers.on_synced(node);
        let progress = self.replicas.on_synced(node, &mut self.ledger);
        let progress = progress.map_err(|what| Violation { property: "causal delivery", what })?;
        for (write, before) in &progress.made {
            named("as clients asked", self.origins.judge(write, before, &self.ledger))?;
        }
        Ok(())
    }

    /// Tells the checkers that the process of `node` has ended, and lost its open requests.
    pub fn on_crash(&mut self, node: NodeId) {
        self.answers.forget(node);
    }

    /// Returns the vector clock of all writes that are durable on at least one of `nodes`.
    pub fn clock_of_all(&self, nodes: impl Iterator<Item = NodeId>) -> VectorClock {
        let mut all = VectorClock::default();
        for node in nodes {
            all.merge(&self.replicas.clock(node));
        }
        all
    }

    /// Returns each write that `clock` lacks, with all nodes that have ever had it on their disks.
    pub fn holders_of_writes_beyond(&self, clock: &VectorClock) -> BTreeMap<Dot, Vec<NodeId>> {
        let mut holders: BTreeMap<Dot, Vec<NodeId>> = BTreeMap::new();
        for holder in self.replicas.nodes() {
            for last in self.replicas.clock(holder).iter() {
                for counter in clock.get(last.node) + 1..=last.counter {
                    holders.entry(Dot { counter, ..last }).or_default().push(holder);
                }
            }
        }
        holders
    }

    /// Checks that each node of an idle cluster has exactly the versions that its clock implies.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn judge<'a>(&self, nodes: impl Iterator<Item = &'a Node>) -> Result<(), Violation> {
        for node in nodes {
            if let Some(causal) = node.causal() {
                named(
                    "equal clocks, equal versions",
                    self.replicas.compare_whole(node.hello().node, causal),
                )?;
            }
        }
        Ok(())
    }
}

/// Nodes with equal clocks are never different, so nobody finds that they are.
fn judge_events<'a>(mut events: impl Iterator<Item = &'a Event>) -> Result<(), String> {
    let alarm =
        events.find(|event| matches!(event, Event::Causal(CausalEvent::StatesDiffer { .. })));
    alarm.map_or(Ok(()), |event| Err(format!("{event:?}")))
}

fn named(property: &'static str, outcome: Result<(), String>) -> Result<(), Violation> {
    outcome.map_err(|what| Violation { property, what })
}
