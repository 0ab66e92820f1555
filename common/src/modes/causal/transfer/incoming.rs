//! The progress of a state transfer to this node, and the timing of its requests to the donor.

use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::ops::reply::Synced;
use distdb_protocol::time::Time;

use crate::config::Config;
use crate::modes::causal::message::Message;
use crate::modes::causal::transfer::staged_state::StagedTransferState;
use crate::step::RequestId;

/// The shortest retry timeout for a request in a state transfer, in heartbeat intervals. The
/// timeout grows if the peer answers slowly.
const RETRY_HEARTBEATS: u32 = 5;

/// A transfer is abandoned after this many election timeouts without progress.
const STALL_TIMEOUTS_MAX: u32 = 60;

/// The most keys that the reply to a dry run of `sync` lists as different from the peer's. Further
/// ones are only counted.
const DIFFERING_MAX: usize = 1_000;

/// A state transfer from a peer, the donor, to this node. One request is outstanding at a time.
#[derive(Debug)]
pub(super) struct IncomingTransfer {
    donor: NodeId,
    session: u64,
    last_progress_at: Time,
    /// The request that the sending peer has not answered yet, kept for retries.
    request: Message,
    /// When `request` was first sent.
    requested_at: Time,
    is_repeated: bool,
    retry_at: Time,
    /// How long to wait for an answer before a request is repeated.
    retry_timeout: Duration,
    /// A working copy of this node's keys, into which the peer's chunks are merged. `None` until
    /// the peer has first answered.
    staged: Option<Box<StagedTransferState>>,
    /// The client's `sync` request that began this state transfer; `None` if the node began it by
    /// itself.
    manual: Option<ManualRepair>,
}

/// A client's `sync` request, which is answered when its state transfer ends.
#[derive(Debug)]
pub(super) struct ManualRepair {
    request: RequestId,
    /// The reply reports only keys with this prefix. The transfer itself covers all keys.
    prefix: String,
    dry_run: bool,
    changed_count: u64,
    /// The keys that differ from the peer's, to list in the reply to a dry run. At most
    /// [`DIFFERING_MAX`] are kept.
    differing: Vec<Key>,
}

impl IncomingTransfer {
    /// Creates a state transfer that fetches the keys of the peer `donor`. The caller must then
    /// send [`Self::request`] to that peer.
    pub(super) fn new(
        now: Time,
        donor: NodeId,
        session: u64,
        manual: Option<ManualRepair>,
        config: &Config,
    ) -> Self {
        let retry_timeout = config.heartbeat_interval * RETRY_HEARTBEATS;
        Self {
            donor,
            session,
            last_progress_at: now,
            request: Message::SyncAsk { session },
            requested_at: now,
            is_repeated: false,
            retry_at: now + retry_timeout,
            retry_timeout,
            staged: None,
            manual,
        }
    }

    pub(super) fn session(&self) -> u64 {
        self.session
    }

    pub(super) fn donor(&self) -> NodeId {
        self.donor
    }

    pub(super) fn is_of(&self, donor: NodeId, session: u64) -> bool {
        self.donor == donor && self.session == session
    }

    /// Whether this state transfer is a dry run, which reports the differing keys to a client and
    /// changes nothing.
    pub(super) fn is_dry_run(&self) -> bool {
        self.manual.as_ref().is_some_and(|manual| manual.dry_run)
    }

    /// Returns the state transfer's outstanding request, to send or resend to the peer.
    pub(super) fn request(&self) -> Message {
        self.request.clone()
    }

    /// Records that the peer has answered, and that `request` is the transfer's next request.
    /// Adapts the retry timeout to the measured round trip.
    ///
    /// If the answered request had been repeated, it is unknown which copy was answered, so the
    /// timeout is left as it is (Karn's algorithm: Karn, Partridge 1987).
    pub(super) fn advance(&mut self, now: Time, request: Message, config: &Config) {
        if !self.is_repeated {
            let timeout_min = config.heartbeat_interval * RETRY_HEARTBEATS;
            self.retry_timeout = timeout_min.max(now.since(self.requested_at) * 2);
        }
        self.last_progress_at = now;
        self.requested_at = now;
        self.retry_at = now + self.retry_timeout;
        self.is_repeated = false;
        self.request = request;
    }

    /// Postpones both the retry and the stall timeout, because a long message from the donor is
    /// arriving: the answer may be that message, or be queued behind it.
    pub(super) fn note_receiving(&mut self, now: Time, config: &Config) {
        self.last_progress_at = now;
        self.retry_at = self.retry_at.max(now + config.election_timeout / 2);
    }

    pub(super) fn is_stalled(&self, now: Time, config: &Config) -> bool {
        now.since(self.last_progress_at) > config.election_timeout * STALL_TIMEOUTS_MAX
    }

    /// Returns the outstanding request if it is time to repeat it. Each repetition doubles the
    /// timeout, because the donor may only be slow.
    pub(super) fn retry(&mut self, now: Time) -> Option<Message> {
        if now < self.retry_at {
            return None;
        }
        self.retry_timeout *= 2;
        self.is_repeated = true;
        self.retry_at = now + self.retry_timeout;
        Some(self.request())
    }

    pub(super) fn begin_staging(&mut self, staged: StagedTransferState) {
        self.staged = Some(Box::new(staged));
    }

    pub(super) fn staged(&self) -> Option<&StagedTransferState> {
        self.staged.as_deref()
    }

    pub(super) fn staged_mut(&mut self) -> Option<&mut StagedTransferState> {
        self.staged.as_deref_mut()
    }

    /// Counts the `changed` keys, if a client has started this state transfer with a `sync`
    /// request. Only keys with the request's prefix count. The first `DIFFERING_MAX` are also kept,
    /// to list them in the reply to a dry run.
    pub(super) fn count_changes(&mut self, changed: &[Key]) {
        let Some(manual) = &mut self.manual else { return };
        for key in changed.iter().filter(|key| key.as_str().starts_with(&manual.prefix)) {
            manual.changed_count += 1;
            if manual.differing.len() < DIFFERING_MAX {
                manual.differing.push(key.clone());
            }
        }
    }

    /// Ends the state transfer. Returns the merged copy of the keys, if the peer has answered, and
    /// the client's `sync` request, if there was one.
    pub(super) fn into_parts(self) -> (Option<Box<StagedTransferState>>, Option<ManualRepair>) {
        (self.staged, self.manual)
    }
}

impl ManualRepair {
    pub(super) fn new(request: RequestId, prefix: String, dry_run: bool) -> Self {
        Self { request, prefix, dry_run, changed_count: 0, differing: Vec::new() }
    }

    pub(super) fn request_id(&self) -> RequestId {
        self.request
    }

    /// Builds the reply to the client's `sync` request. `donor` names the peer that sent its keys;
    /// `None` if that peer is not a member.
    pub(super) fn into_reply(self, donor: Option<NodeName>) -> Synced {
        let from = donor.into_iter().collect();
        let differing = self.dry_run.then_some(self.differing);
        Synced { from, changed: self.changed_count, differing }
    }
}
