//! Executes the reads for which the state is fresh enough. Cheap reads run at once, and expensive
//! ones as background jobs on a clone of the state.

mod pagination;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Reply};
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::Stamp;
use distdb_protocol::time::Time;
use distdb_store::kv::state::{CachedSortedScan, State};

use crate::consensus::SendTiming;
use crate::modes::raft::Effects;
use crate::modes::raft::background_jobs::BackgroundJobResultSlot;
use crate::modes::raft::failures::RETRY_AFTER_MS;
use crate::modes::raft::partial_reply::{FullOrPartialReply, RaftReplyPart, RaftReplyPartContent};
use crate::modes::raft::query::StateQuery;
use crate::modes::raft::read_executor::pagination::{PaginationCache, is_cut};
use crate::modes::raft::refused_commands::refused;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::RaftResponder;
use crate::modes::raft::state_reads::{as_scan, look_up};
use crate::step::{ReplyFacts, RequestId};

/// The most reads that run as background jobs at once. Each client connection may run only one, so
/// that it can't delay the reads of other connections.
const RUNNING_MAX: usize = 4;

/// The limit for expensive reads that wait for a background job. Each keeps a clone of the state in
/// memory.
const WAITING_MAX: usize = 1_024;

/// A read runs on the event loop only if its cost is at most the work budget of one loop iteration,
/// divided by this number. A more expensive read runs as a background job.
const READS_PER_STEP: u64 = 5;

/// A read's outcome. A sorted scan also returns its sorted rows, which are cached for its next
/// page.
type ReadResult = (Result<Reply, Failure>, Option<Arc<CachedSortedScan>>);

#[derive(Debug, Default)]
pub(super) struct ReadExecutor {
    waiting: VecDeque<(ReadRecipient, Request, State)>,
    running: Vec<RunningRead>,
    pages: PaginationCache,
    /// The replies that the caller still has to complete; it collects them after each event. For
    /// example, a list that spans several replication modes has only its raft-mode keys so far.
    partial_replies: Vec<RaftReplyPart>,
}

/// The request that a read answers, and how its reply is to be sent.
#[derive(Debug)]
struct ReadRecipient {
    request: RequestId,
    form: FullOrPartialReply,
    header: Header,
    when: SendTiming,
    /// The revision that the read sees. Later pages of the same list are read at it, too.
    revision: u64,
}

#[derive(Debug)]
struct RunningRead {
    reader: ReadRecipient,
    operation: Request,
    found: BackgroundJobResultSlot<ReadResult>,
    is_abandoned: bool,
}

impl ReadExecutor {
    pub(super) fn read(
        &mut self,
        request: RequestId,
        query: &StateQuery,
        form: FullOrPartialReply,
        header: Header,
        out: &mut RaftResponder<'_>,
    ) {
        let replica = out.replica();
        let StateQuery::Client(operation) = query else {
            return out.answer(request, header, query.answer(replica));
        };
        let scan = as_scan(replica.state(), operation);
        let revision =
            scan.as_ref().and_then(|scan| scan.revision).unwrap_or(replica.state().revision);
        let is_under_way =
            revision < replica.state().history.floor() && self.pages.is_rest(operation, revision);
        let newest =
            if let Request::Diff(diff) = operation { diff.to.max(Some(diff.from)) } else { None };
        let retained = is_under_way.then(|| replica.state_with(revision));
        let state =
            retained.filter(|kept| newest <= Some(kept.revision)).unwrap_or(replica.state());
        let sorted = self.pages.sorted_for(operation);
        let cost = match &scan {
            Some(_) if sorted.is_some() => 0,
            Some(scan) => state.cost_of_scan(scan),
            // It may have to look at every change to fill its page.
            None if matches!(operation, Request::PrefixHistory(_)) => state.history.len() as u64,
            None => state.cost_of_accesses(operation),
        };
        let reader = ReadRecipient { request, form, header, when: out.when(), revision };
        if cost <= replica.cost_max() / READS_PER_STEP {
            self.deliver(
                reader,
                operation,
                find(state, replica.read_stamp(), operation, sorted),
                out,
            );
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((reader, operation.clone(), state.clone()));
        } else {
            let failure = Failure::new(ErrorCode::Overloaded, "too many long reads are waiting");
            out.answer(request, reader.header, Err(failure.retry_after_ms(RETRY_AFTER_MS)));
        }
    }

    /// Answers the expensive reads whose background jobs have finished, and starts jobs for the
    /// reads that are queued.
    pub(super) fn advance_jobs(&mut self, replica: &mut Replica, effects: &mut Effects) {
        for job in std::mem::take(&mut self.running) {
            match job.found.take() {
                None => self.running.push(job),
                Some(found) if job.is_abandoned => replica.jobs().discard(found),
                Some(found) => {
                    let out = &mut RaftResponder::new(replica, job.reader.when, effects);
                    self.deliver(job.reader, &job.operation, found, out);
                }
            }
        }
        while let Some((reader, operation, state)) = self.next_waiting() {
            let stamp = replica.read_stamp();
            let request = operation.clone();
            let found = replica.jobs().begin(move || find(&state, stamp, &request, None));
            self.running.push(RunningRead { reader, operation, found, is_abandoned: false });
        }
        self.pages.expire(replica.now(), replica.jobs());
    }

    /// Keeps a list's revision readable for a while, even if it is compacted, because the client
    /// will ask for the next page.
    ///
    /// `rest` is `(revision, page was empty)`. After an empty page, the next request has no start
    /// key, and must be recognized without one.
    pub(super) fn expect_rest(&mut self, now: Time, rest: (u64, bool)) {
        self.pages.expect(now, rest);
    }

    /// Whether an unanswered read, or the next page of a list, may need one of `revisions`. If so,
    /// their history must stay in memory after a compaction.
    pub(super) fn continues_within(&self, revisions: &Range<u64>) -> bool {
        self.pages.expects(revisions.clone())
            || self.readers().any(|reader| revisions.contains(&reader.revision))
    }

    pub(super) fn forget(&mut self, request: RequestId) {
        self.waiting.retain(|(reader, ..)| reader.request != request);
        for job in &mut self.running {
            job.is_abandoned |= job.reader.request == request;
        }
    }

    pub(super) fn on_stop(&mut self, out: &mut RaftResponder<'_>) {
        for ReadRecipient { request, header, .. } in self.readers() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            out.answer(*request, header.clone(), Err(failure));
        }
        self.waiting = VecDeque::new();
        self.running = Vec::new();
    }

    pub(super) fn queue_partial_reply(&mut self, reply: RaftReplyPart) {
        self.partial_replies.push(reply);
    }

    pub(super) fn take_partial_replies(&mut self) -> Vec<RaftReplyPart> {
        std::mem::take(&mut self.partial_replies)
    }

    fn readers(&self) -> impl Iterator<Item = &ReadRecipient> {
        let running = self.running.iter().filter(|job| !job.is_abandoned).map(|job| &job.reader);
        running.chain(self.waiting.iter().map(|(reader, ..)| reader))
    }

    fn next_waiting(&mut self) -> Option<(ReadRecipient, Request, State)> {
        if self.running.len() == RUNNING_MAX {
            return None;
        }
        let has_job =
            |connection| self.running.iter().any(|job| job.reader.request.connection == connection);
        let at =
            self.waiting.iter().position(|(reader, ..)| !has_job(reader.request.connection))?;
        self.waiting.remove(at)
    }

    fn deliver(
        &mut self,
        reader: ReadRecipient,
        operation: &Request,
        (mut outcome, sorted): ReadResult,
        out: &mut RaftResponder<'_>,
    ) {
        let ReadRecipient { request, form, header, when, revision } = reader;
        let now = out.replica().now();
        if let Ok(Reply::Agents(page)) = &mut outcome {
            out.replica().presence().describe(page);
        } else if let Ok(Reply::Transacted(done)) = &outcome {
            self.pages.expect_rests(now, &done.results);
        } else if outcome.as_ref().is_ok_and(|reply| is_cut(operation, reply)) {
            self.pages.expect(now, (revision, false));
        }
        if let Some(sorted) = sorted {
            self.pages.keep(now, sorted);
        }
        let content = match (form, operation, outcome) {
            (FullOrPartialReply::Partial, Request::List(range), Ok(Reply::List(page))) => {
                RaftReplyPartContent::Page(Box::new(range.clone()), page)
            }
            (FullOrPartialReply::Partial, Request::Backup(operation), Ok(_)) => {
                RaftReplyPartContent::Facts(ReplyFacts::BackupAllowed(operation.clone()))
            }
            (_, _, outcome) => return out.answer(request, header, outcome),
        };
        self.queue_partial_reply(RaftReplyPart { request, header, when, content });
    }
}

fn find(
    state: &State,
    stamp: Stamp,
    operation: &Request,
    sorted: Option<Arc<CachedSortedScan>>,
) -> ReadResult {
    if let Request::Scan(scan) = operation
        && CachedSortedScan::is_needed_by(scan)
        && let Some(sorted) = sorted.or_else(|| state.sort(scan).ok().map(Arc::new))
    {
        return (state.scan_sorted(scan, &sorted).map(Reply::Page).map_err(refused), Some(sorted));
    }
    (look_up(state, stamp, operation), None)
}
