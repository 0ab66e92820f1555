//! Checks sessions in causal mode: no node may show an effect without its cause.
//!
//! Each client is a session that moves from node to node. It reads a key, and then overwrites or
//! deletes exactly the values that it saw. So the history alone shows which operation happened
//! before which, without trusting the nodes' clocks. `CausalChecker` checks the reads against that
//! order.

mod checker;

use std::time::{Duration, Instant};

use checker::CausalChecker;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Read, Selection};
use distdb_protocol::ops::reply::{self, Delete, Get};
use distdb_protocol::ops::request::Request;

use crate::cmd::check::converge::{self, NodeKeyValues};
use crate::cmd::check::diagram::{HistoryDiagramOperation, ms};
use crate::cmd::check::nodes::{CheckRequestOutcome, NodeClients};
use crate::cmd::check::report::{CheckFindings, ConsistencyViolation, Verdict};
use crate::cmd::check::run::{self, CheckClientResults, CheckRun, OutcomeCounts, below};
use crate::error::CliError;

/// The mix of operations in the causal check, in percent: plain reads (`GETS`), and reads followed
/// by a put of the same key (`PUTS`). The rest are reads followed by a delete.
const GETS: usize = 50;
const PUTS: usize = 42;

/// How often the nodes' keys are compared while waiting for them to converge.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn check(run: &CheckRun) -> Result<CheckFindings, CliError> {
    run.require(Mode::Causal)?;
    if run.rule != Rule::Causal(Resolver::Siblings) {
        let message = format!("{} has a resolver that hides concurrent values", run.prefix);
        let hint = "use a prefix with --resolver siblings; see distdbctl mode list";
        let failure = Failure::new(ErrorCode::ModeMismatch, message);
        return Err(CliError::from(failure).with_hint(hint));
    }
    let began = Instant::now();
    let CheckClientResults { counts, records: events, injected, ran } =
        run.gather(|number, pace| {
            let mut session = CausalSession::new(run, number, began);
            while pace.next() {
                session.operate();
            }
            (session.counts, session.events)
        });
    let settled = run.settle(&injected);
    let last = settled.and_then(|()| last_state(run, &run.surviving_nodes(&injected)));
    let began = Instant::now();
    let names = run.names();
    let judged = CausalChecker::of(&names, events).and_then(|judge| match &last {
        Ok(ConvergenceOutcome::One(state)) => judge.judge_last(state),
        Ok(ConvergenceOutcome::Different(violation)) => Err(violation.clone()),
        Err(_) => Ok(()),
    });
    let verdict = match (judged, last) {
        (Err(violation), _) => Verdict::Violation(violation),
        (Ok(()), Err(why)) => Verdict::Inconclusive(format!("the cluster did not settle: {why}")),
        (Ok(()), Ok(_)) => Verdict::Pass,
    };
    let verdict = verdict.require_enough_answers(counts);
    Ok(CheckFindings { counts, injected, ran, judged: began.elapsed(), verdict })
}

/// The final keys of the nodes: one state on which all agree, or a description of how they differ.
enum ConvergenceOutcome {
    One(NodeKeyValues),
    Different(ConsistencyViolation),
}

fn last_state(run: &CheckRun, nodes: &[usize]) -> Result<ConvergenceOutcome, String> {
    let deadline = Instant::now() + run.settle_timeout;
    let mut wire = run.wire();
    loop {
        let states = nodes.iter().map(|node| converge::state(&mut wire, *node, &run.prefix));
        let states = states.collect::<Option<Vec<NodeKeyValues>>>();
        let is_late = Instant::now() >= deadline;
        match states {
            Some(mut states) if states.windows(2).all(|pair| pair[0] == pair[1]) => {
                return Ok(ConvergenceOutcome::One(states.swap_remove(0)));
            }
            Some(states) if is_late => {
                return Ok(ConvergenceOutcome::Different(converge::difference(
                    run, nodes, &states,
                )));
            }
            None if is_late => return Err("could not read the keys of a node".to_owned()),
            Some(_) | None => {}
        }
        if run.stop.wait(POLL_INTERVAL) {
            return Err("interrupted".to_owned());
        }
    }
}

/// One read or write of a client session, as recorded in the history.
#[derive(Debug, Clone)]
struct CausalHistoryEvent {
    client: usize,
    node: usize,
    key: Key,
    invoked: Duration,
    /// When the answer arrived; `None` for a write whose outcome is unknown.
    returned: Option<Duration>,
    operation: CausalSessionOperation,
}

#[derive(Debug, Clone)]
enum CausalSessionOperation {
    /// A read, with all the concurrent values that it returned.
    Read(Vec<String>),
    /// A put of `value`, or a deletion if that is `None`. It replaces the values in `seen`, which
    /// the client has just read from the key.
    Write { value: Option<String>, seen: Vec<String> },
}

impl CausalHistoryEvent {
    fn shown(&self, names: &[String], contradicts: bool) -> HistoryDiagramOperation {
        let (asked, result) = match &self.operation {
            CausalSessionOperation::Read(values) if values.is_empty() => {
                ("get".to_owned(), "nothing".to_owned())
            }
            CausalSessionOperation::Read(values) => ("get".to_owned(), values.join(" | ")),
            CausalSessionOperation::Write { value: None, .. } => {
                ("delete".to_owned(), "removed".to_owned())
            }
            CausalSessionOperation::Write { value: Some(value), .. } => {
                (format!("put {value}"), "stored".to_owned())
            }
        };
        let key = self.key.as_str();
        // Show only the key's last part, because all keys of a run have the same prefix.
        let own = key.rsplit_once('/').map_or(key, |(_, own)| own);
        HistoryDiagramOperation {
            client: self.client,
            node: names[self.node].clone(),
            key: key.to_owned(),
            asked: format!("{own}: {asked}"),
            invoked_ms: ms(self.invoked),
            returned_ms: self.returned.map(ms),
            result: if self.returned.is_some() { result } else { "no answer".to_owned() },
            contradicts,
        }
    }
}

struct CausalSession<'a> {
    run: &'a CheckRun,
    wire: NodeClients,
    number: usize,
    began: Instant,
    /// The session's causal context: the merged contexts of all answers that it has received.
    context: Context,
    writes: u64,
    counts: OutcomeCounts,
    events: Vec<CausalHistoryEvent>,
}

impl<'a> CausalSession<'a> {
    fn new(run: &'a CheckRun, number: usize, began: Instant) -> Self {
        Self {
            run,
            wire: run.wire(),
            number,
            began,
            context: Context::default(),
            writes: 0,
            counts: OutcomeCounts::default(),
            events: Vec::new(),
        }
    }

    fn operate(&mut self) {
        let node = below(self.run.nodes.len());
        let key = below(self.run.keys.len());
        let key = self.run.keys[key].clone();
        let roll = below(100);
        let Some((values, context)) = self.read(node, &key) else { return };
        if roll < GETS {
            return;
        }
        if roll < GETS + PUTS || values.is_empty() {
            let value = format!("{}.{}", self.number, self.writes);
            let put = keys::Put::new(key.clone(), run::value(&value));
            let request = Request::Put(keys::Put { context: Some(context), ..put });
            let operation = CausalSessionOperation::Write { value: Some(value), seen: values };
            self.write::<reply::Written>(node, key, request, operation, |put| put.context);
        } else {
            let delete = keys::Delete::new(Selection::Key(key.clone()));
            let request = Request::Delete(keys::Delete { context: Some(context), ..delete });
            let operation = CausalSessionOperation::Write { value: None, seen: values };
            self.write::<Delete>(node, key, request, operation, |delete| delete.written.context);
        }
    }

    fn read(&mut self, node: usize, key: &Key) -> Option<(Vec<String>, Context)> {
        let request = Request::Get(keys::Get {
            read: Some(Read::Session),
            context: Some(self.context.clone()).filter(|context| !context.is_empty()),
            ..keys::Get::new(key.clone())
        });
        let invoked = self.began.elapsed();
        let Some(get) = self.wire.send::<Get>(node, request).answered() else {
            self.counts.refused += 1;
            run::pause();
            return None;
        };
        let returned = Some(self.began.elapsed());
        self.counts.answered += 1;
        let values = values_of(&get);
        let context = self.merge_context(get.context);
        let operation = CausalSessionOperation::Read(values.clone());
        let client = self.number;
        let key = key.clone();
        self.events.push(CausalHistoryEvent { client, node, key, invoked, returned, operation });
        Some((values, context))
    }

    fn write<R: serde::de::DeserializeOwned>(
        &mut self,
        node: usize,
        key: Key,
        request: Request,
        operation: CausalSessionOperation,
        context: impl FnOnce(R) -> Option<String>,
    ) {
        let client = self.number;
        let invoked = self.began.elapsed();
        let returned = match self.wire.send::<R>(node, request) {
            CheckRequestOutcome::Answered(_, result) => {
                self.merge_context(context(result));
                self.counts.answered += 1;
                Some(self.began.elapsed())
            }
            CheckRequestOutcome::Unknown => {
                self.counts.unknown += 1;
                None
            }
            CheckRequestOutcome::Refused(_) => {
                self.counts.refused += 1;
                return run::pause();
            }
        };
        self.writes += 1;
        self.events.push(CausalHistoryEvent { client, node, key, invoked, returned, operation });
    }

    /// Merges an answer's causal context into the session's, and returns the answer's context.
    fn merge_context(&mut self, context: Option<String>) -> Context {
        let context: Context = context.unwrap_or_default().parse().unwrap_or_default();
        self.context.merge(&context);
        context
    }
}

/// Returns all concurrent values (siblings) in the answer to a get.
fn values_of(get: &Get) -> Vec<String> {
    let text = |value: &distdb_protocol::ops::bytes::TextBytes| value.as_str().to_owned();
    if get.siblings.is_empty() {
        let value = get.item.as_ref().and_then(|item| item.value.as_ref());
        return value.map(text).into_iter().collect();
    }
    get.siblings.iter().filter_map(|sibling| sibling.value.as_ref().map(text)).collect()
}
