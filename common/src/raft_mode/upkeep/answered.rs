//! The answers of writes with `once` are remembered for a day, even if room is needed. So they have
//! a limit, which includes the answers of writes that are not applied yet.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::kv::command::{Command, Origin, Proposal};
use crate::kv::once;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::{ONCE_BYTES_MAX, Request};
use crate::raft_mode::RaftMode;
use crate::raft_mode::request::RETRY_AFTER_MS;
use crate::raft_mode::upkeep::{QUOTA_HINT, answers_max};
use crate::term::Index;

/// The size of an operation's result without a value.
const RESULT_BYTES: u64 = 16;

/// The proposed writes with `once` that are not applied yet.
///
/// Invariant: `bytes` is the sum of `all`.
#[derive(Debug, Default)]
pub(in crate::raft_mode) struct Coming {
    all: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Coming {
    fn add(&mut self, index: Index, bytes: u64) {
        self.bytes += bytes;
        self.all.push_back((index, bytes));
    }

    fn pass(&mut self, applied: Index) {
        while let Some((index, bytes)) = self.all.front().copied()
            && index <= applied
        {
            self.bytes -= bytes;
            self.all.pop_front();
        }
    }
}

impl RaftMode {
    /// Whether there is room to remember another answer for a day.
    pub(in crate::raft_mode) fn check_once(
        &self,
        quota: u64,
        proposal: &Bytes,
    ) -> Result<(), Failure> {
        let Some(bytes) = once_bytes(proposal) else { return Ok(()) };
        let (known, max) = (self.state.once.bytes(), answers_max(quota));
        if known > max {
            let message = format!(
                "the replies stored for `once` in the last 24 hours exceed the limit \
                 of {max} bytes"
            );
            return Err(Failure::new(ErrorCode::Quota, message).with_hint(QUOTA_HINT));
        }
        let coming = self.upkeep.coming.bytes;
        if coming == 0 || known + coming + bytes <= max {
            return Ok(());
        }
        let message = "too many writes with `once` are in progress";
        Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS))
    }

    /// A write with `once` was proposed.
    pub(in crate::raft_mode) fn expect_once(&mut self, index: Index, proposal: &[u8]) {
        if let Some(bytes) = once_bytes(proposal) {
            self.upkeep.coming.add(index, bytes);
        }
    }

    /// All entries up to this one were applied, so the state has their answers.
    pub(in crate::raft_mode) fn pass_once(&mut self) {
        self.upkeep.coming.pass(Index(self.raft.applied_index()));
    }
}

/// The most bytes to remember for a write with `once`.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others return no values")]
fn once_bytes(proposal: &[u8]) -> Option<u64> {
    let (origin, _): (Origin, &[u8]) = postcard::take_from_bytes(proposal).ok()?;
    origin.once?;
    let command = Proposal::read(proposal)?.command;
    let answered = match &command {
        Command::Asked(Request::ModeSet(_)) => RESULT_BYTES,
        Command::Asked(request) if request.tells() => once::OUTCOME_BYTES_MAX,
        Command::Asked(Request::Txn(txn)) => txn.ops().count() as u64 * RESULT_BYTES,
        _ => RESULT_BYTES,
    };
    Some(once::BASE_BYTES + ONCE_BYTES_MAX as u64 + answered)
}
