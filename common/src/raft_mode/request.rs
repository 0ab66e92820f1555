//! The way of a client's request through a node.
//!
//! ```text
//!             ┌──────────── no leader, or another one ───────────┐
//!             ▼                                                  │
//!  client ─▶ waiting ─┬─ this node leads ──▶ here ───────────────┤
//!                     └─ another leads ────▶ asked ──────────────┤
//!                                                                └─▶ answered
//! ```
//!
//! `order` keeps a client's writes in order on that way.
//!
//! If the leader is lost, a request waits again if it was certainly not carried out, or if it has a
//! tag. Other requests fail with an unknown outcome. Requests are answered at their deadline at the
//! latest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::{LeaseId, NodeId};
use crate::key::Key;
use crate::kv::lock::Turn;
use crate::kv::session;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::Served;
use crate::ops::request::{Call, Request};
use crate::ops::version::Feature;
use crate::protocol::waiting::Waiting;
use crate::protocol::{Answer, RequestId};
use crate::raft::Way;
use crate::raft_mode::query::Query;
use crate::raft_mode::read::Freshness;
use crate::raft_mode::turns::{WITHDRAWAL, claim_of};
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode};
use crate::term::{Index, Term};
use crate::time::Time;

/// The most requests that wait for an answer. Further ones are refused.
const PENDING_MAX: usize = 20_000;

/// The timeout of a request that has none.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a claim to a lock that has none.
const FOREVER: Duration = Duration::from_secs(366 * 24 * 3_600);

/// When to retry after a refusal.
pub(super) const RETRY_AFTER_MS: u64 = 100;

/// The requests that are not answered yet.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) pending: Waiting<Pending>,
    /// Those that no leader has.
    pub(super) waiting: BTreeSet<RequestId>,
    /// Whether any of them may have become ready to go since the last check.
    pub(super) may_go: bool,
    /// Reads for the next question to the leader.
    pub(super) unasked: Vec<RequestId>,
    /// Open questions to the leader.
    pub(super) asks: BTreeMap<u64, Asked>,
    /// The number of the last question.
    pub(super) asks_made: u64,
    /// Reads that wait for the state to reach this index.
    pub(super) at_index: BTreeSet<(Index, RequestId)>,
    /// Sessions' reads that wait for the state to reach this revision. Each is pending.
    pub(super) at_revision: BTreeSet<(u64, RequestId)>,
    /// Claims to locks that were decided since the last check.
    pub(super) turns: Vec<Turn>,
    /// Claims that wait for their turn, by their tokens. A client that has lost its connection may
    /// repeat a claim before the old connection is closed, so a token may have several requests.
    pub(super) at_turn: BTreeSet<(u64, RequestId)>,
    /// Requests that wait for the decision on a change of modes.
    pub(super) at_change: BTreeSet<RequestId>,
    /// Requests that wait for a new holder of a lock.
    pub(super) at_holder: BTreeSet<(Key, RequestId)>,
}

/// A question to another node.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) node: NodeId,
    /// The term in which that node leads.
    pub(super) term: Term,
    pub(super) requests: Vec<RequestId>,
}

#[derive(Debug)]
pub(super) struct Pending {
    /// What its client calls it.
    name: Option<Id>,
    /// A cancelled claim is withdrawn as soon as it is in the log.
    pub(super) is_cancelled: bool,
    pub(super) work: Work,
    /// What it uses that version 1 lacks.
    pub(super) feature: Option<&'static Feature>,
    /// For a session's read: the revision that the state must reach.
    pub(super) session: Option<u64>,
    /// For a read: the entry that the state must have.
    pub(super) index: Option<Index>,
    /// For a claim: its lock and its lease.
    pub(super) lock: Option<(Key, LeaseId)>,
    /// For a claim: its time was over, and it is being withdrawn.
    pub(super) is_withdrawn: bool,
    /// The term of the leader that has the request.
    pub(super) given: Option<u64>,
    /// The revision of the state to which the leader applied it.
    pub(super) judged_at: u64,
    /// Whether an earlier leader may have applied it. It is only tried again if that is harmless.
    pub(super) is_uncertain: bool,
}

impl Pending {
    pub(super) fn may_be_applied(&self) -> bool {
        self.work.changes() && (self.given.is_some() || self.is_uncertain)
    }
}

/// More questions than a process ever asks, so that each process can have its own range of numbers.
const ASKS_MAX: u64 = 1_000_000_000;

impl Requests {
    /// Without requests. The number of the first question is random, so that an answer for an
    /// earlier process of this node is not taken for a new one.
    pub(super) fn new(draw: u64) -> Self {
        Self { asks_made: draw % (u64::MAX / ASKS_MAX) * ASKS_MAX, ..Self::default() }
    }

    /// Removes a request that was answered or abandoned.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others wait for nothing else")]
    pub(super) fn take(&mut self, request: RequestId) -> Option<Pending> {
        let pending = self.pending.take(request)?;
        if let Some(revision) = pending.session {
            self.at_revision.remove(&(revision, request));
        }
        if let Some(index) = pending.index {
            self.at_index.remove(&(index, request));
        }
        match &pending.work {
            Work::Await(token) => drop(self.at_turn.remove(&(*token, request))),
            Work::Read(Query::ModesSet(_)) => drop(self.at_change.remove(&request)),
            Work::Read(Query::Asked(Request::Leader(leader))) => {
                self.at_holder.remove(&(leader.name.clone(), request));
            }
            Work::Write { .. } => self.may_go = true, // The next write may have waited for this one.
            _ => {}
        }
        self.waiting.remove(&request);
        Some(pending)
    }

    /// Lets a request wait for the next leader. Returns the term of the leader that had it.
    pub(super) fn retry(&mut self, request: RequestId) -> Option<u64> {
        let pending = self.pending.get_mut(request)?;
        self.waiting.insert(request);
        pending.given.take()
    }

    /// A node was disconnected: removes the questions to it, and returns their requests.
    pub(super) fn on_unreachable(&mut self, node: NodeId) -> Vec<RequestId> {
        take_asks(&mut self.asks, |asked| asked.node == node)
    }
}

impl RaftMode {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        effects: &mut Effects,
    ) {
        if let Err(failure) = self.check_standing().and_then(|()| self.check_version(&call.request))
        {
            self.refuse(id, failure, effects);
            return;
        }
        let timeout = if call.request.is_long() { FOREVER } else { TIMEOUT };
        let timeout = call.timeout.unwrap_or(timeout);
        let lock = claim_of(&call.request);
        // Tags are no longer remembered then, and repeating a claim is harmless.
        let is_remembered = call.tag.is_some() && lock.is_none();
        let timeout = if is_remembered { timeout.min(session::REMEMBERED) } else { timeout };
        let (name, feature) = (call.id.clone(), call.request.newest_feature());
        let (work, freshness) = Work::of(call, &self.state.rules);
        if let Err(failure) = work.check_size() {
            return self.refuse(id, failure, effects);
        }
        let session = match freshness {
            Freshness::Stale => return self.read_local(id, &work, Served::Stale, effects),
            Freshness::Session(revision) | Freshness::Seen(revision)
                if self.has_reached(revision) =>
            {
                return self.read_local(id, &work, Served::Session, effects);
            }
            Freshness::Session(revision) | Freshness::Seen(revision) => Some(revision),
            Freshness::Linearizable => None,
        };
        if !self.requests.pending.has_place(id, PENDING_MAX) {
            let failure =
                Failure::new(ErrorCode::Overloaded, "too many requests are waiting on this node");
            self.refuse(id, failure.retry_after_ms(RETRY_AFTER_MS), effects);
            return;
        }
        let pending = Pending {
            name,
            is_cancelled: false,
            work,
            feature,
            session,
            index: None,
            lock,
            is_withdrawn: false,
            given: None,
            judged_at: 0,
            is_uncertain: false,
        };
        self.requests.pending.add(id, pending, Some(now + timeout));
        self.requests.at_revision.extend(session.map(|revision| (revision, id)));
        if !matches!(freshness, Freshness::Session(_)) {
            self.route(now, id, effects);
        }
    }

    fn refuse(&mut self, id: RequestId, failure: Failure, effects: &mut Effects) {
        let header = self.header(None);
        effects.answer_early(id, Answer::Reply(header, Err(failure)));
    }

    /// Ends a read or a claim as its deadline would. Returns whether there is one of that name.
    pub(crate) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        let all = &mut self.requests.pending;
        let waits = |it: &Pending| !it.is_cancelled && (it.lock.is_some() || !it.work.changes());
        let found = all.find(connection, |it| it.name.as_ref() == Some(name) && waits(it));
        let Some((id, pending)) = found else { return false };
        pending.is_cancelled = true;
        let is_under_way = matches!(pending.work, Work::Write { .. }) && pending.may_be_applied();
        all.postpone(id, if is_under_way { now + WITHDRAWAL } else { now });
        true
    }

    /// Answers requests that have reached their deadline.
    pub(super) fn end_late_requests(&mut self, now: Time, effects: &mut Effects) {
        while let Some(id) = self.requests.pending.next_late(now) {
            if self.withdraw(now, id, effects) {
                continue;
            }
            if let Some(pending) = self.requests.pending.get(id) {
                let failure = self.late(id, pending);
                self.fail(id, failure, Way::Early, effects);
            }
        }
    }
}

/// Removes the finished questions, and returns their requests.
pub(super) fn take_asks(
    asks: &mut BTreeMap<u64, Asked>,
    is_over: impl Fn(&Asked) -> bool,
) -> Vec<RequestId> {
    let mut requests = Vec::new();
    asks.retain(|_, asked| {
        let is_over = is_over(asked);
        if is_over {
            requests.append(&mut asked.requests);
        }
        !is_over
    });
    requests
}
