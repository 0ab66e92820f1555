//! Keeps a reader from taking the stop of its writer for the end of the data: rule 4 of [`super`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::signal_number::SignalNumber;
use crate::process::stopping::graph::ProcessGraph;
use crate::process::stopping::recipients::{Deliveries, PIPE_DRAIN_TIME};

/// The time between TERM and KILL for the reader of a held pipe, which may be waiting for its end.
pub(super) const READER_KILL_AFTER: Duration = Duration::from_secs(10);

/// If KILL is near, one pipe's readers get at most this fraction of the time until then. A script's
/// trap runs only after its whole pipeline has ended, and needs most of that time.
const DRAINS_BEFORE_KILL: u32 = 8;

/// Each held pipe takes one of the usual 1,024 descriptors, and the listings need some, too.
const HELD_MAX: usize = 900;

/// The pipes whose write end the command's parent keeps open.
///
/// Invariant: a pipe is held from before the first signal to its writer until its readers are gone.
#[derive(Debug)]
pub(super) struct HeldPipes {
    pipes: BTreeMap<PathBuf, HeldPipe>,
    /// How long the readers of a held pipe are spared after its last writer has gone.
    drain_time: Duration,
    /// Whether [`READER_KILL_AFTER`] also applies to a reader that catches TERM, and so may be a
    /// server that shuts down. It does not if the user has chosen another limit.
    pub(super) kills_readers: bool,
}

#[derive(Debug)]
struct HeldPipe {
    readers: BTreeSet<Pid>,
    /// `None` until the readers have had TERM.
    kill_at: Option<BootClockInstant>,
}

impl HeldPipes {
    pub(super) fn new() -> Self {
        Self { pipes: BTreeMap::new(), drain_time: PIPE_DRAIN_TIME, kills_readers: true }
    }

    pub(super) fn pipes(&self) -> impl Iterator<Item = &Path> {
        self.pipes.keys().map(PathBuf::as_path)
    }

    /// Prepares for a KILL of the whole run after `time`.
    pub(super) fn shorten_drain_time(&mut self, time: Duration) {
        self.drain_time = self.drain_time.min(time / DRAINS_BEFORE_KILL);
    }

    /// How long the readers of `pipe` are spared after its last writer has gone.
    pub(super) fn drain_time_of(&self, pipe: &Path) -> Duration {
        if self.pipes.contains_key(pipe) { self.drain_time } else { PIPE_DRAIN_TIME }
    }

    /// Holds the outputs of the processes that are about to get a signal, and in turn the outputs
    /// of their readers.
    pub(super) fn hold_outputs_of(
        &mut self,
        deliveries: &[(Pid, SignalNumber)],
        graph: &mut ProcessGraph<'_>,
    ) {
        // A writer that ignores the signal finishes its work, so the end of its output is true.
        let is_affected = |(pid, signal): &&(Pid, SignalNumber)| {
            graph.processes.get(pid).is_some_and(|process| !process.ignores.contains(*signal))
        };
        let mut writers: Vec<_> =
            deliveries.iter().filter(is_affected).map(|(pid, _)| *pid).collect();
        while let Some(writer) = writers.pop() {
            for pipe in &graph.processes[&writer].given_outputs {
                let is_log = graph.logs.contains(pipe.as_path());
                if is_log || self.pipes.contains_key(pipe) || self.pipes.len() == HELD_MAX {
                    continue;
                }
                // A shell in `while read ...; done < <(writer)` gets the signal before its writer.
                let mut readers = graph.readers.get(pipe.as_path()).cloned().unwrap_or_default();
                let upstream = graph.upstream(pipe);
                readers.retain(|reader| !upstream.contains(reader));
                writers.extend(&readers);
                if !readers.is_empty() {
                    let held = HeldPipe { readers: readers.into_iter().collect(), kill_at: None };
                    self.pipes.insert(pipe.clone(), held);
                }
            }
        }
    }

    /// Releases the pipes whose readers are gone, and returns the signals that are due for readers.
    /// `unwritten_since` says since when a pipe has had no writer.
    pub(super) fn due(
        &mut self,
        now: BootClockInstant,
        graph: &ProcessGraph<'_>,
        unwritten_since: &BTreeMap<PathBuf, Option<BootClockInstant>>,
        had_term: impl Fn(Pid) -> bool,
    ) -> Deliveries {
        let mut deliveries = Vec::new();
        for (pipe, HeldPipe { readers, kill_at }) in &mut self.pipes {
            let is_below = |pid: Pid, readers: &BTreeSet<Pid>| {
                graph.parent_of(pid).is_some_and(|parent| readers.contains(&parent))
            };
            readers.retain(|reader| graph.processes.contains_key(reader));
            for pid in graph.readers.get(pipe.as_path()).into_iter().flatten() {
                if is_below(*pid, readers) {
                    readers.insert(*pid);
                }
            }
            let since = unwritten_since.get(pipe).copied().flatten();
            if since.is_none_or(|since| now < since + self.drain_time) {
                continue;
            }
            let topmost = readers.iter().filter(|pid| !is_below(**pid, readers));
            let is_deaf = |pid| graph.processes[pid].ignores.contains(Signal::SIGTERM.into());
            let may_kill = self.kills_readers || topmost.clone().all(is_deaf);
            if may_kill && kill_at.is_some_and(|at| now >= at) {
                deliveries.extend(readers.iter().map(|pid| (*pid, Signal::SIGKILL.into())));
                *kill_at = None;
            } else if topmost.clone().any(|pid| !had_term(*pid)) {
                deliveries.extend(topmost.map(|pid| (*pid, Signal::SIGTERM.into())));
            } else {
                kill_at.get_or_insert(now + READER_KILL_AFTER);
            }
        }
        self.pipes.retain(|_, held| !held.readers.is_empty());
        deliveries
    }
}
