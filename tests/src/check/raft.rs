//! The checkers of raft mode.
//!
//! Each file checks one property, and names its source. The checkers see each node's state after
//! each round of its event loop, and the clients' requests and answers. They also keep the
//! `ledger`: every entry that was ever committed, with an independent copy of the resulting state.

mod answers;
pub mod clients;
mod completeness;
mod elections;
mod fences;
mod historical_reads;
pub mod leases;
mod ledger;
mod matching;
mod persistence;
pub mod queues;
mod soundness;
mod streams;
pub mod watches;

use std::time::Duration;

use answers::RaftAnsweredOnce;
use clients::RecordedCall;
use common::modes::raft::RaftMode;
use common::node::{Node, Record};
use common::step::Outbox;
use distdb_protocol::identity::{LeaseId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;
use elections::ElectionsCheck;
use ledger::CommittedLedger;
use matching::LogMatchingCheck;
use persistence::PersistenceCheck;
use streams::WatchStreamsCheck;
use watches::WatchSegment;

/// The checkers of raft mode.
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
    /// Creates the checkers for a new cluster that is created in `mode`.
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

    /// Also compares each command's result with the [reference model](crate::model). This makes a
    /// run many times slower.
    #[must_use]
    pub fn with_model(mut self) -> Self {
        self.ledger.follow_model();
        self
    }

    /// Returns the value of `key` after all committed entries.
    pub fn held(&self, key: &Key) -> Option<&Value> {
        self.ledger.value_at(key, self.ledger.revision())
    }

    /// Returns the token of a lock's holder, with `age` later tokens granted for any lock.
    pub fn recent_token(&self, age: usize) -> Option<u64> {
        self.ledger.holders.tokens().nth(age)
    }

    /// Checks that a node which has just started recovered everything that it had synced.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn on_start(&mut self, node: NodeId, state: &Node) -> Result<(), Violation> {
        let Some(raft) = state.raft() else { return Ok(()) };
        named("persistent over restarts", self.persistence.on_start(node, raft))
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

    /// Tells the checkers that the last group of records of `node` has been synced to its disk.
    pub fn on_synced(&mut self, node: NodeId) {
        self.persistence.on_synced(node);
    }

    /// Tells the checkers that the process of `node` has ended, and lost its memory.
    pub fn on_crash(&mut self, node: NodeId) {
        self.matching.forget(node);
        self.ledger.forget(node);
        self.persistence.on_crash(node);
        self.answers.forget(node);
        self.streams.forget(node);
    }

    /// Checks that a client still has the lease and the lock that it believes to have.
    ///
    /// # Errors
    ///
    /// Fails if the cluster has ended that lease or released that lock.
    pub fn judge_belief(&self, belief: &leases::LeaseBelief) -> Result<(), Violation> {
        named("leases outlast their holders' deadlines", leases::judge(self.ledger.state(), belief))
    }

    /// Checks what the client library has reported to a user of the queue.
    ///
    /// # Errors
    ///
    /// Fails unless a committed push has added that item.
    pub fn judge_worker(&self, report: &queues::WorkerReport) -> Result<(), Violation> {
        named("workers get what was pushed", self.ledger.items.judge(report))
    }

    /// Returns a lease with a TTL of at most `ttl` that still exists in the committed state.
    pub fn lease_within(&self, ttl: Duration) -> Option<LeaseId> {
        let mut leases = self.ledger.state().leases.iter();
        leases.find(|(_, lease)| Duration::from_millis(lease.ttl_ms) <= ttl).map(|(id, _)| id)
    }

    /// Describes a request, other than a watch, that is still unanswered. Returns `None` if there
    /// is none.
    pub fn waiting(&self) -> Option<String> {
        self.answers.waiting()
    }

    /// Checks an idle cluster at the end of a run: the states of its `nodes`, the `recorded` client
    /// calls, and the events that the `followed` watches delivered.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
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
