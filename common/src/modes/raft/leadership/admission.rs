//! Decides whether a leader accepts a write: it must fit into the log, the free disk space and the
//! quota.
//!
//! The reply to a write with a `once` id is remembered for a day, even if space is needed. So these
//! replies have a limit of their own, which also counts the writes that are not applied yet.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::ops::failure::{DiskFullPeriod, ErrorCode, Failure, disk_full};
use distdb_protocol::ops::queue::check_quota_for_push;
use distdb_protocol::ops::request::{ONCE_BYTES_MAX, Request};
use distdb_protocol::sizes::UNCOMMITTED_BYTES_MAX;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;
use distdb_store::kv::command::{Command, Origin, Proposal};
use distdb_store::kv::once;

use crate::cluster::limits::{QUOTA_HINT, quota_exceeded};
use crate::consensus::log::Entry;
use crate::modes::raft::failures::RETRY_AFTER_MS;
use crate::modes::raft::renewal_priority::may_overtake;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::check_size;
use crate::storage::MAINTENANCE_BYTES;

/// How long the node keeps reporting "over quota" after it has refused a write for the quota. The
/// report ends sooner if enough space for that write is freed.
const QUOTA_REFUSAL_WINDOW: Duration = Duration::from_secs(60);

/// The estimated bytes of one operation's result that carries no value. It is used to reserve quota
/// for the replies that are stored to answer retried writes.
const RESULT_BYTES: u64 = 16;

/// Decides whether the leader has space for a write, in its log, on the disks and in the quota.
///
/// Invariant: `once_bytes` is the sum of `once`.
#[derive(Debug, Default)]
pub(super) struct WriteAdmission {
    refusals: DiskFullPeriod,
    /// For each unapplied write with an idempotency key (`once`): its log index, and an upper bound
    /// for the size of the reply that will be stored to answer retries.
    once: VecDeque<(Index, u64)>,
    once_bytes: u64,
    /// The size of the last write that was refused for the quota.
    refused_bytes: u64,
    refused_at: Time,
}

impl WriteAdmission {
    /// Checks whether this leader can accept a write. `held_bytes` is the size of the writes that
    /// it has accepted but not yet proposed.
    pub(super) fn check(
        &mut self,
        replica: &Replica,
        command: &Bytes,
        held_bytes: u64,
    ) -> Result<(), Failure> {
        check_size(command)?;
        replica.check_command(command)?;
        let is_full = replica.raft().unapplied_bytes() + held_bytes >= UNCOMMITTED_BYTES_MAX as u64;
        if is_full && !may_overtake(replica, command) {
            let message = "too many writes are waiting to be committed";
            let failure = Failure::new(ErrorCode::Overloaded, message);
            return Err(failure.retry_after_ms(RETRY_AFTER_MS));
        }
        if let Err(message) = check_free_space(replica, command, MAINTENANCE_BYTES) {
            let now = replica.now();
            return Err(disk_full(
                message,
                replica.raft().full_for(now).max(self.refusals.add(now)),
            ));
        }
        self.refusals = DiskFullPeriod::default();
        self.check_quota(replica, command, held_bytes)
    }

    pub(super) fn on_proposed(&mut self, index: Index, proposal: &[u8]) {
        if let Some(bytes) = once_bytes(proposal) {
            self.once_bytes += bytes;
            self.once.push_back((index, bytes));
        }
    }

    /// Releases the quota that was reserved for the writes up to the log index `applied`.
    ///
    /// The reply to a write with an idempotency key (`once`) is stored, so the leader reserves
    /// space when it proposes the write. After the write is applied, the real reply counts instead.
    pub(super) fn on_applied(&mut self, applied: Index) {
        while let Some((index, bytes)) = self.once.front().copied()
            && index <= applied
        {
            self.once_bytes -= bytes;
            self.once.pop_front();
        }
    }

    pub(super) fn on_elected(&mut self) {
        self.once = VecDeque::new();
        self.once_bytes = 0;
        self.refused_bytes = 0;
    }

    /// Whether the storage quota should be reported as used up.
    ///
    /// A write is refused as soon as it does not fit, so the usage may never quite reach the quota.
    /// The size of a recently refused write therefore counts as used. It counts for at most a
    /// quarter of the quota, so that one huge write does not make the quota look full.
    pub(super) fn is_over_quota(&self, replica: &Replica) -> bool {
        let is_recent = replica.now().since(self.refused_at) < QUOTA_REFUSAL_WINDOW;
        let refused = if is_recent { self.refused_bytes } else { 0 };
        let is_over = |quota| replica.quota_used() + refused.min(quota / 4) >= quota;
        replica.limits.quota_bytes.is_some_and(is_over)
    }

    /// Checks that a proposal fits into the quota. A proposal that stores nothing may exceed it.
    fn check_quota(
        &mut self,
        replica: &Replica,
        proposal: &Bytes,
        held_bytes: u64,
    ) -> Result<(), Failure> {
        let Some(quota) = replica.limits.quota_bytes else { return Ok(()) };
        self.check_once(replica, quota, proposal)?;
        let needed = proposal.len() as u64;
        let taken = replica.quota_used() + replica.raft().unapplied_bytes() + held_bytes;
        if let Err(failure) = check_quota_for_push(needed, taken, quota)
            && matches!(request_unless_put(proposal), Some(Request::QueuePush(_)))
        {
            return Err(failure);
        }
        if taken + needed <= quota || !grows(proposal) {
            return Ok(());
        }
        self.refused_bytes = needed;
        self.refused_at = replica.now();
        let detail = format!("{needed} more bytes are needed, and {taken} of {quota} are in use");
        Err(quota_exceeded(&detail, replica.excess_bytes))
    }

    /// If the write has an idempotency key (`once`), checks that the quota has space for its reply,
    /// which is stored for a day to answer retries.
    fn check_once(&self, replica: &Replica, quota: u64, proposal: &Bytes) -> Result<(), Failure> {
        let known = replica.state().once.bytes();
        let coming = self.once_bytes;
        let max = answers_max(quota);
        if known <= max && coming == 0 {
            return Ok(()); // Any write fits, so this one need not be decoded.
        }
        let Some(bytes) = once_bytes(proposal) else { return Ok(()) };
        if known > max {
            let message = format!(
                "the replies stored for `once` in the last 24 hours exceed the limit \
                 of {max} bytes"
            );
            return Err(Failure::new(ErrorCode::Quota, message).with_hint(QUOTA_HINT));
        }
        if known + coming + bytes <= max {
            return Ok(());
        }
        let message = "too many writes with `once` are in progress";
        Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS))
    }
}

/// Checks that the disks have space for a write.
///
/// If they don't, a write that adds no data, such as a delete, may use the log's emergency reserve.
/// `spare` is how many bytes of that reserve must remain afterwards.
pub(super) fn check_free_space(
    replica: &Replica,
    command: &Bytes,
    spare: u64,
) -> Result<(), String> {
    let now = replica.now();
    let Err(message) = replica.raft().check_disks(now) else { return Ok(()) };
    if !grows(command)
        && replica.raft().has_reserve_for(now, Entry::OVERHEAD + command.len(), spare)
    {
        return Ok(());
    }
    Err(message)
}

/// The size limit for the replies that are stored to answer retried writes. Writes with an
/// idempotency key (`once`) and writes with a request id each get a separate budget of this size.
pub(super) fn answers_max(quota: u64) -> u64 {
    quota / 4
}

/// Decodes a proposal's request, or returns `None` for a put. That saves decoding the most common
/// write, for callers that look for other requests, such as one that renews a lease.
pub(super) fn request_unless_put(proposal: &[u8]) -> Option<Request> {
    /// How an encoded put begins: the variant numbers of `Command::Asked` and `Request::Put`.
    const PUT: [u8; 2] = [0, 0];
    let (_, command): (Origin, &[u8]) = postcard::take_from_bytes(proposal).ok()?;
    if command.starts_with(&PUT) {
        return None;
    }
    Proposal::read(proposal)?.command.into_request()
}

/// Whether a proposal may add data to the state, unlike a deletion, for example.
fn grows(proposal: &[u8]) -> bool {
    let command = Proposal::read(proposal).map(|proposal| proposal.command);
    command.as_ref().and_then(Command::request).is_some_and(Request::stores)
}

/// An upper bound for the size of the reply that is stored for a write with an idempotency key
/// (`once`). Returns `None` if the write has no such key.
fn once_bytes(proposal: &[u8]) -> Option<u64> {
    let (origin, _): (Origin, &[u8]) = postcard::take_from_bytes(proposal).ok()?;
    origin.once?;
    let request = Proposal::read(proposal)?.command.into_request()?;
    let view = request.view();
    let answered = if view.any(|access| access.returns) {
        once::OUTCOME_BYTES_MAX
    } else {
        view.results() as u64 * RESULT_BYTES
    };
    Some(once::BASE_BYTES + ONCE_BYTES_MAX as u64 + answered)
}
