//! Checks whether a request can be carried out, and whether it already was.

use crate::causal::Causal;
use crate::causal::client_writes::{WriteOutcome, WriteRequest};
use crate::causal::resolver;
use crate::causal::write_receipt::{WriteEffect, WriteReceipt};
use crate::key::Key;
use crate::kv::outcome::Outcome;
use crate::kv::session::{Known, forgotten, too_many_clients};
use crate::modes::Resolver;
use crate::ops::failure::{Applied, DiskFullPeriod, ErrorCode, Failure, disk_full};
use crate::ops::request::Request;
use crate::ops::served::CausalWrite;
use crate::storage::{FreeSpace, MAINTENANCE_BYTES};
use crate::time::Time;

/// The most requests that wait for acknowledgements.
pub(super) const AWAITED_MAX: usize = 20_000;

impl Causal {
    /// Checks the mode again: it may have changed while the request waited, or be changing now.
    fn check_mode(&self, request: &Request) -> Result<(), Failure> {
        let Some(key) = request.key() else { return Ok(()) };
        if self.is_causal(key) {
            return self.modes.check_open(key.as_str());
        }
        let message = format!("the mode of {key} has changed in the meantime");
        Err(Failure::new(ErrorCode::ModeMismatch, message))
    }

    /// Returns the outcome if the request was already carried out. If not, checks that this node
    /// may write.
    pub(super) fn check_write(
        &mut self,
        now: Time,
        job: &WriteRequest,
        request: &Request,
    ) -> Result<Option<Outcome>, Failure> {
        let awaits_others = self.needed(job.acks) > 1 && self.acks.len() >= AWAITED_MAX;
        let too_many = || {
            let message = "too many requests are waiting for acknowledgements on this node";
            Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100)
        };
        if let Some(outcome) = self.recall(job)? {
            let failure = Failure { applied: Some(Applied::Yes), ..too_many() };
            return if awaits_others { Err(failure) } else { Ok(Some(outcome)) };
        }
        self.check_mode(request)?;
        self.check_acks(job.acks)?;
        if self.clock.get(self.config.node) < self.owed {
            let message = "this node's disk has lost some of its own writes; it must recover them \
                           from its peers first";
            return Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100));
        }
        let taken = self.steps.bytes() + self.log_bytes(request);
        let is_taken = !request.stores() && self.free_space.takes(taken as u64 + MAINTENANCE_BYTES);
        if self.free_space != FreeSpace::Free && !is_taken {
            let message = format!("the disk of {} is full", self.config.name);
            // Deletions of other nodes may wait behind puts that don't fit.
            let hint = "delete keys on this node or free disk space; writes resume automatically";
            let lacking = now.since(self.had_space).max(self.refusals.add(now));
            return Err(disk_full(message, lacking).with_hint(hint));
        }
        self.refusals = DiskFullPeriod::default();
        if self.is_puller_full(true) {
            let message =
                "this node is syncing from a peer and can't buffer more writes until that is done";
            return Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100));
        }
        if awaits_others { Err(too_many()) } else { Ok(None) }
    }

    /// The outcome stored for the tag of a request. It can always be returned, even if writes are
    /// not possible now.
    fn recall(&self, job: &WriteRequest) -> Result<Option<Outcome>, Failure> {
        let Some((tag, hash)) = job.tag else { return Ok(None) };
        if self.deletions.has_tag(tag) {
            let message = "the deletion with this `request` is still in progress";
            return Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100));
        }
        match self.sessions.look_up(tag, hash) {
            Known::New if !self.sessions.admits(tag.client) => Err(too_many_clients()),
            Known::New => Ok(None),
            Known::Done(outcome) => Ok(Some(outcome)),
            Known::Other => Err(Failure::bad_request(
                "this `request` was already used for a different write; increment `seq`",
            )),
            Known::Forgotten => Err(forgotten()),
        }
    }

    /// The answer to a request that was already carried out. For a counter it has the current
    /// value, not the old one.
    pub(super) fn repeat_outcome(&self, outcome: Outcome, write: &CausalWrite) -> WriteOutcome {
        let Outcome::Originated { dot, revision, deleted } = outcome else {
            unreachable!("what is remembered is of this mode")
        };
        let action = match write {
            CausalWrite::Incr(it) => WriteEffect::Counted(self.count_of(&it.key)),
            CausalWrite::Delete(_) | CausalWrite::Remove(_) => WriteEffect::Deleted(deleted),
            CausalWrite::Put(_) | CausalWrite::Add(_) | CausalWrite::Resolve(_) => WriteEffect::Put,
        };
        (WriteReceipt { action, revision, duplicate: true }, Some(dot))
    }

    pub(super) fn count_of(&self, key: &Key) -> i64 {
        let value = self.value_of(Resolver::Counter, Some(self.store.get(key)));
        value.and_then(|value| resolver::integer(value.as_bytes())).unwrap_or(0)
    }
}
