//! Idempotency keys: a command with a `once` id is not applied again within a day, whichever client
//! sends it.

use distdb_protocol::ops::request::OnceId;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::kv::map_diff::difference;
use crate::kv::outcome::{Outcome, Remembered};
use crate::kv::session::Known;

/// How long an idempotency key is remembered: one day, on the clock that leaders write into Raft
/// log entries.
pub const ONCE_MS: u64 = 24 * 3_600 * 1_000;

/// The memory limit for remembered idempotency keys and their commands' results: enough for about a
/// million. When it is reached, new keys are refused. Evicting an old key instead could let a retry
/// execute twice.
pub const BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The largest result, in bytes, of a command that has an idempotency key. A command with a larger
/// result is refused: results are remembered for a day, so large ones would soon fill the memory.
pub const OUTCOME_BYTES_MAX: u64 = 64 * 1024;

/// The approximate memory overhead of one remembered idempotency key, excluding the key's text and
/// the outcome of its command.
pub const BASE_BYTES: u64 = 128;

/// What is remembered under an idempotency key (`once` id): the hash of the executed command, its
/// outcome, and when the key expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    hash: u64,
    outcome: Remembered,
    ends_ms: u64,
}

/// The table of remembered idempotency keys (`once` ids).
///
/// Invariants: `by_end` has each id once, at its `ends_ms`; `bytes` is the size of all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Once {
    done: OrdMap<OnceId, Done>,
    by_end: OrdSet<(u64, OnceId)>,
    bytes: u64,
}

impl Once {
    /// The number of remembered idempotency keys.
    pub fn len(&self) -> usize {
        self.done.len()
    }

    /// Whether no idempotency key is remembered.
    pub fn is_empty(&self) -> bool {
        self.done.is_empty()
    }

    /// The approximate size of the idempotency keys and their remembered outcomes, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the idempotency keys have reached their memory limit, so that new ones must be
    /// refused.
    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Looks up the idempotency key `id`. The result says whether it is unused, was used for this
    /// same command (identified by `hash`), or was used for another command.
    pub fn look_up(&self, id: &OnceId, hash: u64) -> Known {
        match self.done.get(id) {
            None => Known::New,
            Some(done) if done.hash == hash => Known::Done(done.outcome.outcome()),
            Some(_) => Known::Other,
        }
    }

    /// Remembers the outcome of a command under `id`, for [`ONCE_MS`] from `now_ms`.
    pub fn remember(&mut self, id: OnceId, hash: u64, outcome: Outcome, now_ms: u64) {
        self.load(id, Done { hash, outcome: outcome.into(), ends_ms: now_ms + ONCE_MS });
    }

    /// Removes the idempotency keys that have expired by `now_ms`.
    pub fn forget(&mut self, now_ms: u64) {
        while let Some((ends_ms, id)) = self.by_end.get_min().cloned()
            && ends_ms <= now_ms
        {
            self.by_end.remove(&(ends_ms, id.clone()));
            if let Some(done) = self.done.remove(&id) {
                self.bytes -= weight(&id, &done);
            }
        }
    }

    /// Returns when the next idempotency key expires, on the clock that leaders write into Raft log
    /// entries.
    pub fn forgets_at(&self) -> Option<u64> {
        self.by_end.get_min().map(|(ends_ms, _)| *ends_ms)
    }

    /// All idempotency keys with their remembered outcomes, for a snapshot.
    pub fn rows(&self) -> impl Iterator<Item = (OnceId, Done)> {
        self.done.iter().map(|(id, done)| (id.clone(), done.clone()))
    }

    /// Makes this table equal to `later`. Calls `each` with the old and the new record for every id
    /// that differs.
    pub fn catch_up(
        &mut self,
        later: &Self,
        mut each: impl FnMut(&OnceId, Option<&Done>, Option<&Done>),
    ) {
        if !self.done.ptr_eq(&later.done) {
            for (id, old, new) in difference(&self.done, &later.done) {
                each(id, old, new);
            }
            *self = later.clone();
        }
    }

    /// Loads a row of a snapshot. Returns `false` if its id was already present.
    pub fn load(&mut self, id: OnceId, done: Done) -> bool {
        self.bytes += weight(&id, &done);
        self.by_end.insert((done.ends_ms, id.clone()));
        self.done.insert(id, done).is_none()
    }

    /// Panics if an invariant of this type is broken. Reads every remembered write.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut bytes = 0;
        for (id, done) in &self.done {
            assert!(
                self.by_end.contains(&(done.ends_ms, id.clone())),
                "each id is indexed by its end"
            );
            bytes += weight(id, done);
        }
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all remembered writes");
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.by_end.len(), self.done.len(), "`by_end` has each id once");
    }
}

fn weight(id: &OnceId, done: &Done) -> u64 {
    BASE_BYTES + id.as_str().len() as u64 + done.outcome.weight()
}
