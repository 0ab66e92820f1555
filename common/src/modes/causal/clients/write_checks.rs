//! Checks whether a write request may be executed, and whether it is a retry of one that already
//! was.

use distdb_protocol::key::Key;
use distdb_protocol::modes::Resolver;
use distdb_protocol::ops::failure::{Applied, DiskFullPeriod, ErrorCode, Failure, disk_full};
use distdb_protocol::ops::request::{Request, RequestTag};
use distdb_protocol::ops::served::CausalWrite;
use distdb_protocol::resolver;
use distdb_protocol::time::Time;
use distdb_store::kv::command::Tag;
use distdb_store::kv::outcome::Outcome;
use distdb_store::kv::session::{Known, Sessions, forgotten, too_many_clients};

use crate::modes::causal::Causal;
use crate::modes::causal::clients::write_receipt::{WriteEffect, WriteOutcome, WriteReceipt};
use crate::modes::causal::clients::write_request::WriteRequest;
use crate::storage::{FreeSpace, MAINTENANCE_BYTES};

/// The most write requests that may wait for acknowledgements. Further ones that need another
/// node's acknowledgement are refused.
pub(in crate::modes::causal) const AWAITED_MAX: usize = 20_000;

impl Causal {
    /// Fails if the request's key is no longer in causal mode, or if its mode is being changed. The
    /// mode can change while a request waits to be executed.
    fn check_mode(&self, request: &Request) -> Result<(), Failure> {
        let Some(key) = request.key() else { return Ok(()) };
        if self.is_causal(key) {
            return self.modes.check_open(key.as_str());
        }
        let message = format!("the mode of {key} has changed in the meantime");
        Err(Failure::new(ErrorCode::ModeMismatch, message))
    }

    /// Checks whether a client's write request may be executed now. Returns:
    /// - `Ok(None)` if it may;
    /// - `Ok(Some(outcome))` if it is a retry of a request that was already executed;
    /// - an error if it must be refused.
    pub(super) fn check_write(
        &mut self,
        now: Time,
        write_request: &WriteRequest,
        request: &Request,
    ) -> Result<Option<Outcome>, Failure> {
        let has_too_many_waiters =
            self.acks_needed(write_request.acks) > 1 && self.ack_waiters.len() >= AWAITED_MAX;
        let too_many = || {
            let message = "too many requests are waiting for acknowledgements on this node";
            Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100)
        };
        if let Some(outcome) = self.stored_outcome(write_request)? {
            let failure = Failure { applied: Some(Applied::Yes), ..too_many() };
            return if has_too_many_waiters { Err(failure) } else { Ok(Some(outcome)) };
        }
        self.check_mode(request)?;
        self.check_acks(write_request.acks)?;
        if self.clock.get(self.config.node) < self.own_counter_at_peers {
            let message = "this node's disk has lost some of its own writes; it must recover them \
                           from its peers first";
            return Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100));
        }
        let needed_bytes = self.steps.bytes() + self.log_bytes(request);
        let fits_reserve =
            !request.stores() && self.free_space.takes(needed_bytes as u64 + MAINTENANCE_BYTES);
        if self.free_space != FreeSpace::Free && !fits_reserve {
            let message = format!("the disk of {} is full", self.config.name);
            // The hint says "on this node" because deleting keys elsewhere may not help. Writes are
            // applied in causal order, so another node's deletion can be stuck behind puts that
            // don't fit on this disk.
            let hint = "delete keys on this node or free disk space; writes resume automatically";
            let lacking = now.since(self.last_free_space_at).max(self.disk_full_period.add(now));
            return Err(disk_full(message, lacking).with_hint(hint));
        }
        self.disk_full_period = DiskFullPeriod::default();
        if !self.transfers.admits_client_writes() {
            let message =
                "this node is syncing from a peer and can't buffer more writes until that is done";
            return Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100));
        }
        if has_too_many_waiters { Err(too_many()) } else { Ok(None) }
    }

    /// The clients whose recent writes are remembered.
    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Whether a write with this request id was executed, or may have been.
    pub(crate) fn has_seen(&self, tag: &RequestTag) -> bool {
        Tag::of(tag).is_some_and(|tag| !matches!(self.sessions.look_up(tag, 0), Known::New))
    }

    /// Looks up the outcome that is stored for the request's id; `None` if the id is new or absent.
    /// The lookup writes nothing, so it works even while the node refuses writes.
    fn stored_outcome(&self, write_request: &WriteRequest) -> Result<Option<Outcome>, Failure> {
        let Some((tag, hash)) = write_request.tag else { return Ok(None) };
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

    /// Builds the result for a retried request from the stored `outcome` of its first execution.
    /// For `incr`, the result has the counter's current value, not the value of the original reply.
    pub(super) fn repeat_outcome(&self, outcome: Outcome, write: &CausalWrite) -> WriteOutcome {
        let Outcome::Originated { dot, revision, deleted } = outcome else {
            unreachable!("what is remembered is of this mode")
        };
        let action = match write {
            CausalWrite::Incr(incr) => WriteEffect::Counted(self.counter_value(&incr.key)),
            CausalWrite::Delete(_) | CausalWrite::Remove(_) => WriteEffect::Deleted(deleted),
            CausalWrite::Put(_) | CausalWrite::Add(_) | CausalWrite::Resolve(_) => WriteEffect::Put,
        };
        (WriteReceipt { action, revision, duplicate: true }, Some(dot))
    }

    pub(super) fn counter_value(&self, key: &Key) -> i64 {
        let value = self.value_of(Resolver::Counter, Some(self.store.get(key)));
        value.and_then(|value| resolver::integer(value.as_bytes())).unwrap_or(0)
    }
}
