//! The session table: each client's executed writes, so that a retry is not executed again (Raft
//! §8).
//!
//! The table is part of the replicated state, so a retry through another leader is detected too. A
//! client is remembered for [`REMEMBERED`] after its last write, by the log's clock, which never
//! runs faster than real time. If the table is full, writes of new clients are refused. Forgetting
//! a client early would be worse: its retries would be executed again.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

pub use distdb_protocol::ops::REMEMBERED;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::sizes::{CLIENTS_BYTES_MAX, OUTCOMES_BYTES_MAX};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::command::Tag;
use crate::kv::outcome::{Outcome, Refused, Remembered};

/// The approximate memory for one client, not counting its outcomes.
const CLIENT_BYTES: usize = 288;

/// The approximate size of one client in a snapshot, not counting its outcomes.
const SAVED_CLIENT_BYTES: usize = 32;

/// The most clients that are remembered.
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
        self.forgotten = Some(oldest.seq);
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
/// the part of `by_use` whose clients have values in their outcomes; `bytes` is the size of all
/// outcomes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    sessions: OrdMap<u128, ClientSession>,
    by_use: OrdMap<u64, u128>,
    long: OrdMap<u64, u128>,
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
}

impl Sessions {
    /// Looks up whether the request id `tag` was used, and if so, whether for the command with this
    /// `hash`.
    pub fn look_up(&self, tag: Tag, hash: u64) -> Known {
        let Some(session) = self.sessions.get(&tag.client) else { return Known::New };
        match session.find(tag.seq) {
            Ok(done) if done.hash == hash => Known::Done(done.outcome.outcome()),
            Ok(_) => Known::Other,
            Err(_) if session.forgotten.is_some_and(|seq| tag.seq <= seq) => Known::Forgotten,
            Err(_) => Known::New,
        }
    }

    /// Whether the table can record a write of `client`: it knows the client, or has space for it.
    pub fn admits(&self, client: u128) -> bool {
        self.admits_within(client, CLIENTS_BYTES_MAX as u64)
    }

    /// Like [`Self::admits`], for a table whose clients may take `bytes_max`.
    pub fn admits_within(&self, client: u128, bytes_max: u64) -> bool {
        (self.sessions.len() as u64) < bytes_max / CLIENT_BYTES as u64
            || self.sessions.contains_key(&client)
    }

    /// Records the outcome of the write that the log entry at `index` executed.
    pub fn remember(&mut self, index: u64, tag: Tag, hash: u64, outcome: Outcome) {
        // The writes of a batch share their index, but each needs its own place in `by_use`.
        let last = self.by_use.get_max().map_or(self.emptied, |(used, _)| *used.max(&self.emptied));
        let used = index.max(last + 1);
        // `entry` would search the map twice for a known client.
        let session = match self.sessions.get_mut(&tag.client) {
            Some(session) => session,
            None => self.sessions.entry(tag.client).or_default(),
        };
        self.by_use.remove(&session.used);
        if session.long > 0 {
            self.long.remove(&session.used);
        }
        session.used = used;
        session.used_ms = self.now_ms;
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

    /// Removes at most `count` expired clients.
    pub(crate) fn forget_clients(&mut self, count: usize) {
        for _ in 0..count {
            let Some((used, client)) = self.by_use.get_min().copied() else { return };
            if self.sessions[&client].expires_at() > self.now_ms {
                return;
            }
            self.by_use.remove(&used);
            self.long.remove(&used);
            let session = self.sessions.remove(&client).expect("it is in both");
            self.bytes -= session.done.iter().map(|done| done.outcome.weight()).sum::<u64>();
        }
    }

    /// Returns when the next client expires, by the log's clock.
    pub fn forgets_at(&self) -> Option<u64> {
        let (_, client) = self.by_use.get_min()?;
        Some(self.sessions[client].expires_at())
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
        self.sessions.len()
    }

    /// Whether there are no clients.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The size of the outcomes, in bytes.
    pub fn outcome_bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate size of the table, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes + (self.len() * CLIENT_BYTES) as u64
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
        std::iter::once(Row::Table(self.emptied, self.digest, self.now_ms)).chain(sessions)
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
