//! The table of executed writes, which makes retries harmless (Raft §8).
//!
//! It is part of the replicated state, so a retry through another leader finds it. A client is
//! remembered for [`REMEMBERED`] after its last write, by the log's clock, which is never faster
//! than real time. If the table is full, writes of new clients are refused. Forgetting a client
//! early would be worse: its retries would be executed again.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::command::Tag;
use crate::kv::outcome::{Outcome, Refused, Remembered};
pub use crate::ops::REMEMBERED;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::sizes::{CLIENTS_BYTES_MAX, OUTCOMES_BYTES_MAX};

/// The approximate size of a client without its outcomes, in bytes.
const CLIENT_BYTES: usize = 288;

/// The approximate size of a client without its outcomes on the disk, in bytes.
const SAVED_CLIENT_BYTES: usize = 32;

/// The most clients that are remembered.
const CLIENTS_MAX: usize = CLIENTS_BYTES_MAX / CLIENT_BYTES;

// Each `distdbctl` process is a client, and a busy machine starts hundreds of them each second.
const _: () = assert!(CLIENTS_MAX as u64 / REMEMBERED.as_secs() >= 1_000);

/// The most clients that one command removes after their time, so that no commit is delayed.
const FORGOTTEN_AT_ONCE: usize = 32;

/// The most outcomes that are remembered of one client. It never has more than
/// [`crate::ops::OUTSTANDING_MAX`] outstanding requests; scripts have one.
const OUTCOMES_MAX: usize = 1_024;

/// An outcome that is larger, in bytes, contains values.
const SHORT_BYTES: u64 = 128;

// The memory budget covers each client's last write, without its values.
const _: () = assert!(CLIENTS_MAX as u64 * SHORT_BYTES <= OUTCOMES_BYTES_MAX as u64);

/// The writes of a client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ClientSession {
    /// In the order of their numbers. Shared with snapshots, like the whole state.
    done: Arc<VecDeque<Done>>,
    /// The highest number that was forgotten; `None` if there is none.
    forgotten: Option<u64>,
    /// The log position of its latest write.
    used: u64,
    /// The log's clock at that position.
    used_ms: u64,
    /// The number of outcomes with values.
    long: usize,
}

/// A write that was executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    seq: u64,
    /// The hash of the command.
    hash: u64,
    /// Whether it changed the state; this is known even after its outcome was forgotten.
    has_changed: bool,
    outcome: Remembered,
}

impl ClientSession {
    fn forgotten_at(&self) -> u64 {
        self.used_ms + REMEMBERED.as_secs() * 1_000
    }

    fn find(&self, seq: u64) -> Result<&Done, usize> {
        // Most writes are new, and a search would miss the cache ten times.
        if self.done.back().is_none_or(|last| last.seq < seq) {
            return Err(self.done.len());
        }
        let position = self.done.binary_search_by_key(&seq, |done| done.seq)?;
        Ok(&self.done[position])
    }

    /// Returns by how many bytes the session has grown.
    fn remember(&mut self, done: Done) -> u64 {
        let Err(position) = self.find(done.seq) else { return 0 };
        let more = done.outcome.weight();
        self.long += usize::from(done.is_long());
        let all = Arc::make_mut(&mut self.done);
        if all.is_empty() {
            all.reserve_exact(1); // Most clients have only one.
        }
        all.insert(position, done);
        more
    }

    /// Forgets the outcome with the lowest number. Returns by how many bytes the session has
    /// shrunk.
    fn forget(&mut self) -> u64 {
        let Some(oldest) = Arc::make_mut(&mut self.done).pop_front() else { return 0 };
        self.forgotten = Some(oldest.seq);
        self.long -= usize::from(oldest.is_long());
        oldest.outcome.weight()
    }

    /// Forgets the values in the first outcome that has any. It stays known that the write was
    /// executed, and whether it changed the state. Returns by how many bytes the session has
    /// shrunk.
    fn shorten(&mut self) -> u64 {
        let all = Arc::make_mut(&mut self.done);
        let Some(at) = all.iter().position(Done::is_long) else { return 0 };
        self.long -= 1;
        let before = all[at].outcome.weight();
        let why = if all[at].has_changed { Refused::Untold } else { Refused::UntoldUnchanged };
        all[at].outcome = Outcome::Refused(why).into();
        before - all[at].outcome.weight()
    }
}

impl Done {
    fn is_long(&self) -> bool {
        self.outcome.weight() > SHORT_BYTES
    }
}

/// The sessions of all clients.
///
/// Invariants: `by_use` has each client once, at its `used`; `long` has those clients with values
/// in their outcomes; `bytes` is the size of all outcomes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    sessions: OrdMap<u128, ClientSession>,
    by_use: OrdMap<u64, u128>,
    long: OrdMap<u64, u128>,
    /// The log's clock.
    now_ms: u64,
    /// Sessions last used at or before this position have at most one outcome.
    emptied: u64,
    bytes: u64,
    /// A hash of everything that was ever remembered, in order.
    digest: u64,
}

/// What is known of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// The write was not executed.
    New,
    /// The write was executed, with this outcome.
    Done(Outcome),
    /// A different command was executed with the same tag.
    Other,
    /// The write is too old to know.
    Forgotten,
}

/// An item of a snapshot. A client comes before its writes.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    /// The table's own values: `emptied`, `digest` and `now_ms`.
    Table(u64, u64, u64),
    /// A client with its `forgotten`, `used` and `used_ms`.
    Client(u128, Option<u64>, u64, u64),
    /// A write of the previous client.
    Done(u128, Done),
}

impl Sessions {
    /// Whether the command with this hash was executed with `tag`.
    pub fn look_up(&self, tag: Tag, hash: u64) -> Known {
        let Some(session) = self.sessions.get(&tag.client) else { return Known::New };
        match session.find(tag.seq) {
            Ok(done) if done.hash == hash => Known::Done(done.outcome.outcome()),
            Ok(_) => Known::Other,
            Err(_) if session.forgotten.is_some_and(|seq| tag.seq <= seq) => Known::Forgotten,
            Err(_) => Known::New,
        }
    }

    /// Whether the table can take a write of this client.
    pub fn admits(&self, client: u128) -> bool {
        self.sessions.len() < CLIENTS_MAX || self.sessions.contains_key(&client)
    }

    /// The released name of [`Self::admits`].
    #[doc(hidden)]
    pub fn has_room_for(&self, client: u128) -> bool {
        self.admits(client)
    }

    /// Remembers the outcome of the command at log position `index`.
    pub fn remember(&mut self, index: u64, tag: Tag, hash: u64, outcome: Outcome) {
        let session = self.sessions.entry(tag.client).or_default();
        self.by_use.remove(&session.used);
        if session.long > 0 {
            self.long.remove(&session.used);
        }
        session.used = index;
        session.used_ms = self.now_ms;
        let has_changed = outcome.has_changed();
        let done = Done { seq: tag.seq, hash, has_changed, outcome: outcome.into() };
        self.bytes += session.remember(done);
        if session.done.len() > OUTCOMES_MAX {
            self.bytes -= session.forget();
        }
        let parts = [self.digest, index, tag.seq, hash].map(u64::to_le_bytes);
        self.digest = xxh3_64(parts.as_flattened());
        self.by_use.insert(index, tag.client);
        if session.long > 0 {
            self.long.insert(index, tag.client);
        }
        self.forget_outcomes();
    }

    /// Updates the log's clock, and forgets some of the clients whose time is over.
    pub fn tell(&mut self, log_ms: u64) {
        self.now_ms = self.now_ms.max(log_ms);
        self.forget_clients(FORGOTTEN_AT_ONCE);
    }

    /// Forgets at most `count` clients whose time is over.
    pub fn forget_clients(&mut self, count: usize) {
        for _ in 0..count {
            let Some((used, client)) = self.by_use.get_min().copied() else { return };
            if self.sessions[&client].forgotten_at() > self.now_ms {
                return;
            }
            self.by_use.remove(&used);
            self.long.remove(&used);
            let session = self.sessions.remove(&client).expect("it is in both");
            self.bytes -= session.done.iter().map(|done| done.outcome.weight()).sum::<u64>();
        }
    }

    /// When the next client is forgotten, by the log's clock.
    pub fn forgets_at(&self) -> Option<u64> {
        let (_, client) = self.by_use.get_min()?;
        Some(self.sessions[client].forgotten_at())
    }

    /// The last value of the log's clock.
    pub fn log_ms(&self) -> u64 {
        self.now_ms
    }

    /// If all outcomes take too much memory, forgets the values in them, and then all but each
    /// client's last outcome, beginning with the clients that have not written for longest. It
    /// stays known that the writes were executed, so nothing is executed twice.
    fn forget_outcomes(&mut self) {
        self.forget_values(OUTCOMES_BYTES_MAX as u64, usize::MAX);
        while self.bytes > OUTCOMES_BYTES_MAX as u64 {
            let behind = (Bound::Excluded(self.emptied), Bound::Unbounded);
            let Some((used, client)) = self.by_use.range(behind).next() else { return };
            if self.sessions[client].done.len() > 1 {
                let session = self.sessions.get_mut(client).expect("it was just seen");
                self.bytes -= session.forget();
            } else {
                self.emptied = *used;
            }
        }
    }

    /// Forgets values in outcomes until all take at most `bytes_max`, or `count` of them were
    /// forgotten.
    pub fn forget_values(&mut self, bytes_max: u64, count: usize) {
        for _ in 0..count {
            if self.bytes <= bytes_max {
                return;
            }
            let Some((used, client)) = self.long.get_min().copied() else { return };
            let session = self.sessions.get_mut(&client).expect("it is in both");
            self.bytes -= session.shorten();
            if session.long == 0 {
                self.long.remove(&used);
            }
        }
    }

    /// Whether there are any values left to forget.
    pub fn has_values(&self) -> bool {
        !self.long.is_empty()
    }

    /// A hash; equal for tables with the same history.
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

    /// The approximate bytes that it takes in a snapshot.
    pub fn saved_bytes(&self) -> u64 {
        self.bytes + (self.len() * SAVED_CLIENT_BYTES) as u64
    }

    /// The items for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let sessions = self.sessions.iter().flat_map(|(client, session)| {
            let done = session.done.iter().map(|done| Row::Done(*client, done.clone()));
            let ClientSession { forgotten, used, used_ms, .. } = session;
            std::iter::once(Row::Client(*client, *forgotten, *used, *used_ms)).chain(done)
        });
        std::iter::once(Row::Table(self.emptied, self.digest, self.now_ms)).chain(sessions)
    }

    /// Adds an item of a snapshot. Returns whether it fits those before it.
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
}

/// The failure if the table cannot hold another client.
pub fn too_many_clients() -> Failure {
    let message = "too many clients have written with a `request` in the last five minutes";
    Failure::new(ErrorCode::Overloaded, message).retry_after_ms(1_000)
}

/// The failure for a write whose outcome was forgotten.
pub fn forgotten() -> Failure {
    let message =
        "field `request`: that seq is too old, so it is unknown whether the request was executed";
    let failure = Failure::new(ErrorCode::Timeout, message);
    Failure { applied: Some(Applied::Unknown), ..failure }
}
