//! Checks watches, by comparing what a watch on every node delivers with what was written. Each
//! change must arrive once and in revision order, with none invented or missing, and progress must
//! never be ahead of the events.
//!
//! If a watch's node fails, the watch resumes on the next node. The last change of a run is a
//! marker that every watch must reach.

mod checker;

use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use checker::ExpectedWatchWrites;
use distdb_client::raw::Clock;
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{self, Get};
use distdb_protocol::ops::request::Request;

use crate::cmd::check::nodes::CheckRequestOutcome;
use crate::cmd::check::report::{CheckFindings, Verdict};
use crate::cmd::check::run::{self, CheckClientResults, CheckRun};
use crate::cmd::check::writer::{self, RecordedWrite};
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::process::waiting;

/// How often an idle watch reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// How long the watch check pauses before it retries a failed write or watch. An idle watch also
/// wakes this often, to see whether the check has ended.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) fn check(run: &CheckRun) -> Result<CheckFindings, CliError> {
    run.require(Mode::Raft)?;
    let Some(from) = revision(run) else {
        return Ok(inconclusive("no node serves reads; there may be no quorum"));
    };
    let end = Mutex::new(None);
    let (delivered, written, settled) = thread::scope(|scope| {
        let watch = |node| {
            let end = &end;
            scope.spawn(move || follow(run, from, node, end))
        };
        let watches: Vec<_> = (0..run.nodes.len()).map(watch).collect();
        let mut written = writer::write(run);
        let settled = run
            .settle(&written.injected)
            .and_then(|()| write_end_marker(run, &mut written.records));
        let last = settled.as_ref().map_or(0, |revision| *revision);
        let deadline = Instant::now() + run.settle_timeout;
        *end.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(WatchStopRevision { last, deadline });
        let delivered = watches.into_iter().map(|watch| watch.join().expect("a watch ends"));
        (delivered.collect::<Vec<DeliveredWatchEvents>>(), written, settled)
    });
    let CheckClientResults { counts, records: writes, injected, ran } = written;
    let began = Instant::now();
    let verdict = match settled {
        Err(why) => Verdict::Inconclusive(format!("the cluster did not settle: {why}")),
        Ok(last) => {
            let known = ExpectedWatchWrites::of(&writes);
            checker::judge(&run.names(), &known, &delivered, last)
                .map_or_else(Verdict::Violation, |()| Verdict::Pass)
        }
    };
    let verdict = verdict.require_enough_answers(counts);
    Ok(CheckFindings { counts, injected, ran, judged: began.elapsed(), verdict })
}

fn inconclusive(why: &str) -> CheckFindings {
    CheckFindings {
        counts: Default::default(),
        injected: Default::default(),
        ran: Duration::ZERO,
        judged: Duration::ZERO,
        verdict: Verdict::Inconclusive(why.to_owned()),
    }
}

/// Returns the store's current revision plus one. The watches under test start there, so they miss
/// none of the test's writes. Returns `None` if no node answers a read.
fn revision(run: &CheckRun) -> Option<u64> {
    let mut wire = run.wire();
    (0..run.nodes.len()).find_map(|node| {
        match wire.send::<Get>(node, Request::get(run.keys[0].clone(), None)) {
            CheckRequestOutcome::Answered(header, _) => {
                header.revision.map(|revision| revision + 1)
            }
            CheckRequestOutcome::Refused(_) | CheckRequestOutcome::Unknown => None,
        }
    })
}

/// Writes a final value that marks the end of the watch test, and returns its revision. Every watch
/// must then reach that revision. Tries one node after another, until one accepts the write.
fn write_end_marker(run: &CheckRun, writes: &mut Vec<RecordedWrite>) -> Result<u64, String> {
    let mut wire = run.wire();
    let key = &run.keys[0];
    let deadline = Instant::now() + run.settle_timeout;
    let mut attempt = 0;
    loop {
        let value = format!("end.{attempt}");
        let put = Request::put(key.clone(), run::value(&value));
        let write = |revision| RecordedWrite { revision, key: key.clone(), value: Some(value) };
        let why = match wire.send::<reply::Written>(attempt % run.nodes.len(), put) {
            CheckRequestOutcome::Answered(_, put) => {
                writes.push(write(Some(put.revision)));
                return Ok(put.revision);
            }
            CheckRequestOutcome::Refused(error) => error.message,
            CheckRequestOutcome::Unknown => {
                writes.push(write(None));
                "a write was not answered".to_owned()
            }
        };
        if Instant::now() >= deadline || run.stop.wait(PAUSE) {
            return Err(why);
        }
        attempt += 1;
    }
}

/// Tells the watches when to stop: on reaching the revision `last`, or at `deadline`.
#[derive(Debug, Clone, Copy)]
struct WatchStopRevision {
    last: u64,
    deadline: Instant,
}

/// The changes and progress reports that one watch has delivered, in order.
#[derive(Debug, Default)]
struct DeliveredWatchEvents {
    lines: Vec<DeliveredWatchLine>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum DeliveredWatchLine {
    Change { revision: u64, node: usize, key: Key, value: Option<String> },
    Progress { revision: u64, node: usize },
}

/// Runs one watch on the test's keys, from the revision `from`, and returns all that it has
/// delivered. Duplicates are kept, so that the checker sees exactly what the nodes sent.
///
/// The watch connects to `node` first. Another thread sets `end` to tell it when to stop.
fn follow(
    run: &CheckRun,
    from: u64,
    node: usize,
    end: &Mutex<Option<WatchStopRevision>>,
) -> DeliveredWatchEvents {
    let sockets = run.nodes.iter().map(|node| node.path.clone()).collect();
    let mut client = CliNodeClient::among(&run.nodes[node].globals, sockets, run.timeout);
    for _ in 0..node {
        client.leave();
    }
    let selection = Selection::Prefix(run.prefix.clone());
    let policy = client.policy();
    let progress = Some(PROGRESS_INTERVAL);
    let begin = |from, after| {
        let watch = Watch { from: Some(from), progress, ..Watch::new(selection.clone()) };
        Watches::new(Clock::Monotonic.now() + after, vec![Request::Watch(watch)], policy)
    };
    let mut watches = begin(from, Duration::ZERO);
    let mut from = from;
    let mut delivered = DeliveredWatchEvents::default();
    loop {
        let end = *end.lock().unwrap_or_else(PoisonError::into_inner);
        match client.turn(&mut watches, Clock::Monotonic) {
            Ok(Some(event)) => delivered.take(client.node(), event),
            Ok(None) => waiting::until_readable_by(client.as_fd(), Some(Instant::now() + PAUSE)),
            // This node has refused the watch. Switch to the next node, and resume the watch there.
            Err(_) => {
                client.leave();
                from = watches.resume(0).unwrap_or(from);
                watches = begin(from, PAUSE);
            }
        }
        if run.stop.is_over()
            || end.is_some_and(|end| delivered.reaches(end.last) || Instant::now() >= end.deadline)
        {
            return delivered;
        }
    }
}

impl DeliveredWatchEvents {
    fn take(&mut self, node: usize, event: Event) {
        if let Event::Progress(_, revision) = event {
            self.lines.push(DeliveredWatchLine::Progress { revision, node });
        } else if let Event::Changes(_, changes) = event {
            self.lines.extend(changes.events.into_iter().map(|event| {
                let value = event.value.map(|text| text.as_str().to_owned());
                DeliveredWatchLine::Change { revision: event.revision, node, key: event.key, value }
            }));
        }
    }

    fn reaches(&self, last: u64) -> bool {
        let revision =
            |(DeliveredWatchLine::Change { revision, .. }
             | DeliveredWatchLine::Progress { revision, .. }): &DeliveredWatchLine| {
                *revision
            };
        self.lines.last().map_or(0, revision) >= last
    }
}
