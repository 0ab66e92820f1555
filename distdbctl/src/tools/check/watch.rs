//! Watches on every node, compared with what was written: each change once, in the order of
//! revisions, none that nobody made, none left out, and progress never ahead of what was told.
//!
//! A watch goes on at the next node when its own fails. The last change of a run is a mark that
//! every watch must reach.

mod judge;

use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use common::key::Key;
use common::modes::Mode;
use common::ops::admin::Watch;
use common::ops::keys::Selection;
use common::ops::reply::{self, Get, ReplyLine};
use common::ops::request::{Call, Request};
use common::ops::watching::{EventKind, WatchBegun, WatchLine};

use crate::client::connection::{Connection, Lost};
use crate::term::problem::Problem;
use crate::tools::check::nodes::Asked;
use crate::tools::check::report::{Findings, Verdict};
use crate::tools::check::run::{self, Gathered, Run};
use crate::tools::check::writer::{self, Write};

use judge::Known;

/// How often a quiet watch says how far it is.
const PROGRESS: Duration = Duration::from_millis(200);

/// A watch that is silent for so long is given up, and goes on at another node.
const SILENCE: Duration = Duration::from_secs(2);

/// Between two tries to begin.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) fn check(run: &Run) -> Result<Findings, Problem> {
    run.require(Mode::Raft)?;
    let Some(from) = revision(run) else {
        return Ok(nothing("no node serves reads; there may be no quorum"));
    };
    let end = Mutex::new(None);
    let (told, written, settled) = thread::scope(|scope| {
        let watch = |node| {
            let end = &end;
            scope.spawn(move || Watcher { run, from, told: Told::default() }.follow(node, end))
        };
        let watches: Vec<_> = (0..run.nodes.len()).map(watch).collect();
        let mut written = writer::write(run);
        let settled = run.settle(&written.made).and_then(|()| mark(run, &mut written.noted));
        let last = settled.as_ref().map_or(0, |revision| *revision);
        let deadline = Instant::now() + run.patience;
        *end.lock().unwrap_or_else(PoisonError::into_inner) = Some(End { last, deadline });
        let told = watches.into_iter().map(|watch| watch.join().expect("a watch ends"));
        (told.collect::<Vec<Told>>(), written, settled)
    });
    let Gathered { counts, noted: writes, made, ran } = written;
    let began = Instant::now();
    let verdict = match settled {
        Err(why) => Verdict::Inconclusive(format!("the cluster did not settle: {why}")),
        Ok(last) => {
            let known = Known::of(&writes);
            judge::judge(&run.names(), &known, &told, last)
                .map_or_else(Verdict::Violation, |()| Verdict::Pass)
        }
    };
    let verdict = verdict.given(counts);
    Ok(Findings { counts, made, ran, judged: began.elapsed(), verdict })
}

fn nothing(why: &str) -> Findings {
    let (counts, made, ran, judged) = Default::default();
    Findings { counts, made, ran, judged, verdict: Verdict::Inconclusive(why.to_owned()) }
}

/// The first revision that is not there yet, or an earlier one.
fn revision(run: &Run) -> Option<u64> {
    let mut wire = run.wire();
    (0..run.nodes.len()).find_map(|node| {
        match wire.ask::<Get>(node, Request::get(run.keys[0].clone(), None)) {
            Asked::Answered(header, _) => header.revision.map(|revision| revision + 1),
            Asked::Refused(_) | Asked::Unknown => None,
        }
    })
}

/// Writes the last change, at whichever node takes it. Returns its revision.
fn mark(run: &Run, writes: &mut Vec<Write>) -> Result<u64, String> {
    let mut wire = run.wire();
    let (key, deadline) = (&run.keys[0], Instant::now() + run.patience);
    let mut attempt = 0;
    loop {
        let value = format!("end.{attempt}");
        let put = Request::put(key.clone(), run::value(&value));
        let write = |revision| Write { revision, key: key.clone(), value: Some(value) };
        let why = match wire.ask::<reply::Written>(attempt % run.nodes.len(), put) {
            Asked::Answered(_, put) => {
                writes.push(write(Some(put.revision)));
                return Ok(put.revision);
            }
            Asked::Refused(problem) => problem.message,
            Asked::Unknown => {
                writes.push(write(None));
                "a write was not answered".to_owned()
            }
        };
        if Instant::now() >= deadline || run.stop.look(PAUSE) {
            return Err(why);
        }
        attempt += 1;
    }
}

/// The revision at which the watches stop.
#[derive(Debug, Clone, Copy)]
struct End {
    last: u64,
    deadline: Instant,
}

/// What a watch has delivered, in order.
#[derive(Debug, Default)]
struct Told {
    lines: Vec<Line>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Line {
    Change { revision: u64, node: usize, key: Key, value: Option<String> },
    Progress { revision: u64, node: usize },
}

struct Watcher<'a> {
    run: &'a Run,
    /// The first revision that has not been delivered.
    from: u64,
    told: Told,
}

impl Watcher<'_> {
    /// Watches, at first at `node`, until the end.
    fn follow(mut self, mut node: usize, end: &Mutex<Option<End>>) -> Told {
        let is_over = |from: u64| {
            let end = *end.lock().unwrap_or_else(PoisonError::into_inner);
            self.run.stop.is_over()
                || end.is_some_and(|end| from > end.last || Instant::now() >= end.deadline)
        };
        loop {
            if let Some(mut connection) = self.begin(node) {
                let mut heard = Instant::now();
                while !is_over(self.from) && heard.elapsed() < SILENCE {
                    match connection.receive(Some(Instant::now() + PAUSE)) {
                        Ok(line) if self.take(node, &line) => heard = Instant::now(),
                        Err(Lost::TimedOut) => {}
                        Ok(_) | Err(_) => break,
                    }
                }
            }
            if is_over(self.from) {
                return self.told;
            }
            node = (node + 1) % self.run.nodes.len();
            thread::sleep(PAUSE);
        }
    }

    fn begin(&self, node: usize) -> Option<Connection> {
        let deadline = Instant::now() + self.run.timeout;
        let mut connection = Connection::open(&self.run.nodes[node].path, deadline).ok()?;
        let selection = Selection::Prefix(self.run.prefix.clone());
        let (from, progress) = (Some(self.from), Some(PROGRESS));
        let call = Call::new(Request::Watch(Watch { from, progress, ..Watch::new(selection) }));
        connection.send(&call.to_line(), deadline).ok()?;
        let line = connection.receive(Some(deadline)).ok()?;
        serde_json::from_slice::<ReplyLine<WatchBegun>>(&line).ok()?.result?;
        Some(connection)
    }

    /// Takes a line; `false` if the watch has ended with it.
    fn take(&mut self, node: usize, line: &[u8]) -> bool {
        match serde_json::from_slice::<WatchLine>(line) {
            Ok(WatchLine::Events { events, revision, more, .. }) => {
                for event in events.iter() {
                    let value = match event.kind {
                        EventKind::Put => event.value.as_ref().map(|text| text.as_str().to_owned()),
                        EventKind::Delete | EventKind::Expire => None,
                    };
                    let key = event.key.clone();
                    self.told.lines.push(Line::Change { revision, node, key, value });
                }
                self.from = self.from.max(revision + u64::from(!more));
                true
            }
            Ok(WatchLine::Progress { progress: revision, .. }) => {
                self.told.lines.push(Line::Progress { revision, node });
                self.from = self.from.max(revision + 1);
                true
            }
            Ok(WatchLine::End { .. }) | Err(_) => false,
        }
    }
}
