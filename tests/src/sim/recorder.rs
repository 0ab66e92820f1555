//! Records the log or the trace of a run.

use std::fmt;

use common::observe::Observed;
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::time::Time;
use distdb_store::check::Violation;
use xxhash_rust::xxh3::Xxh3;

use crate::trace::Line;

/// Selects what a simulation records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recording {
    /// Records nothing beyond the result and the statistics.
    Nothing,
    /// Records a readable log of the run, and a hash of that log. This halves the speed.
    Everything,
    /// Records the nodes' events, as daemons write them to trace files. The run is shortened, so
    /// that TLC can validate it.
    Trace,
}

/// Takes down what happens.
pub(super) struct Recorder {
    hash: Option<Xxh3>,
    lines: Vec<String>,
    trace: Option<Vec<Line>>,
    /// The first violation after which a traced run went on.
    pub(super) deferred: Option<Violation>,
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("lines", &self.lines.len()).finish_non_exhaustive()
    }
}

impl Recorder {
    pub(super) fn new(recording: Recording) -> Self {
        let hash = (recording == Recording::Everything).then(Xxh3::new);
        let trace = (recording == Recording::Trace).then(Vec::new);
        Self { hash, lines: Vec::new(), trace, deferred: None }
    }

    pub(super) fn is_on(&self) -> bool {
        self.hash.is_some()
    }

    /// Takes down one thing; nothing is put into words where nothing is kept.
    pub(super) fn note(&mut self, now: Time, what: fmt::Arguments<'_>) {
        let Some(hash) = &mut self.hash else { return };
        let line = format!("{:>10.3} ms  {what}", now.0.as_secs_f64() * 1_000.0);
        hash.update(line.as_bytes());
        self.lines.push(line);
    }

    /// Takes down what leaves a node, or rather what it observed before.
    pub(super) fn trace(&mut self, now: Time, node: (&NodeName, NodeId), events: &[Observed]) {
        let Some(lines) = &mut self.trace else { return };
        let at_us = u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX);
        for observed in events {
            let seq = lines.len() as u64 + 1;
            lines.push(Line::of(node, seq, at_us, observed));
        }
    }

    pub(super) fn is_tracing(&self) -> bool {
        self.trace.is_some()
    }

    /// A traced run goes on after a node has done wrong: only its effect on others shows in a
    /// trace.
    pub(super) fn defer(&mut self, verdict: Result<(), Violation>) -> Result<(), Violation> {
        if !self.is_tracing() {
            return verdict;
        }
        self.deferred = self.deferred.take().or(verdict.err());
        Ok(())
    }

    /// The hash of all that was taken down, its words, and the trace.
    pub(super) fn finish(self) -> (Option<u64>, Vec<String>, Vec<Line>) {
        (self.hash.map(|hash| hash.digest()), self.lines, self.trace.unwrap_or_default())
    }
}
