//! Checks linearizability: some single order of all operations must explain every answer, and agree
//! with real time and with the revisions.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::{self, Read, Selection};
use distdb_protocol::ops::reply::{self, Delete, Get};
use distdb_protocol::ops::request::Request;
use distdb_store::check::linearizability::{self, Explanation, STEPS_MAX};
use distdb_store::check::revisions;
use distdb_store::history::{Action, Answer, History, Observed, Outcome};
use serde::de::DeserializeOwned;

use crate::cmd::check::diagram::HistoryDiagramOperation;
use crate::cmd::check::nodes::{CheckRequestOutcome, NodeClients};
use crate::cmd::check::report::{CheckFindings, ConsistencyViolation, Verdict};
use crate::cmd::check::run::{self, CheckRun, OutcomeCounts, below};
use crate::error::CliError;
use crate::error::exit::CliExitCode;

/// The percentages of puts, gets and compare-and-swaps among the operations. The rest are deletes.
const PUTS: usize = 30;
const GETS: usize = 45;
const SWAPS: usize = 15;

pub(super) fn check(run: &CheckRun, read: Option<Read>) -> Result<CheckFindings, CliError> {
    run.require(Mode::Raft)?;
    let log = HistoryRecorder::start();
    let (injected, ran) = run.load(|number, pace| {
        let mut caller = LinearizabilityClient::new(run, read, number, &log);
        while pace.next() {
            caller.operate();
        }
    });
    let settled = run.settle(&injected);
    if settled.is_ok() {
        // Finally read every key from every node, so that a lost write shows in the history.
        let mut caller = LinearizabilityClient::new(run, read, run.clients, &log);
        for key in &run.keys {
            for node in 0..run.nodes.len() {
                caller.perform(node, key, Action::Get);
            }
        }
    }
    let RecordedHistory { history, nodes } = log.into_recorded();
    let counts = counts(&history);
    let began = Instant::now();
    let verdict = judge(&history, &nodes, read, run).require_enough_answers(counts);
    Ok(CheckFindings { counts, injected, ran, judged: began.elapsed(), verdict })
}

fn judge(
    history: &History,
    nodes: &NodeByInvocation,
    read: Option<Read>,
    run: &CheckRun,
) -> Verdict {
    match linearizability::check(history, STEPS_MAX) {
        linearizability::Verdict::Linearizable => {}
        linearizability::Verdict::Violated(explanation) => {
            return Verdict::Violation(violation(&explanation, nodes, run));
        }
        linearizability::Verdict::Inconclusive { keys } => {
            let keys = keys.join(", ");
            return Verdict::Inconclusive(format!("checking the history of {keys} takes too long"));
        }
    }
    // Skip the check of revisions for stale reads, which guarantee nothing about them.
    if read == Some(Read::Stale) {
        return Verdict::Pass;
    }
    match revisions::check(history) {
        Ok(()) => Verdict::Pass,
        Err(found) => {
            let property = found.property;
            let what = found.what;
            Verdict::Violation(ConsistencyViolation { property, what, operations: Vec::new() })
        }
    }
}

fn violation(
    explanation: &Explanation,
    nodes: &NodeByInvocation,
    run: &CheckRun,
) -> ConsistencyViolation {
    let (client, returned) = explanation.last;
    let mut what = format!(
        "key {}: the answer to client {client} at {:.3} ms fits no order of the operations\n",
        explanation.key,
        returned.as_secs_f64() * 1_000.0,
    );
    for invented in &explanation.invented {
        what += &format!("No write that may have taken effect stored {invented}.\n");
    }
    what += "The answers marked * contradict each other; the others wrote the values they saw.";
    let needed = explanation.rows.iter().filter(|row| row.is_core || row.is_origin);
    let operations = needed.map(|row| {
        let node = nodes.get(&(row.operation.client, row.operation.invoked));
        let node = node.map_or("?", |node| run.nodes[*node].name.as_str());
        HistoryDiagramOperation::new(&row.operation, node, row.is_core)
    });
    ConsistencyViolation { property: "linearizable", what, operations: operations.collect() }
}

fn counts(history: &History) -> OutcomeCounts {
    let mut counts = OutcomeCounts::default();
    for operation in history.operations() {
        match operation.outcome {
            Outcome::Known(_) => counts.answered += 1,
            Outcome::Failed => counts.refused += 1,
            Outcome::Unknown => counts.unknown += 1,
        }
    }
    counts
}

/// The index of the node that got each request, keyed by the request's client and invocation time.
type NodeByInvocation = BTreeMap<(usize, Duration), usize>;

/// The history of a run's operations, with the node that each was sent to.
#[derive(Debug, Default)]
struct RecordedHistory {
    history: History,
    nodes: NodeByInvocation,
}

/// Records the history of all clients. Clients read the clock before sending a request and after
/// its answer, so the recorded interval always contains the real one.
#[derive(Debug)]
struct HistoryRecorder {
    began: Instant,
    recorded: Mutex<RecordedHistory>,
}

impl HistoryRecorder {
    fn start() -> Self {
        Self { began: Instant::now(), recorded: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, RecordedHistory> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn into_recorded(self) -> RecordedHistory {
        self.recorded.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One client of the linearizability check, which sends random operations and records them.
struct LinearizabilityClient<'a> {
    run: &'a CheckRun,
    read: Option<Read>,
    number: usize,
    wire: NodeClients,
    log: &'a HistoryRecorder,
    writes: u64,
    /// The value that this client last saw in each key, which its next compare-and-swap expects.
    seen: BTreeMap<Key, String>,
}

/// What an operation observed, with the revision in its answer, if there is one.
type ObservedAtRevision = (Observed, Option<u64>);

impl<'a> LinearizabilityClient<'a> {
    fn new(run: &'a CheckRun, read: Option<Read>, number: usize, log: &'a HistoryRecorder) -> Self {
        let wire = run.wire();
        Self { run, read, number, wire, log, writes: 0, seen: BTreeMap::new() }
    }

    fn operate(&mut self) {
        let key = &self.run.keys[below(self.run.keys.len())];
        let roll = below(100);
        let seen = self.seen.get(key).cloned();
        let action = match seen {
            _ if roll < PUTS => Action::Put(self.unique_value()),
            Some(from) if roll < PUTS + SWAPS => Action::Swap { from, to: self.unique_value() },
            None | Some(_) if roll < PUTS + SWAPS + GETS => Action::Get,
            None | Some(_) => Action::Delete,
        };
        self.perform(below(self.run.nodes.len()), key, action);
    }

    /// Returns a value that is unique in the run, so that a read identifies the write that it saw.
    fn unique_value(&mut self) -> String {
        self.writes += 1;
        format!("{}.{}", self.number, self.writes)
    }

    /// Sends one operation to `node`, and records its outcome in the history.
    fn perform(&mut self, node: usize, key: &Key, action: Action) {
        let request = request(key, &action, self.read);
        let invoked = self.log.began.elapsed();
        let ticket = {
            let mut recorded = self.log.lock();
            recorded.nodes.insert((self.number, invoked), node);
            recorded.history.invoke(self.number, key.as_str(), action.clone(), invoked)
        };
        let reply = match &action {
            Action::Put(_) | Action::Swap { .. } => {
                self.answer(node, request, |put: reply::Written| {
                    (Observed::Stored, Some(put.revision))
                })
            }
            Action::Get => self.answer(node, request, |get: Get| {
                let value = get.item.as_ref().and_then(|item| item.value.as_ref());
                let value = value.map(|value| value.as_str().to_owned());
                (Observed::Got(value), get.item.map(|item| item.mod_revision))
            }),
            Action::Delete => self.answer(node, request, |delete: Delete| {
                let existed = delete.deleted > 0;
                (Observed::Deleted { existed }, existed.then_some(delete.written.revision))
            }),
        };
        let returned = self.log.began.elapsed();
        let outcome = match reply {
            CheckRequestOutcome::Answered(_, (observed, revision)) => {
                let value = match &observed {
                    Observed::Got(value) => value.clone(),
                    Observed::Stored => action.value().map(str::to_owned),
                    Observed::Deleted { .. } => None,
                };
                match value {
                    Some(value) => self.seen.insert(key.clone(), value),
                    None => self.seen.remove(key),
                };
                Outcome::Known(Answer { returned, observed, revision })
            }
            CheckRequestOutcome::Refused(error) => {
                // Forget the last value seen in this key, since it may be outdated. Pause unless
                // the refusal was just a compare-and-swap that failed on that value. Any other
                // refusal may mean that the node is unhealthy.
                if self.seen.remove(key).is_none() || error.exit() != CliExitCode::CONDITION_FAILED
                {
                    run::pause();
                }
                Outcome::Failed
            }
            CheckRequestOutcome::Unknown => Outcome::Unknown,
        };
        self.log.lock().history.finish(ticket, outcome);
    }

    fn answer<R: DeserializeOwned>(
        &mut self,
        node: usize,
        request: Request,
        see: impl FnOnce(R) -> ObservedAtRevision,
    ) -> CheckRequestOutcome<ObservedAtRevision> {
        self.wire.send(node, request).map(see)
    }
}

fn request(key: &Key, action: &Action, read: Option<Read>) -> Request {
    let key = key.clone();
    match action {
        Action::Put(value) => Request::put(key, run::value(value)),
        Action::Get => Request::get(key, read),
        Action::Delete => Request::delete(Selection::Key(key)),
        Action::Swap { from, to } => {
            let if_value = Some(run::value(from));
            let conditions = Conditions { if_value, ..Conditions::default() };
            Request::Put(keys::Put { conditions, ..keys::Put::new(key, run::value(to)) })
        }
    }
}
