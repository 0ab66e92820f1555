//! Decides whether a leader accepts a write: it must fit into the log, the free disk space and the
//! quota.
//!
//! The answers of writes with `once` are remembered for a day, even if space is needed. So they
//! have a limit, which includes the answers of writes that are not applied yet.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::kv::command::{Command, Origin, Proposal};
use crate::kv::once;
use crate::ops::failure::{DiskFullPeriod, ErrorCode, Failure, disk_full};
use crate::ops::request::{ONCE_BYTES_MAX, Request};
use crate::raft::log::Entry;
use crate::raft_mode::failures::RETRY_AFTER_MS;
use crate::raft_mode::renewal_priority::may_overtake;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::request_action::check_size;
use crate::sizes::UNCOMMITTED_BYTES_MAX;
use crate::storage::MAINTENANCE_BYTES;
use crate::term::Index;
use crate::time::Time;

/// How long a refused write shows that the quota is used up, unless space is freed for it.
const REFUSAL_REPORTED: Duration = Duration::from_secs(60);

const QUOTA_HINT: &str = "delete keys, or raise distdbd's --quota";

/// The size of an operation's result without a value.
const RESULT_BYTES: u64 = 16;

/// What a leader remembers to judge the next write.
///
/// Invariant: `once_bytes` is the sum of `once`.
#[derive(Debug, Default)]
pub(super) struct WriteAdmission {
    refusals: DiskFullPeriod,
    /// The answers that the proposed writes with `once` will add when they are applied.
    once: VecDeque<(Index, u64)>,
    once_bytes: u64,
    /// The size of the last write that the quota had no space for.
    refused_bytes: u64,
    refused_at: Time,
}

impl WriteAdmission {
    /// Checks whether this leader can accept a write, while it holds back `held_bytes` of others.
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
        self.check_quota(replica, command)
    }

    pub(super) fn on_proposed(&mut self, index: Index, proposal: &[u8]) {
        if let Some(bytes) = once_bytes(proposal) {
            self.once_bytes += bytes;
            self.once.push_back((index, bytes));
        }
    }

    /// All entries up to this one were applied, so the state has their answers.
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

    /// Whether the quota is used up. Writes fail shortly before its last byte, but one that is
    /// larger than a quarter of it says nothing about the others.
    pub(super) fn is_over_quota(&self, replica: &Replica) -> bool {
        let is_recent = replica.now().since(self.refused_at) < REFUSAL_REPORTED;
        let refused = if is_recent { self.refused_bytes } else { 0 };
        let is_over = |quota| replica.stored_of(quota) + refused.min(quota / 4) >= quota;
        replica.config().keeping.quota_bytes.is_some_and(is_over)
    }

    /// Whether a proposal fits into the quota. Proposals that free space are always accepted.
    fn check_quota(&mut self, replica: &Replica, proposal: &Bytes) -> Result<(), Failure> {
        let Some(quota) = replica.config().keeping.quota_bytes else { return Ok(()) };
        self.check_once(replica, quota, proposal)?;
        let needed = proposal.len() as u64;
        let taken = replica.stored_of(quota) + replica.raft().unapplied_bytes();
        if taken + needed <= quota || !grows(proposal) {
            return Ok(());
        }
        self.refused_bytes = needed;
        self.refused_at = replica.now();
        let message = format!(
            "quota exceeded: {needed} more bytes are needed, and {taken} of {quota} are in use"
        );
        let failure = Failure::new(ErrorCode::Quota, message).with_hint(QUOTA_HINT);
        Err(failure.retry_after_ms(1_000))
    }

    /// Whether there is space to remember another answer for a day.
    fn check_once(&self, replica: &Replica, quota: u64, proposal: &Bytes) -> Result<(), Failure> {
        let Some(bytes) = once_bytes(proposal) else { return Ok(()) };
        let known = replica.state().once.bytes();
        let max = answers_max(quota);
        if known > max {
            let message = format!(
                "the replies stored for `once` in the last 24 hours exceed the limit \
                 of {max} bytes"
            );
            return Err(Failure::new(ErrorCode::Quota, message).with_hint(QUOTA_HINT));
        }
        let coming = self.once_bytes;
        if coming == 0 || known + coming + bytes <= max {
            return Ok(());
        }
        let message = "too many writes with `once` are in progress";
        Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS))
    }
}

/// Whether the disks have space for a write, with `spare` bytes left afterwards.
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

/// The most bytes of a quota for remembered answers: for those of `once`, kept for a day, and for
/// others.
pub(super) fn answers_max(quota: u64) -> u64 {
    quota / 4
}

/// The request of a proposal, unless it is a plain put: that copies nothing, and is not decoded.
pub(super) fn may_copy(proposal: &[u8]) -> Option<Request> {
    /// The variants of its command and its request.
    const PUT: [u8; 2] = [0, 0];
    let (_, command): (Origin, &[u8]) = postcard::take_from_bytes(proposal).ok()?;
    let command = (!command.starts_with(&PUT)).then(|| postcard::from_bytes(command).ok())??;
    Command::into_request(command)
}

/// Whether a proposal stores anything.
fn grows(proposal: &[u8]) -> bool {
    let command = Proposal::read(proposal).map(|proposal| proposal.command);
    command.as_ref().and_then(Command::request).is_some_and(Request::stores)
}

/// The most bytes to remember for a write with `once`.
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
