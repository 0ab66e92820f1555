//! The session table: each client's executed writes, so that a retry is not executed again (Raft
//! §8).
//!
//! The table is part of the replicated state, so a retry through another leader is detected too. A
//! client is remembered for [`REMEMBERED`] after its last write, by the log's clock, which never
//! runs faster than real time. If the table is full, writes of new clients are refused. Forgetting
//! a client early would be worse: its retries would be executed again.
//!
//! A [brief client](brief_client) says in its id for how long it retries a write. Once it has been
//! idle for that long, it *shrinks* to its highest sequence number, and any earlier write of it
//! counts as [`Known::Forgotten`].

mod finished;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

pub use distdb_protocol::ops::REMEMBERED;
use distdb_protocol::ops::brief_client;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::sizes::{CLIENTS_BYTES_MAX, OUTCOMES_BYTES_MAX};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::command::Tag;
use crate::kv::outcome::{Outcome, Refused, Remembered};
use crate::kv::session::finished::{FINISHED_CLIENT_BYTES, FinishedClients};

/// The approximate memory for one client, not counting its outcomes.
pub const CLIENT_BYTES: usize = 288;

/// The approximate size of one client in a snapshot, not counting its outcomes.
const SAVED_CLIENT_BYTES: usize = 32;

/// The most clients that are remembered with their outcomes.
const CLIENTS_MAX: usize = CLIENTS_BYTES_MAX / CLIENT_BYTES;

// The table must absorb 1,000 new clients a second: each `distdbctl` process is a client, and a
// busy machine starts hundreds of them each second.
const _: () = assert!(CLIENTS_MAX as u64 / REMEMBERED.as_secs() >= 1_000);

/// The most expired clients that one log entry removes, so that applying it stays fast.
const FORGOTTEN_AT_ONCE: usize = 32;

/// The most outcomes that are remembered for one client. A client never has more than
/// [`distdb_protocol::ops::OUTSTANDING_MAX`] outstanding requests; a script has one.
const OUTCOMES_MAX: usize = 1_024;

/// An outcome above this size, in bytes, is assumed to contain values, which can be dropped to save
/// memory.
const VALUELESS_BYTES_MAX: u64 = 128;

// The memory budget must hold each client's last outcome, without its values.
const _: () = assert!(CLIENTS_MAX as u64 * VALUELESS_BYTES_MAX <= OUTCOMES_BYTES_MAX as u64);

/// The remembered writes of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ClientSession {
    /// The writes, sorted by sequence number. The `Arc` lets snapshots share them without a copy.
    done: Arc<VecDeque<Done>>,
    /// The highest sequence number whose write was dropped from `done`, if any.
    forgotten: Option<u64>,
    /// The place of the client's latest write in the order of all writes. It is the log index, or a
    /// higher number once the log has had a batch.
    used: u64,
    /// The time of the client's latest write, by the log's clock.
    used_ms: u64,
    /// The number of outcomes in `done` that still contain values.
    long: usize,
}

/// The record of an executed write: its sequence number, its command's hash and its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    seq: u64,
    /// The hash of the command, to tell a retry from another command with the same `seq`.
    hash: u64,
    /// Whether the write changed the state. This stays known after the outcome's values are
    /// dropped.
    has_changed: bool,
    outcome: Remembered,
}

impl ClientSession {
    fn expires_at(&self) -> u64 {
        self.used_ms + REMEMBERED.as_secs() * 1_000
    }

    /// When the session shrinks, if its `client` is brief. The time is rounded up to a second, so
    /// that it changes seldom while the client is busy.
    fn shrinks_at(&self, client: u128) -> Option<u64> {
        let seconds = brief_client::retry_seconds(client)?;
        Some((self.used_ms / 1_000 + 1 + u64::from(seconds)).saturating_mul(1_000))
    }

    fn find(&self, seq: u64) -> Result<&Done, usize> {
        // Fast path: most writes are new, and a binary search would cost ten cache misses.
        if self.done.back().is_none_or(|last| last.seq < seq) {
            return Err(self.done.len());
        }
        let position = self.done.binary_search_by_key(&seq, |done| done.seq)?;
        Ok(&self.done[position])
    }

    /// Adds a write unless it is already present. Returns by how many bytes the session has grown.
    fn remember(&mut self, done: Done) -> u64 {
        let Err(position) = self.find(done.seq) else { return 0 };
        let more = done.outcome.weight();
        self.long += usize::from(done.has_values());
        let all = Arc::make_mut(&mut self.done);
        if all.is_empty() {
            all.reserve_exact(1); // Most clients make only one write.
        }
        all.insert(position, done);
        more
    }

    /// Drops the write with the lowest sequence number. Returns the number of bytes freed.
    fn drop_oldest_write(&mut self) -> u64 {
        let Some(oldest) = Arc::make_mut(&mut self.done).pop_front() else { return 0 };
        self.forgotten = self.forgotten.max(Some(oldest.seq));
        self.long -= usize::from(oldest.has_values());
        oldest.outcome.weight()
    }

    /// Drops the values from the oldest outcome that has any, and returns the number of bytes
    /// freed. It stays known that the write was executed, and whether it changed the state.
    fn drop_oldest_values(&mut self) -> u64 {
        let all = Arc::make_mut(&mut self.done);
        let Some(at) = all.iter().position(Done::has_values) else { return 0 };
        self.long -= 1;
        let before = all[at].outcome.weight();
        let why = if all[at].has_changed { Refused::Untold } else { Refused::UntoldUnchanged };
        all[at].outcome = Outcome::Refused(why).into();
        before - all[at].outcome.weight()
    }
}

impl Done {
    fn has_values(&self) -> bool {
        self.outcome.weight() > VALUELESS_BYTES_MAX
    }
}

/// The session table: the recent writes of all clients, by which retries are detected.
///
/// Invariants: `by_use` has each client once, under the place of its latest write; `long` is
/// the part of `by_use` whose clients have values in their outcomes; `brief` has each brief client
/// of `sessions` once; no client is in both `sessions` and `finished`; `bytes` is the size of all
/// outcomes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    sessions: OrdMap<u128, ClientSession>,
    by_use: OrdMap<u64, u128>,
    long: OrdMap<u64, u128>,
    /// The brief clients that have yet to shrink, by the time at which they do.
    brief: OrdSet<(u64, u128)>,
    finished: FinishedClients,
    /// The current time of the log's clock.
    now_ms: u64,
    /// A cursor for `forget_outcomes`: sessions whose latest write is at or before this place
    /// have at most one outcome left.
    emptied: u64,
    bytes: u64,
    /// A running hash of all writes that were ever remembered.
    digest: u64,
}

/// The result of looking up a write by its request id or its `once` id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// The write was not executed.
    New,
    /// The write was executed, with this outcome.
    Done(Outcome),
    /// A different command was executed with the same id.
    Other,
    /// The write is so old that it is unknown whether it was executed.
    Forgotten,
}

/// One record of [`Sessions`] in a snapshot. A client's row precedes the rows of its writes.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    /// The table's own fields: the cursor `emptied`, the digest, and the time of the log's clock.
    Table(u64, u64, u64),
    /// A client's id, its highest forgotten sequence number, and the place and the time of its
    /// latest write.
    Client(u128, Option<u64>, u64, u64),
    /// A client's id, and one of its writes.
    Done(u128, Done),
    /// The id of a client that has shrunk, its highest sequence number, and when it expires. From
    /// cluster version 7.
    Finished(u128, u64, u64),
}

impl Sessions {
    /// Looks up whether the request id `tag` was used, and if so, whether for the command with this
    /// `hash`.
    pub fn look_up(&self, tag: Tag, hash: u64) -> Known {
        let Some(session) = self.sessions.get(&tag.client) else {
            let is_late = self.finished.highest_seq(tag.client).is_some_and(|seq| tag.seq <= seq);
            return if is_late { Known::Forgotten } else { Known::New };
        };
        match session.find(tag.seq) {
            Ok(done) if done.hash == hash => Known::Done(done.outcome.outcome()),
            Ok(_) => Known::Other,
            Err(_) if session.forgotten.is_some_and(|seq| tag.seq <= seq) => Known::Forgotten,
            Err(_) => Known::New,
        }
    }

    /// Whether the table can record a write of `client`: it knows the client, or has space for it.
    pub fn admits(&self, client: u128) -> bool {
        self.sessions.len() < CLIENTS_MAX || self.sessions.contains_key(&client)
    }

    /// Whether the table has `client`, if only as a client that has shrunk.
    pub fn knows(&self, client: u128) -> bool {
        self.sessions.contains_key(&client) || self.finished.highest_seq(client).is_some()
    }

    /// Records the outcome of the write that the log entry at `index` executed.
    pub fn remember(&mut self, index: u64, tag: Tag, hash: u64, outcome: Outcome) {
        // The writes of a batch share their index, but each needs its own place in `by_use`.
        let last = self.by_use.get_max().map_or(self.emptied, |(used, _)| *used.max(&self.emptied));
        let used = index.max(last + 1);
        // `entry` would search the map twice for a known client.
        let (planned_ms, session) = match self.sessions.get_mut(&tag.client) {
            Some(session) => (session.shrinks_at(tag.client), session),
            None => {
                let forgotten = self.finished.remove(tag.client);
                let session = ClientSession { forgotten, ..ClientSession::default() };
                (None, self.sessions.entry(tag.client).or_insert(session))
            }
        };
        self.by_use.remove(&session.used);
        if session.long > 0 {
            self.long.remove(&session.used);
        }
        session.used = used;
        session.used_ms = self.now_ms;
        if let Some(at_ms) = session.shrinks_at(tag.client).filter(|at| Some(*at) != planned_ms) {
            if let Some(planned_ms) = planned_ms {
                self.brief.remove(&(planned_ms, tag.client));
            }
            self.brief.insert((at_ms, tag.client));
        }
        let has_changed = outcome.has_changed();
        let done = Done { seq: tag.seq, hash, has_changed, outcome: outcome.into() };
        self.bytes += session.remember(done);
        if session.done.len() > OUTCOMES_MAX {
            self.bytes -= session.drop_oldest_write();
        }
        let parts = [self.digest, index, tag.seq, hash].map(u64::to_le_bytes);
        self.digest = xxh3_64(parts.as_flattened());
        self.by_use.insert(used, tag.client);
        if session.long > 0 {
            self.long.insert(used, tag.client);
        }
        self.forget_outcomes();
    }

    /// Advances the log's clock to `log_ms`, and removes a few of the expired clients.
    pub fn tell(&mut self, log_ms: u64) {
        self.now_ms = self.now_ms.max(log_ms);
        self.forget_clients(FORGOTTEN_AT_ONCE);
    }

    /// Removes the expired clients that have shrunk, and at most `count` others.
    pub fn forget_clients(&mut self, count: usize) {
        self.finished.forget(self.now_ms);
        for _ in 0..count {
            let Some((_, client)) = self.by_use.get_min().copied() else { return };
            if self.sessions[&client].expires_at() > self.now_ms {
                return;
            }
            self.remove(client);
        }
    }

    /// Shrinks at most `count` of the brief clients that have stopped retrying. Call this only from
    /// cluster version 7.
    pub fn shrink_clients(&mut self, count: usize) {
        for _ in 0..count {
            let due = self.brief.get_min().filter(|(at_ms, _)| *at_ms <= self.now_ms);
            let Some((_, client)) = due.copied() else { return };
            let session = self.remove(client);
            if let Some(seq) = session.done.back().map(|last| last.seq).max(session.forgotten) {
                self.finished.insert(client, seq, session.expires_at());
            }
        }
    }

    fn remove(&mut self, client: u128) -> ClientSession {
        let session = self.sessions.remove(&client).expect("an index has only known clients");
        self.by_use.remove(&session.used);
        self.long.remove(&session.used);
        if let Some(at_ms) = session.shrinks_at(client) {
            self.brief.remove(&(at_ms, client));
        }
        self.bytes -= session.done.iter().map(|done| done.outcome.weight()).sum::<u64>();
        session
    }

    /// Returns when the next client expires, by the log's clock.
    pub fn forgets_at(&self) -> Option<u64> {
        let oldest = self.by_use.get_min().map(|(_, client)| self.sessions[client].expires_at());
        oldest.into_iter().chain(self.finished.forgets_at()).min()
    }

    /// Returns when [`Self::shrink_clients`] will next find a client, by the log's clock.
    pub fn shrinks_at(&self) -> Option<u64> {
        self.brief.get_min().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the latest time of the log's clock that the table has seen.
    pub fn log_ms(&self) -> u64 {
        self.now_ms
    }

    /// Shrinks the outcomes to their memory budget. It first drops their values, and then all but
    /// each client's last outcome, starting with the clients that have been idle longest. A retry
    /// of a dropped write is refused, so nothing is executed twice.
    fn forget_outcomes(&mut self) {
        self.forget_values(OUTCOMES_BYTES_MAX as u64, usize::MAX);
        while self.bytes > OUTCOMES_BYTES_MAX as u64 {
            let behind = (Bound::Excluded(self.emptied), Bound::Unbounded);
            let Some((used, client)) = self.by_use.range(behind).next() else { return };
            if self.sessions[client].done.len() > 1 {
                let session = self.sessions.get_mut(client).expect("it was just seen");
                self.bytes -= session.drop_oldest_write();
            } else {
                self.emptied = *used;
            }
        }
    }

    /// Drops the values from at most `count` outcomes, until all outcomes take at most `bytes_max`.
    pub fn forget_values(&mut self, bytes_max: u64, count: usize) {
        for _ in 0..count {
            if self.bytes <= bytes_max {
                return;
            }
            let Some((used, client)) = self.long.get_min().copied() else { return };
            let session = self.sessions.get_mut(&client).expect("it is in both");
            self.bytes -= session.drop_oldest_values();
            if session.long == 0 {
                self.long.remove(&used);
            }
        }
    }

    /// Whether any outcome still has values that [`Self::forget_values`] could drop.
    pub fn has_values(&self) -> bool {
        !self.long.is_empty()
    }

    /// Returns a hash that is equal for tables that have recorded the same writes.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of clients.
    pub fn len(&self) -> usize {
        self.sessions.len() + self.finished.len()
    }

    /// Whether there are no clients.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of the outcomes, in bytes.
    pub fn outcome_bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate size of the clients without their outcomes, in bytes.
    pub fn client_bytes(&self) -> u64 {
        let finished = self.finished.len() as u64 * FINISHED_CLIENT_BYTES;
        (self.sessions.len() * CLIENT_BYTES) as u64 + finished
    }

    /// The approximate size of the table, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.client_bytes()
    }

    /// The approximate size of the table in a snapshot, in bytes.
    pub fn saved_bytes(&self) -> u64 {
        self.bytes + (self.len() * SAVED_CLIENT_BYTES) as u64
    }

    /// Returns the table's rows for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let sessions = self.sessions.iter().flat_map(|(client, session)| {
            let done = session.done.iter().map(|done| Row::Done(*client, done.clone()));
            let ClientSession { forgotten, used, used_ms, .. } = session;
            std::iter::once(Row::Client(*client, *forgotten, *used, *used_ms)).chain(done)
        });
        let finished = self.finished.rows().map(|(id, seq, ends)| Row::Finished(id, seq, ends));
        let table = Row::Table(self.emptied, self.digest, self.now_ms);
        std::iter::once(table).chain(sessions).chain(finished)
    }

    /// Loads a row of a snapshot. Returns `false` if it is a duplicate or out of order.
    pub fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Table(emptied, digest, now_ms) => {
                self.emptied = emptied;
                self.digest = digest;
                self.now_ms = now_ms;
                true
            }
            Row::Client(client, forgotten, used, used_ms) => {
                let session =
                    ClientSession { forgotten, used, used_ms, ..ClientSession::default() };
                self.brief.extend(session.shrinks_at(client).map(|at_ms| (at_ms, client)));
                let is_known = self.sessions.insert(client, session).is_some();
                !is_known && self.by_use.insert(used, client).is_none()
            }
            Row::Done(client, done) => {
                let Some(session) = self.sessions.get_mut(&client) else { return false };
                let is_next = session.done.back().is_none_or(|last| last.seq < done.seq);
                self.bytes += session.remember(done);
                if session.long > 0 {
                    self.long.insert(session.used, client);
                }
                is_next
            }
            Row::Finished(client, seq, ends_ms) => {
                !self.knows(client) && self.finished.insert(client, seq, ends_ms)
            }
        }
    }

    /// Panics if an invariant of this type is broken. Reads every remembered write.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut bytes = 0;
        let mut clients_with_values = 0;
        for (client, session) in &self.sessions {
            assert_eq!(
                self.by_use.get(&session.used),
                Some(client),
                "each client is indexed by use"
            );
            let with_values = session.done.iter().filter(|done| done.has_values()).count();
            assert_eq!(session.long, with_values, "a session counts its outcomes with values");
            if with_values > 0 {
                assert_eq!(
                    self.long.get(&session.used),
                    Some(client),
                    "`long` has each client with values"
                );
                clients_with_values += 1;
            }
            bytes += session.done.iter().map(|done| done.outcome.weight()).sum::<u64>();
        }
        assert_eq!(self.long.len(), clients_with_values, "`long` has only clients with values");
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all outcomes");
        let brief =
            self.sessions.iter().filter_map(|(id, session)| Some((session.shrinks_at(*id)?, *id)));
        assert_eq!(self.brief, brief.collect(), "`brief` has each brief client once");
        let finished = self.finished.rows().filter(|(id, ..)| !self.sessions.contains_key(id));
        assert_eq!(finished.count(), self.finished.len(), "a finished client has no session");
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.by_use.len(), self.sessions.len(), "`by_use` has each client once");
        assert!(self.long.len() <= self.by_use.len(), "`long` is a part of `by_use`");
    }
}

/// The error for a write of a new client while the session table is full.
pub fn too_many_clients() -> Failure {
    let message = "too many clients have written with a `request` in the last five minutes";
    Failure::new(ErrorCode::Overloaded, message).retry_after_ms(1_000)
}

/// The error for a retry that is so old that its outcome is no longer known.
pub fn forgotten() -> Failure {
    let message =
        "field `request`: that seq is too old, so it is unknown whether the request was executed";
    let failure = Failure::new(ErrorCode::Timeout, message);
    Failure { applied: Some(Applied::Unknown), ..failure }
}
