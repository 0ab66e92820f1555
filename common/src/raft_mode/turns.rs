//! Requests that wait for a lock, or for a new holder of one.
//!
//! A claim goes through the log like any write. If the lock is not free, the request waits at the
//! node that was asked. This node sees in its own state when it is the claim's turn, so a release
//! wakes only the next holders. At the claim's deadline, it is first withdrawn through the log, and
//! then the client is told that the lock is busy: no client holds a lock without knowing it. If the
//! claim got the lock meanwhile, the client keeps it, and is told so.

use std::time::Duration;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::command::{Command, Origin};
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::locks::Leader;
use crate::ops::reply::Claimed;
use crate::ops::reply::Reply;
use crate::ops::request::Request;
use crate::protocol::RequestId;
use crate::raft::Way;
use crate::raft_mode::query::Query;
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode};
use crate::time::Time;

/// The timeout for withdrawing a claim.
pub(super) const WITHDRAWAL: Duration = Duration::from_secs(5);

impl RaftMode {
    /// A claim was applied. This node's state may be older or newer than that.
    pub(super) fn on_claimed(
        &mut self,
        id: RequestId,
        (token, is_granted): (u64, bool),
        way: Way,
        effects: &mut Effects,
    ) {
        if is_granted {
            return self.grant(id, token, way, effects);
        }
        let Some(pending) = self.requests.pending.get_mut(id) else { return };
        let Some((name, _)) = pending.lock.clone() else { return };
        pending.given = None;
        pending.is_uncertain = true; // A failure must not say that nothing was done.
        pending.work = Work::Await(token);
        if pending.is_cancelled {
            self.requests.pending.postpone(id, self.clock.now);
        }
        self.requests.at_turn.insert((token, id));
        self.look_at_turn(id, &name, token, way, effects);
    }

    fn look_at_turn(
        &mut self,
        id: RequestId,
        name: &Key,
        token: u64,
        way: Way,
        effects: &mut Effects,
    ) {
        match self.state.locks.is_held(name, token) {
            Some(true) => self.grant(id, token, way, effects),
            None if self.state.revision >= token => self.lose(id, way, effects),
            Some(false) | None => {}
        }
    }

    /// A snapshot has replaced the entries that would have told whose turn it is.
    pub(super) fn look_at_all_turns(&mut self, way: Way, effects: &mut Effects) {
        self.requests.turns.clear();
        for (token, id) in self.requests.at_turn.clone() {
            let lock = self.requests.pending.get(id).and_then(|pending| pending.lock.clone());
            if let Some((name, _)) = lock {
                self.look_at_turn(id, &name, token, way, effects);
            }
        }
        for (_, id) in std::mem::take(&mut self.requests.at_holder) {
            self.read_now(id, way, effects);
        }
    }

    fn grant(&mut self, id: RequestId, token: u64, way: Way, effects: &mut Effects) {
        let pending = self.requests.pending.get(id);
        let Some((_, lease)) = pending.and_then(|pending| pending.lock.clone()) else { return };
        self.succeed(id, Reply::Claimed(Claimed { token, lease }), way, effects);
    }

    fn lose(&mut self, id: RequestId, way: Way, effects: &mut Effects) {
        let message =
            "the claim ended while waiting for the lock: its lease ended, or it was released";
        self.fail(id, Failure::new(ErrorCode::LeaseLost, message), way, effects);
    }

    /// Answers the requests whose claims were decided.
    pub(super) fn take_turns(&mut self, way: Way, effects: &mut Effects) {
        for turn in std::mem::take(&mut self.requests.turns) {
            let id = |connection, sequence| RequestId { connection, sequence };
            let its = (turn.token, id(0, 0))..=(turn.token, id(u64::MAX, u64::MAX));
            let waiting = self.requests.at_turn.range(its).map(|(_, id)| *id);
            for id in waiting.collect::<Vec<_>>() {
                if turn.is_granted {
                    self.grant(id, turn.token, way, effects);
                } else {
                    self.lose(id, way, effects);
                }
            }
            let its = (turn.name.clone(), id(0, 0))..=(turn.name, id(u64::MAX, u64::MAX));
            let waiting = self.requests.at_holder.extract_if(its, |_| true).map(|(_, id)| id);
            for id in waiting.collect::<Vec<_>>() {
                self.read_now(id, way, effects);
            }
        }
    }

    /// The lock for whose next holder a query waits.
    pub(super) fn holder_awaited<'a>(&self, query: &'a Query) -> Option<&'a Key> {
        let Query::Asked(Request::Leader(Leader { name, after: Some(after), .. })) = query else {
            return None;
        };
        let token = self.state.locks.held(name).first.map_or(0, |(token, _)| token);
        (token == *after).then_some(name)
    }

    /// Whether a query has read the state, and waits for the next holder.
    pub(super) fn is_at_holder(&self, id: RequestId, work: &Work) -> bool {
        let Work::Read(Query::Asked(Request::Leader(Leader { name, .. }))) = work else {
            return false;
        };
        self.requests.at_holder.contains(&(name.clone(), id))
    }

    /// If the request is a claim, withdraws it at its deadline. Returns whether it was one.
    pub(super) fn withdraw(&mut self, now: Time, id: RequestId, effects: &mut Effects) -> bool {
        let Some(pending) = self.requests.pending.get_mut(id) else { return false };
        let (Work::Await(token), Some((name, _))) = (&pending.work, pending.lock.clone()) else {
            return false;
        };
        let token = *token;
        let command = Command::Withdraw { name, token }.encode(&Origin::default());
        // Withdrawing a claim twice is harmless.
        pending.work = Work::Write { command, is_tagged: true };
        pending.is_withdrawn = true;
        self.requests.pending.postpone(id, now + WITHDRAWAL);
        self.requests.at_turn.remove(&(token, id));
        self.requests.retry(id);
        self.dispatch(now, effects);
        true
    }

    /// A lock was released, or a claim withdrawn.
    pub(super) fn on_unlocked(
        &mut self,
        id: RequestId,
        reply: Reply,
        way: Way,
        effects: &mut Effects,
    ) {
        if self.requests.pending.get(id).is_some_and(|pending| pending.is_withdrawn) {
            let message = "gave up waiting for the lock; the claim was withdrawn";
            let failure = Failure::new(ErrorCode::Busy, message);
            self.fail(id, Failure { applied: Some(Applied::No), ..failure }, way, effects);
        } else {
            self.succeed(id, reply, way, effects);
        }
    }
}

/// The lock and the lease of a request that claims one.
pub(super) fn claim_of(request: &Request) -> Option<(Key, LeaseId)> {
    let (Request::Lock(lock) | Request::Elect(lock)) = request else { return None };
    Some((lock.name.clone(), lock.lease))
}
