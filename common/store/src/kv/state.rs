//! The replicated state: the result of applying the log, the same on every node.
//!
//! [`State::apply`] is total and deterministic: it depends only on the state and the entry.
//!
//! # Time
//!
//! The leader writes two clocks into its entries. `log_ms`, *the log's clock*, expires leases and
//! `once` ids. A new leader continues it from its last value, so it never runs faster than real
//! time, stands still while there is no leader, and never goes back. `unix_ms` is the leader's wall
//! clock, and may go back. It is used for lookups by time, and for the expiry of invitations.

mod agents;
mod authorize;
mod cost;
mod leases;
mod locks;
mod modes;
pub mod part;
mod queue;
mod range;
mod scan;
mod transaction;
mod trust;
mod txn;
mod write;

pub use cost::WRITE_COST;
pub use scan::CachedSortedScan;

use std::sync::Arc;

use distdb_protocol::access::{Actor, Rules, STRICT_VERSION};
use distdb_protocol::identity::NodeId;
use distdb_protocol::invitation::Invitations;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::keys::Compact;
use distdb_protocol::ops::locks::{NamedLease, Unlock};
use distdb_protocol::ops::request::{OnceId, Request};
use distdb_protocol::ops::served::RaftLoggedRequest;
use distdb_protocol::ops::version::{BRIEF_CLIENTS, FENCES};
use distdb_protocol::term::Stamp;
use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::accounts::Accounts;
use crate::kv::agents::Agents;
use crate::kv::command::{Command, Proposal, Tag};
use crate::kv::history::{Author, History};
use crate::kv::lease::Leases;
use crate::kv::lock::{GrantEvent, Locks};
use crate::kv::once::{self, Once};
use crate::kv::outcome::{Distrust, OUTCOME_BYTES_MAX, Outcome, Refused};
use crate::kv::session::{Known, Sessions};
use crate::kv::store::{ITEM_BYTES, Store};

/// Limits the cleanup that one log entry does, so that applying it stays fast. One entry removes at
/// most this many expired client sessions, or strips the values from at most this many results that
/// are cached for retries.
const FORGOTTEN_AT_ONCE: usize = 4_096;

/// The most brief clients that an entry other than a tick shrinks.
const SHRUNK_AT_ONCE: usize = 512;

/// The approximate size of a key in a snapshot, beyond its name and value, in bytes.
const SAVED_ITEM_BYTES: u64 = 64;

/// The state of the keys in raft mode, and everything else that all nodes must agree on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    pub store: Store,
    pub history: History,
    pub leases: Leases,
    pub locks: Locks,
    pub once: Once,
    pub sessions: Sessions,
    pub modes: ModeTable,
    pub rules: Arc<Rules>,
    pub accounts: Accounts,
    pub invitations: Invitations,
    /// The enrolled agents. A backup keeps only their names and roles.
    pub agents: Arc<Agents>,
    /// The latest revision. A new cluster begins at 1, so that 0 always means none.
    pub revision: u64,
    /// The time in milliseconds on the clock that leaders write into log entries. Leases expire by
    /// this clock. It never goes back, and stops while there is no leader.
    pub log_ms: u64,
    /// What is added to a log index to get the id of a new lease; see [`Self::begin_lease_ids`].
    /// It is not in backups, because a restored cluster's indexes follow the clock.
    pub lease_id_base: u64,
    /// When a backup was last reported as stored, in milliseconds since 1970.
    pub backup_ms: Option<u64>,
    /// The client URLs of the members' etcd gateways. Like the membership, they are not in backups.
    pub client_urls: OrdMap<NodeId, Vec<String>>,
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub outcome: Outcome,
    /// Whether the command was a retry, so that `outcome` is the remembered one of its first
    /// execution.
    pub duplicate: bool,
    /// The lock claims that this entry granted or ended.
    pub turns: Vec<GrantEvent>,
}

/// The context in which the command of one log entry is executed.
struct EntryApplyContext<'a> {
    index: u64,
    author: Author,
    /// The Unix user who sent the request. That user or its role owns any lease that it creates.
    owner: Option<&'a Actor>,
    turns: &'a mut Vec<GrantEvent>,
    /// The size limit for the entry's outcome, in bytes.
    outcome_max: u64,
}

impl State {
    /// Creates the state before the first log entry, with `mode` as the default mode of keys.
    pub fn new(mode: Mode) -> Self {
        Self {
            store: Store::default(),
            history: History::default(),
            leases: Leases::default(),
            locks: Locks::default(),
            once: Once::default(),
            sessions: Sessions::default(),
            modes: ModeTable::new(mode),
            agents: Arc::default(),
            accounts: Accounts::default(),
            invitations: Invitations::default(),
            rules: Arc::default(),
            revision: 1,
            log_ms: 0,
            lease_id_base: 0,
            backup_ms: None,
            client_urls: OrdMap::new(),
        }
    }

    /// Tells the state which cluster version is in force. From version 5 on, some log entries are
    /// applied differently.
    ///
    /// The version is part of the Raft configuration, and is not saved with the state. So call this
    /// for each newly created or loaded state, and after each configuration change.
    pub fn set_cluster_version(&mut self, version: u32) {
        self.history.set_cluster_version(version);
        if self.agents.cluster_version() != version {
            Arc::make_mut(&mut self.agents).set_cluster_version(version);
        }
        if self.rules.is_strict != (version >= STRICT_VERSION) {
            Arc::make_mut(&mut self.rules).is_strict = version >= STRICT_VERSION;
        }
    }

    /// Applies the Raft log entry at `index`. First, leases and idempotency keys expire according
    /// to the entry's timestamp, `stamp`. Then the [`Proposal`] in `payload` is executed, unless it
    /// is a retry of one that already was.
    pub fn apply(&mut self, index: u64, stamp: Stamp, payload: &[u8]) -> Applied {
        self.apply_read(index, stamp, Proposal::read(payload))
    }

    /// Applies the Raft log entry at `index`, whose payload is already decoded (see
    /// [`Self::apply`]). `proposal` is `None` if the payload was unreadable.
    pub fn apply_read(
        &mut self,
        index: u64,
        stamp: Stamp,
        proposal: Option<Proposal<'_>>,
    ) -> Applied {
        self.log_ms = self.log_ms.max(stamp.log_ms);
        self.leases.forget_changes();
        let author = Author { actor: None, unix_ms: stamp.unix_ms };
        let mut turns = Vec::new();
        self.expire(&author, &mut turns);
        self.once.forget(self.log_ms);
        self.sessions.tell(self.log_ms);
        self.shrink_clients(SHRUNK_AT_ONCE);
        self.apply_proposal(index, author, proposal, turns)
    }

    /// Applies a proposal of the batch at `index` other than its first, with which the leases and
    /// the clients' sessions have already expired.
    pub fn apply_more(&mut self, index: u64, stamp: Stamp, proposal: &[u8]) -> Applied {
        let author = Author { actor: None, unix_ms: stamp.unix_ms };
        self.apply_proposal(index, author, Proposal::read(proposal), Vec::new())
    }

    fn apply_proposal(
        &mut self,
        index: u64,
        author: Author,
        proposal: Option<Proposal<'_>>,
        mut turns: Vec<GrantEvent>,
    ) -> Applied {
        let (outcome, duplicate) = match proposal {
            None => (Outcome::Refused(Refused::Unreadable), false),
            Some(proposal) => self.execute_once(index, author, &proposal, &mut turns),
        };
        Applied { outcome, duplicate, turns }
    }

    /// Returns the remembered outcome if the proposal in `payload` was already executed, as found
    /// by its request id or its `once` id. If that is no longer known, the outcome says so.
    pub fn recall(&self, payload: &[u8]) -> Option<Outcome> {
        let proposal = Proposal::read(payload)?;
        match self.known(&proposal, tagged(&proposal)) {
            Known::Done(outcome) => Some(self.with_item_value(&proposal.command, outcome)),
            Known::Forgotten => Some(Outcome::Refused(Refused::Forgotten)),
            Known::New | Known::Other => None,
        }
    }

    /// Checks whether `proposal` is a retry of a command that was already executed. It first looks
    /// for the request id in the client's session. It then looks for the idempotency key, which is
    /// kept for a day and so outlives the session.
    fn known(&self, proposal: &Proposal<'_>, tagged: Option<(Tag, u64)>) -> Known {
        let by_tag = tagged.map_or(Known::New, |(tag, hash)| self.sessions.look_up(tag, hash));
        match (by_tag, &proposal.origin.once) {
            (Known::Done(outcome), _) if !outcome.is_untold() => Known::Done(outcome),
            (Known::Other, _) => Known::Other,
            (by_tag, None) => by_tag,
            (by_tag, Some(id)) => match self.look_up_once(id, proposal).0 {
                by_once @ Known::Done(_) => by_once,
                Known::New | Known::Other | Known::Forgotten => by_tag,
            },
        }
    }

    /// Looks up the idempotency key `id`. Also returns the hash under which to remember `proposal`.
    ///
    /// From cluster version 7, that hash omits the request's own fencing token, as it omits
    /// `fences`, so that the lock's next holder can repeat the write. A key that was used before
    /// the upgrade still has the hash with the token.
    fn look_up_once(&self, id: &OnceId, proposal: &Proposal<'_>) -> (Known, u64) {
        let whole = xxh3_64(proposal.bytes);
        let omits_token = FENCES.is_in(self.agents.cluster_version());
        let without_token = omits_token.then(|| proposal.command.encode_without_token()).flatten();
        let hash = without_token.map_or(whole, |bytes| xxh3_64(&bytes));
        match self.once.look_up(id, hash) {
            Known::Other => (self.once.look_up(id, whole), hash),
            known @ (Known::New | Known::Done(_) | Known::Forgotten) => (known, hash),
        }
    }

    /// Executes a proposal unless it was executed before. Returns its outcome, and whether it was a
    /// duplicate.
    fn execute_once(
        &mut self,
        index: u64,
        author: Author,
        proposal: &Proposal<'_>,
        turns: &mut Vec<GrantEvent>,
    ) -> (Outcome, bool) {
        let tagged = tagged(proposal);
        match self.known(proposal, tagged) {
            Known::Done(outcome) => {
                // This is a retry. It may have been recognised by its idempotency key alone, under
                // a new request id. In that case, record the outcome under that request id too.
                if let Some((tag, hash)) = tagged
                    && self.sessions.admits(tag.client)
                    && self.sessions.look_up(tag, hash) == Known::New
                {
                    self.sessions.remember(index, tag, hash, outcome.clone());
                }
                (self.with_item_value(&proposal.command, outcome), true)
            }
            Known::Other => (Outcome::Refused(Refused::OtherCommand), false),
            Known::Forgotten => (Outcome::Refused(Refused::Forgotten), false),
            Known::New if tagged.is_some_and(|(tag, _)| !self.sessions.admits(tag.client)) => {
                (Outcome::Refused(Refused::TooManyClients), false)
            }
            Known::New => {
                let (outcome, duplicate) = self.execute(index, author, proposal, turns);
                if let Some((tag, hash)) = tagged {
                    self.sessions.remember(index, tag, hash, outcome.clone());
                }
                (outcome, duplicate)
            }
        }
    }

    fn execute(
        &mut self,
        index: u64,
        author: Author,
        proposal: &Proposal<'_>,
        turns: &mut Vec<GrantEvent>,
    ) -> (Outcome, bool) {
        let Proposal { origin, fences, command, .. } = proposal;
        let owner = origin.actor.as_ref();
        let etcd_user = command.etcd_user();
        if let Some(Err(why)) = command.request().map(|request| self.authorize(etcd_user, request))
        {
            return (Outcome::Refused(Refused::Auth(why)), false);
        }
        if let Some(request) = command.request()
            && origin.is_limited
            && !self.owns_leases(origin.actor.as_ref(), request)
        {
            return (Outcome::Refused(Refused::Trust(Distrust::NotOwner)), false);
        }
        if let Err(why) = self.check_fences(*fences) {
            return (Outcome::Refused(why), false);
        }
        let author = Author { actor: self.author_of(owner, etcd_user), ..author };
        let mut step =
            EntryApplyContext { index, author, owner, turns, outcome_max: OUTCOME_BYTES_MAX };
        match &origin.once {
            None => (self.run(command, &mut step), false),
            Some(id) => self.run_once(id, proposal, &mut step),
        }
    }

    /// Executes a command unless its idempotency key, `id`, is already used. Returns the outcome,
    /// and whether the command was a duplicate.
    ///
    /// A refused command leaves the key unused, so the client can try again. So does a transaction
    /// whose condition fails, unless its else-branch writes something (property X1).
    fn run_once(
        &mut self,
        id: &OnceId,
        proposal: &Proposal<'_>,
        step: &mut EntryApplyContext<'_>,
    ) -> (Outcome, bool) {
        let (known, hash) = self.look_up_once(id, proposal);
        match known {
            Known::Done(outcome) => return (outcome, true),
            Known::Other => return (Outcome::Refused(Refused::OtherOnce), false),
            Known::New | Known::Forgotten => {}
        }
        if self.once.is_full() {
            return (Outcome::Refused(Refused::TooManyOnce), false);
        }
        step.outcome_max = once::OUTCOME_BYTES_MAX;
        let before = self.revision;
        let outcome = self.run(&proposal.command, step);
        let is_void = matches!(
            outcome,
            Outcome::Refused(_)
                | Outcome::Taken(None)
                | Outcome::Txn { succeeded: false, .. }
                | Outcome::Transacted { succeeded: false, .. }
        );
        if !is_void || self.revision > before {
            self.once.remember(id.clone(), hash, outcome.clone(), self.log_ms);
        }
        (outcome, false)
    }

    fn run(&mut self, command: &Command, step: &mut EntryApplyContext<'_>) -> Outcome {
        let outcome = match command {
            Command::Asked(request) | Command::AskedBy(_, request) => {
                self.execute_request(request, step)
            }
            Command::Tick => {
                self.modes.tick();
                self.sessions.forget_clients(FORGOTTEN_AT_ONCE);
                self.shrink_clients(FORGOTTEN_AT_ONCE);
                Ok(Outcome::Ticked)
            }
            Command::ForgetValues(bytes) => {
                self.sessions.forget_values(*bytes, FORGOTTEN_AT_ONCE);
                Ok(Outcome::Ticked)
            }
            Command::Batch | Command::Fenced(_) => Err(Refused::Unreadable),
            Command::LogLeases => Ok(self.log_leases()),
            Command::Expire(leases) => Ok(self.expire_unlogged(leases, step)),
            Command::Withdraw { name, token } => Ok(self.withdraw(name, *token, step)),
            Command::Holds { change, node, has_keys } => {
                self.modes.hear(*change, *node, *has_keys);
                Ok(Outcome::Ticked)
            }
            Command::Redeem { invitation, node, key } => {
                self.invitations.redeem(*invitation, (*node, *key));
                Ok(Outcome::Ticked)
            }
            Command::AdoptSecret(secret) => self.adopt_secret(*secret, step),
            Command::Enrol(request) => Ok(self.enrol_agent(request, None, step)),
            Command::ReplaceAgent(request, replaced) => {
                Ok(self.enrol_agent(request, Some(*replaced), step))
            }
            Command::Agreed { change } => {
                self.revision += u64::from(self.modes.finish(*change));
                Ok(Outcome::Ticked)
            }
        };
        outcome.unwrap_or_else(Outcome::Refused)
    }

    fn execute_request(
        &mut self,
        request: &Request,
        step: &mut EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        match RaftLoggedRequest::of(request).ok_or(Refused::Unreadable)? {
            RaftLoggedRequest::Put(put) => self.put(put, step),
            RaftLoggedRequest::PutMany(many) => self.put_many(many, step),
            RaftLoggedRequest::Delete(delete) => self.delete(delete, step),
            RaftLoggedRequest::Incr(incr) => self.incr(&incr.key, incr.delta, step),
            RaftLoggedRequest::Txn(txn) => self.txn(txn, step),
            RaftLoggedRequest::Transact(transaction) => self.transact(transaction, step),
            RaftLoggedRequest::TransactFenced(fenced) => self.transact_fenced(fenced, step),
            RaftLoggedRequest::DeleteRange(delete) => self.delete_range(delete, step),
            RaftLoggedRequest::QueuePush(push) => self.queue_push(push, step),
            RaftLoggedRequest::QueueTake(take) => self.queue_take(take, step),
            RaftLoggedRequest::QueueFinish(finish) => self.queue_finish(finish, step),
            RaftLoggedRequest::EtcdAuthChange(change) => {
                self.accounts.change(change).map(Outcome::AuthChanged).map_err(Refused::Auth)
            }
            RaftLoggedRequest::MemberUrls(urls) => self.set_urls(urls),
            RaftLoggedRequest::Compact(Compact::To(floor)) => self.compact(*floor),
            RaftLoggedRequest::Compact(Compact::Older(ms)) => {
                self.compact(self.first_within(self.log_ms, *ms))
            }
            RaftLoggedRequest::LeaseGrant(grant) => self.grant(grant, false, step),
            RaftLoggedRequest::LeaseGrantUnlogged(grant) => self.grant(grant, true, step),
            RaftLoggedRequest::LeaseRevoke(NamedLease { lease }) => self.revoke(*lease, step),
            RaftLoggedRequest::LeaseKeepAlive(renewal) => {
                self.keep_alive(renewal.lease, false, step)
            }
            RaftLoggedRequest::LeaseKeepAliveUnlogged(renewal) => {
                self.keep_alive(renewal.lease, true, step)
            }
            RaftLoggedRequest::Lock(lock) | RaftLoggedRequest::Elect(lock) => self.lock(lock, step),
            RaftLoggedRequest::Unlock(Unlock { name, by })
            | RaftLoggedRequest::Resign(Unlock { name, by }) => Ok(self.unlock(name, *by, step)),
            RaftLoggedRequest::ModeSet(ModeSet { prefix, rule, .. }) => {
                self.set_mode(prefix, *rule, step)
            }
            RaftLoggedRequest::AgentInvite(invite) => self.invite_agents(invite, step),
            RaftLoggedRequest::AgentRevoke(revoke) => Ok(self.revoke_agent(&revoke.name, step)),
            RaftLoggedRequest::MemberInvite(invite) => self.invite(invite, step),
            RaftLoggedRequest::Secrets(secrets) => self.change_secrets(secrets, step),
            RaftLoggedRequest::MemberWithdraw(withdraw) => {
                self.close_invitation(withdraw.invitation)
            }
            RaftLoggedRequest::AccessAllow(allow) => self.allow(allow),
            RaftLoggedRequest::AccessRemove(removal) => self.disallow(removal),
            RaftLoggedRequest::BackupDone => {
                Ok(Outcome::BackedUp(*self.backup_ms.insert(step.author.unix_ms)))
            }
        }
    }

    /// Returns the revision to compact to, so that history keeps only the changes of the last
    /// `age_ms`. `log_ms` is the current time on the clock in Raft's log entries.
    pub(crate) fn first_within(&self, log_ms: u64, age_ms: u64) -> u64 {
        self.history.first_since(log_ms.saturating_sub(age_ms)).min(self.revision)
    }

    fn compact(&mut self, floor: u64) -> Result<Outcome, Refused> {
        if floor > self.revision {
            return Err(Refused::Future);
        }
        self.history.compact(floor);
        Ok(Outcome::Compacted { floor: self.history.floor() })
    }

    /// The approximate size of the state, in bytes.
    pub fn bytes(&self) -> u64 {
        let bookkeeping = self.sessions.bytes() + self.once.bytes() + self.locks.idle_bytes();
        self.data_bytes() + self.history.bytes() + bookkeeping
    }

    /// The approximate size in bytes of all that users have stored and can delete: keys, leases,
    /// locks, rules and accounts.
    pub fn data_bytes(&self) -> u64 {
        let keys = self.store.bytes() + self.store.keys() * ITEM_BYTES;
        keys + self.leases.bytes() + self.locks.bytes() + self.trust_bytes() + self.accounts.bytes()
    }

    /// The approximate size of a snapshot, in bytes.
    pub fn saved_bytes(&self) -> u64 {
        let rows = self.store.keys() + self.history.len() as u64;
        let unsaved = self.history.bytes() - self.history.saved_bytes() + self.sessions.bytes()
            - self.sessions.saved_bytes();
        self.bytes() - rows * (ITEM_BYTES - SAVED_ITEM_BYTES) - unsaved
    }

    /// Returns when the next client session or `once` id expires, by the log's clock.
    pub fn forgets_at(&self) -> Option<u64> {
        [self.sessions.forgets_at(), self.once.forgets_at()].into_iter().flatten().min()
    }

    /// Returns when the next brief client shrinks, by the log's clock.
    pub fn shrinks_at(&self) -> Option<u64> {
        self.sessions.shrinks_at().filter(|_| BRIEF_CLIENTS.is_in(self.agents.cluster_version()))
    }

    fn shrink_clients(&mut self, count: usize) {
        if BRIEF_CLIENTS.is_in(self.agents.cluster_version()) {
            self.sessions.shrink_clients(count);
        }
    }

    /// Returns a hash that is equal for equal states, for comparing replicas.
    pub fn hash(&self) -> u64 {
        let parts = [
            self.store.hash(),
            self.history.digest(),
            self.sessions.digest(),
            self.modes.digest() ^ self.accounts.digest(),
            self.revision,
            self.leases.len() as u64,
            self.locks.claims(),
            self.once.len() as u64,
            (self.invitations.iter().len() + self.agents.bytes()) as u64,
            self.rules.len() as u64,
            self.log_ms,
        ];
        xxh3_64(parts.map(u64::to_le_bytes).as_flattened())
    }

    /// Panics if an invariant of one of the tables is broken. This reads the whole state, so it is
    /// meant for the simulator and for tests.
    pub fn check_invariants(&self) {
        self.store.check_invariants();
        self.history.check_invariants();
        self.leases.check_invariants();
        self.locks.check_invariants();
        self.once.check_invariants();
        self.sessions.check_invariants();
        self.accounts.check_invariants();
        self.agents.check_invariants();
    }

    /// Checks the state's invariants that take constant time. Debug builds call this after each
    /// batch of inputs.
    pub fn check_cheap_invariants(&self) {
        self.store.check_cheap_invariants();
        self.history.check_cheap_invariants();
        self.leases.check_cheap_invariants();
        self.locks.check_cheap_invariants();
        self.once.check_cheap_invariants();
        self.sessions.check_cheap_invariants();
        self.accounts.check_cheap_invariants();
        self.agents.check_cheap_invariants();
    }
}

/// Returns the request id of a proposal together with its hash; `None` if it has no request id.
fn tagged(proposal: &Proposal<'_>) -> Option<(Tag, u64)> {
    proposal.origin.tag.map(|tag| (tag, proposal.hash()))
}

#[cfg(test)]
mod tests;
