//! Decides whether a leader accepts a write: it must fit into the log, the free disk space and the
//! [budgets](crate::cluster::budgets).
//!
//! The reply to a write with a `once` id is remembered for a day, even if space is needed. So these
//! replies have a limit of their own, which also counts the writes that are not applied yet.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{DiskFullPeriod, ErrorCode, Failure, disk_full};
use distdb_protocol::ops::request::{ONCE_BYTES_MAX, Request};
use distdb_protocol::sizes::UNCOMMITTED_BYTES_MAX;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;
use distdb_store::kv::command::{Command, Origin, Proposal, Tag};
use distdb_store::kv::once;
use distdb_store::kv::session::CLIENT_BYTES;

use crate::cluster::budgets::{Budget, Demand, Shortage};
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
    /// The unapplied writes of clients that the state does not know: each one's log index and
    /// client. A client's successive writes are listed once.
    new_clients: VecDeque<(Index, u128)>,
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
        self.check_budgets(replica, command, held_bytes)?;
        self.check_unapplied_once(replica, command)
    }

    /// Counts the client of a write that will be at `index`, so that many new clients at once can't
    /// overrun their budget and take the reserve.
    pub(super) fn count_client(&mut self, replica: &Replica, index: Index, proposal: &[u8]) {
        if let Ok((Some(tag), _)) = postcard::take_from_bytes::<Option<Tag>>(proposal)
            && self.is_new(replica, tag.client)
        {
            self.new_clients.push_back((index, tag.client));
        }
    }

    fn is_new(&self, replica: &Replica, client: u128) -> bool {
        self.new_clients.back().is_none_or(|(_, last)| *last != client)
            && !replica.state().sessions.knows(client)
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
        while self.new_clients.front().is_some_and(|(index, _)| *index <= applied) {
            self.new_clients.pop_front();
        }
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
        self.new_clients = VecDeque::new();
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
        let quota = replica.limits().quota_bytes.unwrap_or(u64::MAX);
        replica.space().check(&Demand::put(Mode::Raft, refused.min(quota / 4).max(1))).is_err()
    }

    /// Checks that a proposal fits into the budgets, beside the writes that are not applied yet.
    fn check_budgets(
        &mut self,
        replica: &Replica,
        proposal: &Bytes,
        held_bytes: u64,
    ) -> Result<(), Failure> {
        let mut space = replica.space();
        space.raft.pending = replica.raft().unapplied_bytes() + held_bytes;
        space.raft.clients += (self.new_clients.len() * CLIENT_BYTES) as u64;
        let bytes = proposal.len() as u64;
        if space.check(&Demand::worst(Mode::Raft, bytes)).is_ok() {
            return Ok(());
        }
        let Some(Proposal { origin, command, .. }) = Proposal::read(proposal) else {
            return Ok(());
        };
        let Some(request) = command.request() else { return Ok(()) };
        let demand = Demand {
            is_new_client: origin.tag.is_some_and(|tag| self.is_new(replica, tag.client)),
            // A refused write whose id is known gets its stored reply instead of the refusal.
            has_new_once_id: origin.once.is_some(),
            ..Demand::of(request, Mode::Raft, bytes)
        };
        let Err(budget) = space.check(&demand) else { return Ok(()) };
        if budget == Budget::Quota {
            self.refused_bytes = bytes;
            self.refused_at = replica.now();
        }
        Err(Shortage::new(budget, Mode::Raft, &space, &replica.quota_source).into_failure(&demand))
    }

    /// If the write has a `once` id, checks that its reply fits beside those of the writes that are
    /// not applied yet.
    fn check_unapplied_once(&self, replica: &Replica, proposal: &Bytes) -> Result<(), Failure> {
        if self.once_bytes == 0 {
            return Ok(()); // Any write fits, so this one need not be decoded.
        }
        let Some(bytes) = once_bytes(proposal) else { return Ok(()) };
        let taken = replica.state().once.bytes() + self.once_bytes;
        if taken + bytes <= replica.limits().replies_bytes_max() {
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
