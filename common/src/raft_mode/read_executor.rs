//! Carries out the reads for which the state is fresh enough: at once or, if they take long, as jobs
//! on a clone of that state.

mod pagination;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::kv::state::{SortedScan, State};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, Reply};
use crate::ops::request::Request;
use crate::protocol::{ReplyFacts, RequestId};
use crate::raft::Way;
use crate::raft_mode::Effects;
use crate::raft_mode::failures::RETRY_AFTER_MS;
use crate::raft_mode::partial_reply::{Content, Contribution, Form};
use crate::raft_mode::background_jobs::Promise;
use crate::raft_mode::state_reads::{as_scan, look_up};
use crate::raft_mode::refused_commands::refused;
use crate::raft_mode::query::Query;
use crate::raft_mode::read_executor::pagination::{Pages, is_cut};
use crate::raft_mode::replica::Replica;
use crate::raft_mode::responder::Responder;
use crate::term::Stamp;
use crate::time::Time;

/// The most jobs at a time. A connection has only one, so it can't hold up all others.
const RUNNING_MAX: usize = 4;

/// The most reads that wait for a job. Each keeps its state alive.
const WAITING_MAX: usize = 1_024;

/// A read is a job from this share of a step's work on, since a step may answer many.
const READS_PER_STEP: u64 = 5;

/// The answer, and the rows that were sorted for it.
type Found = (Result<Reply, Failure>, Option<Arc<SortedScan>>);

#[derive(Debug, Default)]
pub(super) struct Reading {
    waiting: VecDeque<(Reader, Request, State)>,
    running: Vec<Running>,
    pages: Pages,
    /// The node takes them after each step.
    contributions: Vec<Contribution>,
}

/// Who gets the answer, and how.
#[derive(Debug)]
struct Reader {
    request: RequestId,
    form: Form,
    header: Header,
    way: Way,
    /// The revision at which its further pages are read.
    revision: u64,
}

#[derive(Debug)]
struct Running {
    reader: Reader,
    asked: Request,
    found: Promise<Found>,
    is_abandoned: bool,
}

impl Reading {
    pub(super) fn read(
        &mut self,
        request: RequestId,
        query: &Query,
        form: Form,
        header: Header,
        out: &mut Responder<'_>,
    ) {
        let replica = out.replica();
        let Query::Asked(asked) = query else {
            return out.answer(request, header, query.answer(replica));
        };
        let scan = as_scan(replica.state(), asked);
        let revision = scan.as_ref().and_then(|it| it.revision).unwrap_or(replica.state().revision);
        let is_under_way =
            revision < replica.state().history.floor() && self.pages.is_rest(asked, revision);
        let newest = if let Request::Diff(it) = asked { it.to.max(Some(it.from)) } else { None };
        let retained = is_under_way.then(|| replica.state_with(revision));
        let state = retained.filter(|it| newest <= Some(it.revision)).unwrap_or(replica.state());
        let sorted = self.pages.sorted_for(asked);
        let cost = match &scan {
            Some(_) if sorted.is_some() => 0,
            Some(scan) => state.cost_of_scan(scan),
            None => state.cost_of_accesses(asked),
        };
        let reader = Reader { request, form, header, way: out.way(), revision };
        if cost <= replica.cost_max() / READS_PER_STEP {
            self.deliver(reader, asked, find(state, replica.read_stamp(), asked, sorted), out);
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((reader, asked.clone(), state.clone()));
        } else {
            let failure = Failure::new(ErrorCode::Overloaded, "too many long reads are waiting");
            out.answer(request, reader.header, Err(failure.retry_after_ms(RETRY_AFTER_MS)));
        }
    }

    /// Answers the reads whose jobs have ended, and begins the next ones.
    pub(super) fn go_on(&mut self, replica: &mut Replica, effects: &mut Effects) {
        for job in std::mem::take(&mut self.running) {
            match job.found.take() {
                None => self.running.push(job),
                Some(found) if job.is_abandoned => replica.jobs().discard(found),
                Some(found) => {
                    let out = &mut Responder::new(replica, job.reader.way, effects);
                    self.deliver(job.reader, &job.asked, found, out);
                }
            }
        }
        while let Some((reader, asked, state)) = self.next_waiting() {
            let (stamp, its) = (replica.read_stamp(), asked.clone());
            let found = replica.jobs().begin(move || find(&state, stamp, &its, None));
            self.running.push(Running { reader, asked, found, is_abandoned: false });
        }
        self.pages.expire(replica.now(), replica.jobs());
    }

    /// A client will ask for the rest of a page at this revision, which may have been empty.
    pub(super) fn expect_rest(&mut self, now: Time, rest: (u64, bool)) {
        self.pages.expect(now, rest);
    }

    /// Whether a list may continue at one of these revisions.
    pub(super) fn continues_within(&self, revisions: &Range<u64>) -> bool {
        self.pages.expects(revisions.clone())
            || self.readers().any(|it| revisions.contains(&it.revision))
    }

    pub(super) fn forget(&mut self, request: RequestId) {
        self.waiting.retain(|(reader, ..)| reader.request != request);
        self.running.iter_mut().for_each(|it| it.is_abandoned |= it.reader.request == request);
    }

    pub(super) fn on_stop(&mut self, out: &mut Responder<'_>) {
        for Reader { request, header, .. } in self.readers() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            out.answer(*request, header.clone(), Err(failure));
        }
        (self.waiting, self.running) = Default::default();
    }

    pub(super) fn contribute(&mut self, contribution: Contribution) {
        self.contributions.push(contribution);
    }

    pub(super) fn take_contributions(&mut self) -> Vec<Contribution> {
        std::mem::take(&mut self.contributions)
    }

    fn readers(&self) -> impl Iterator<Item = &Reader> {
        let running = self.running.iter().filter(|it| !it.is_abandoned).map(|it| &it.reader);
        running.chain(self.waiting.iter().map(|(reader, ..)| reader))
    }

    fn next_waiting(&mut self) -> Option<(Reader, Request, State)> {
        if self.running.len() == RUNNING_MAX {
            return None;
        }
        let has_job =
            |connection| self.running.iter().any(|it| it.reader.request.connection == connection);
        let at = self.waiting.iter().position(|(it, ..)| !has_job(it.request.connection))?;
        self.waiting.remove(at)
    }

    fn deliver(
        &mut self,
        reader: Reader,
        asked: &Request,
        (outcome, sorted): Found,
        out: &mut Responder<'_>,
    ) {
        let (Reader { request, form, header, way, revision }, now) = (reader, out.replica().now());
        if let Ok(Reply::Transacted(done)) = &outcome {
            self.pages.expect_rests(now, &done.results);
        } else if outcome.as_ref().is_ok_and(|reply| is_cut(asked, reply)) {
            self.pages.expect(now, (revision, false));
        }
        sorted.into_iter().for_each(|sorted| self.pages.keep(now, sorted));
        let content = match (form, asked, outcome) {
            (Form::Contribution, Request::List(range), Ok(Reply::List(page))) => {
                Content::Page(Box::new(range.clone()), page)
            }
            (Form::Contribution, Request::Backup(asked), Ok(_)) => {
                Content::Facts(ReplyFacts::BackupAllowed(asked.clone()))
            }
            (_, _, outcome) => return out.answer(request, header, outcome),
        };
        self.contribute(Contribution { request, header, way, content });
    }
}

fn find(state: &State, stamp: Stamp, asked: &Request, sorted: Option<Arc<SortedScan>>) -> Found {
    if let Request::Scan(scan) = asked
        && SortedScan::is_needed_by(scan)
        && let Some(sorted) = sorted.or_else(|| state.sort(scan).ok().map(Arc::new))
    {
        return (state.scan_sorted(scan, &sorted).map(Reply::Page).map_err(refused), Some(sorted));
    }
    (look_up(state, stamp, asked), None)
}
