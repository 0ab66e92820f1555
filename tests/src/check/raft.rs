//! The checkers of raft mode.
//!
//! Each file checks one property, and names its source. The checkers see each node's state after
//! each round, and the clients' requests and answers. They also keep the `ledger`: every entry that
//! was ever committed, with an independent copy of the resulting state.

mod answers;
pub mod clients;
mod completeness;
mod elections;
mod historical_reads;
pub mod leases;
mod ledger;
mod matching;
mod persistence;
mod soundness;
mod streams;
pub mod watches;

use std::time::Duration;

use common::identity::{LeaseId, NodeId};
use common::key::Key;
use common::modes::Mode;
use common::node::{Node, Record};
use common::protocol::Outbox;
use common::value::Value;

use common::check::Violation;
use common::raft_mode::RaftMode;

use answers::RaftAnsweredOnce;
use clients::RecordedCall;
use elections::ElectionsCheck;
use ledger::CommittedLedger;
use matching::LogMatchingCheck;
use persistence::PersistenceCheck;
use streams::WatchStreamsCheck;
use watches::WatchSegment;

/// All checkers.
#[derive(Debug)]
pub struct RaftChecks {
    ledger: CommittedLedger,
    elections: ElectionsCheck,
    matching: LogMatchingCheck,
    persistence: PersistenceCheck,
    answers: RaftAnsweredOnce,
    streams: WatchStreamsCheck,
}

impl RaftChecks {
    /// Checkers that have seen nothing of a cluster that was founded in that mode.
    pub fn new(mode: Mode) -> Self {
        Self {
            ledger: CommittedLedger::new(mode),
            elections: ElectionsCheck::default(),
            matching: LogMatchingCheck::default(),
            persistence: PersistenceCheck::default(),
            answers: RaftAnsweredOnce::default(),
            streams: WatchStreamsCheck::default(),
        }
    }

    /// The state is held against the plain model as well: that takes many times as long.
    #[must_use]
    pub fn with_model(mut self) -> Self {
        self.ledger.follow_model();
        self
    }

    /// What a key holds, as far as that is committed.
    pub fn held(&self, key: &Key) -> Option<&Value> {
        self.ledger.value_at(key, self.ledger.revision())
    }

    /// A process has started from what its disk had.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn on_start(&mut self, node: NodeId, state: &Node) -> Result<(), Violation> {
        let Some(raft) = state.raft() else { return Ok(()) };
        named("persistent over restarts", self.persistence.on_start(node, raft))
    }

    /// A round is done: `records` are on their way to the disk, and `outbox` is about to leave.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn on_round(
        &mut self,
        node: NodeId,
        inputs: &[common::node::Input],
        records: &[Record],
        outbox: &Outbox<Node>,
        state: &Node,
    ) -> Result<(), Violation> {
        self.answers.note(node, inputs);
        named("answered once", self.answers.judge(node, &outbox.answers))?;
        let Some(raft_mode) = state.raft_mode() else { return Ok(()) };
        let raft = raft_mode.raft();
        self.persistence.on_round(node, records, &outbox.events);
        named("monotone", self.persistence.compare(node, raft))?;
        named("saved before it is said", self.persistence.judge(node, outbox, raft))?;
        named("no alarm", soundness::judge(&outbox.events))?;
        named("one leader a term", self.elections.on_messages(node, &outbox.messages))?;
        // A sole voter leads at once. If it crashes before its term is durable, nobody has heard.
        if self.persistence.has_term(node, raft.term()) {
            named("log matching", self.matching.on_commit(node, raft))?;
            if raft.leads() && named("one leader a term", self.elections.on_leader(node, raft))? {
                named("leader completeness", completeness::judge(&self.ledger, raft))?;
            }
        }
        named("committed entries stay", self.ledger.follow(node, raft))?;
        named("states are equal", self.ledger.compare(raft_mode, &outbox.events))?;
        let answers = &outbox.answers;
        let state = raft_mode.state();
        named("lines of watches", self.streams.on_round(&self.ledger, node, inputs, answers, state))
    }

    /// The disk of `node` has the records of its last group.
    pub fn on_synced(&mut self, node: NodeId) {
        self.persistence.on_synced(node);
    }

    /// The process of `node` has ended.
    pub fn on_crash(&mut self, node: NodeId) {
        self.matching.forget(node);
        self.ledger.forget(node);
        self.persistence.on_crash(node);
        self.answers.forget(node);
        self.streams.forget(node);
    }

    /// Judges what a client believes at this moment.
    ///
    /// # Errors
    ///
    /// The cluster has ended its lease or its lock.
    pub fn judge_belief(&self, belief: &leases::LeaseBelief) -> Result<(), Violation> {
        named("leases outlast their holders' deadlines", leases::judge(self.ledger.state(), belief))
    }

    /// A lease of at most this TTL whose end is not committed, if there is one.
    pub fn lease_within(&self, ttl: Duration) -> Option<LeaseId> {
        let mut leases = self.ledger.state().leases.iter();
        leases.find(|(_, lease)| Duration::from_millis(lease.ttl_ms) <= ttl).map(|(id, _)| id)
    }

    /// A request that has not been answered, if there is one.
    pub fn waiting(&self) -> Option<String> {
        self.answers.waiting()
    }

    /// Judges a cluster that has come to rest, and what its clients were told.
    ///
    /// # Errors
    ///
    /// The first violation.
    pub fn judge<'a>(
        &self,
        nodes: impl Iterator<Item = &'a RaftMode>,
        recorded: &[RecordedCall],
        followed: impl Iterator<Item = &'a WatchSegment>,
    ) -> Result<(), Violation> {
        for raft_mode in nodes {
            named("states are equal", self.ledger.compare_whole(raft_mode))?;
        }
        named("clients", clients::judge(&self.ledger, recorded))?;
        named("lines of watches", self.streams.judge(&self.ledger))?;
        named("watches", watches::judge(&self.ledger, followed))
    }
}

fn named<T>(property: &'static str, outcome: Result<T, String>) -> Result<T, Violation> {
    outcome.map_err(|what| Violation { property, what })
}
