//! This node's copy of the replicated state, and the Raft instance whose entries it applies.

mod versions;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::access::Rules;
use distdb_protocol::identity::{LeaseId, NodeId, NodeName};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Served};
use distdb_protocol::ops::request::Request;
use distdb_protocol::sizes::{RAFT_VALUE_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use distdb_protocol::term::{EntryId, Index, Stamp};
use distdb_protocol::time::Time;
use distdb_store::kv::batch;
use distdb_store::kv::command::Proposal;
use distdb_store::kv::journal::Journal;
use distdb_store::kv::outcome::Outcome;
use distdb_store::kv::state::{Applied, State, WRITE_COST};

use crate::cluster::budgets::{RaftBytes, Space};
use crate::cluster::hello::{Hello, PROTOCOL};
use crate::cluster::limits::{Limits, QuotaSource};
use crate::config::{Config, StorageLimits};
use crate::consensus::log::Payload;
use crate::consensus::{Machine, Raft, Standing};
use crate::modes::raft::Effects;
use crate::modes::raft::agent_presence::{AgentPresence, AgentPresenceView};
use crate::modes::raft::background_jobs::{BackgroundJobQueue, BackgroundJobResultSlot};
use crate::modes::raft::clock::LogClock;
use crate::modes::raft::compacted_history::HistoryRetention;
use crate::modes::raft::lease_renewals::LeaseRenewalTimes;
use crate::modes::raft::message::{LeasePoll, Message};
use crate::modes::raft::snapshot::Snapshot;
use crate::observe::Event;
use crate::step::{self, Task};

/// The result of applying a proposal, and the store's revision right after it.
pub(super) type AppliedAt = (Applied, u64);

/// The state and the journal after an entry, its results, and the bytes of history that were freed.
type AppliedInBackground = (State, Journal, Vec<AppliedAt>, u64);

/// The Raft instance, and the state that results from applying its committed entries.
///
/// Invariant: `state` and `journal` reflect exactly the entries that `raft` counts as applied.
/// Other modules can only read the state.
#[derive(Debug)]
pub(super) struct Replica {
    config: Config,
    raft: Raft,
    state: State,
    journal: Journal,
    clock: LogClock,
    renewals: LeaseRenewalTimes,
    presence: AgentPresence,
    /// The newest cluster version that each connected peer supports.
    versions: BTreeMap<NodeId, u32>,
    /// See [`super::RaftMode::set_raise_verdict`].
    pub(super) raise_verdict: Option<Result<Vec<String>, Failure>>,
    /// The node's space at its last flush. [`Self::space`] has the current sizes of raft mode.
    pub(super) node_space: Space,
    pub(super) quota_source: QuotaSource,
    /// The access rules of `state` and their digest, cached until the rules change.
    rules: (Arc<Rules>, u64),
    jobs: BackgroundJobQueue,
    /// The background job that is applying an expensive log entry to a clone of the state, if any.
    /// Meanwhile `state` keeps serving reads. The job returns the new state and journal, the
    /// entry's result, and the bytes of history that it freed.
    applying: Option<BackgroundJobResultSlot<AppliedInBackground>>,
    retention: HistoryRetention,
    /// How many changes the event loop has added to the history since compacted history was last
    /// freed (`sweep`). The next `sweep` frees more in proportion, to keep up with the writes.
    changes: usize,
    /// How much copying the leader's unapplied `keep_value` writes will cause, as
    /// `(log index of the last such write, estimated bytes)`. Each write copies a key's value.
    copying: (Index, u64),
    /// The revisions of recent `mode_set` requests that changed nothing, so their replies can say
    /// so. They are kept here because adding a flag to `Outcome` would need a new cluster version.
    repeated_modes: VecDeque<u64>,
}

/// How many no-op `mode_set` requests are remembered. A reply is built later, and must then say
/// that nothing changed. This equals the most requests that one connection can have in flight.
const REPEATED_MODES_MAX: usize = 1_024;

/// Compacted history is freed gradually. Each `sweep` frees this many old changes, plus two for
/// each change that was added since the previous one.
const SWEEP_MIN: usize = 2_000;

/// A `keep_value` write is small, but copies a key's whole value into the history. The leader
/// delays further ones while this many bytes are waiting to be copied. Otherwise the history could
/// grow faster than it is compacted.
const COPYING_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Expensive log entries are normally applied in the background. Above this backlog of unapplied
/// bytes, they are applied on the event loop instead. This is backpressure: a blocked follower
/// accepts no more entries, so the leader has to wait for it.
const UNAPPLIED_BYTES_MAX: u64 = 4 * UNCOMMITTED_BYTES_MAX as u64;

impl Replica {
    /// `state` must be the result of exactly the entries that `raft` has applied.
    pub(super) fn new(config: Config, raft: Raft, mut state: State) -> Self {
        state.set_cluster_version(raft.applied_version());
        let journal = Journal::new(raft.applied_index(), &state);
        let rules = (Arc::clone(&state.rules), state.rules.digest());
        Self {
            node_space: Space::empty(Limits::of_leader(StorageLimits::from(&config))),
            quota_source: QuotaSource::of_setting(config.name.clone()),
            config,
            raft,
            state,
            journal,
            clock: LogClock::default(),
            renewals: LeaseRenewalTimes::default(),
            presence: AgentPresence::default(),
            versions: BTreeMap::new(),
            raise_verdict: None,
            rules,
            jobs: BackgroundJobQueue::default(),
            applying: None,
            retention: HistoryRetention::default(),
            changes: 0,
            copying: Default::default(),
            repeated_modes: VecDeque::new(),
        }
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(super) fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the state from which a running watch or list should read `revision`. That is the
    /// copy saved when `revision` was compacted, if there is one, or else the current state.
    pub(super) fn state_with(&self, revision: u64) -> &State {
        self.retention.with(revision).unwrap_or(&self.state)
    }

    pub(super) fn release_history(&mut self, now: Time, is_needed: impl Fn(&Range<u64>) -> bool) {
        let bytes = self.limits().history_bytes.min(self.limits().shared_bytes.unwrap_or(u64::MAX));
        self.retention.release(now, bytes / 2, is_needed, &mut self.jobs);
    }

    pub(super) fn retention(&mut self) -> &mut HistoryRetention {
        &mut self.retention
    }

    pub(super) fn jobs(&mut self) -> &mut BackgroundJobQueue {
        &mut self.jobs
    }

    /// The most work, in keys visited, that one event loop iteration should do itself.
    pub(super) fn cost_max(&self) -> u64 {
        self.jobs.cost_max()
    }

    /// Called when the leader proposes `request`. Adds up the bytes that its `keep_value` writes
    /// will copy, so that the leader can delay such writes when too much copying is pending.
    pub(super) fn on_proposed(&mut self, index: Index, request: &Request) {
        // An earlier entry that is still unapplied may enlarge a value before this request copies
        // it. `coming` is the largest value that those entries could store.
        let coming = self.raft.unapplied_bytes().min(RAFT_VALUE_BYTES_MAX as u64);
        request.view().each(|access| {
            if let Some(key) = access.keys.key().filter(|_| access.copies()) {
                let bytes = self.state.store.get(key).map_or(0, |item| item.bytes().len() as u64);
                self.copying = (index, self.copying_bytes() + bytes.max(coming));
            }
        });
    }

    pub(super) fn has_copy_backlog(&self) -> bool {
        self.copying_bytes() >= COPYING_BYTES_MAX
    }

    fn copying_bytes(&self) -> u64 {
        let (last, bytes) = self.copying;
        if last.0 > self.raft.applied_index() { bytes } else { 0 }
    }

    /// A digest of the permissions. It changes when the access rules change, an agent is revoked,
    /// or etcd's authentication is switched on or off.
    pub(super) fn rules_digest(&self) -> u64 {
        let has_auth = u64::from(self.state.accounts.is_enabled()) << 63;
        self.rules.1 ^ self.state.agents.revocations() ^ has_auth
    }

    /// Lets a test corrupt the state, to make it diverge from the other members.
    #[cfg(test)]
    pub(super) fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    pub(super) fn journal(&mut self) -> &mut Journal {
        &mut self.journal
    }

    /// The monotonic time of the event that the node is handling.
    pub(super) fn now(&self) -> Time {
        self.clock.now
    }

    /// The current monotonic time, minus the periods in which this node was stalled. Leases that
    /// are renewed in memory age by this time.
    pub(super) fn running_time(&self) -> Time {
        self.clock.running_time()
    }

    /// The timestamp for a new log entry.
    pub(super) fn stamp(&self) -> Stamp {
        self.clock.stamp()
    }

    pub(super) fn begin_step(&mut self, now: Time) {
        self.clock.begin_step(now, self.config.heartbeat_interval);
        self.renewals.begin_step(self.running_time());
    }

    /// Called after each batch of events, to detect the periods in which leases must not age: those
    /// without a leader, and those in which this node is stalled.
    pub(super) fn note_contact(&mut self, now: Time) {
        self.clock.end_batch(now, self.raft.unapplied_bytes() > 0, self.raft.leads());
        let own = self.raft.leads().then_some(Duration::ZERO);
        if let Some(silence) = own.or_else(|| self.raft.leader_silence(now)) {
            let at = Time(now.0.saturating_sub(silence));
            // Leases must not age during a leaderless period, but this node may merely have been
            // cut off. Trust that the silence was an outage only if the node took part in this
            // term: it voted in the election, or had heard this leader before.
            let was_present =
                self.clock.had_contact_in(self.raft.term()) || self.raft.voted_for().is_some();
            let outage = self.clock.on_contact(at, self.raft.term(), &self.config);
            if let Some(outage) = outage.filter(|_| was_present) {
                self.renewals.on_outage(self.running_time(), outage);
            }
        }
    }

    /// The history size in bytes above which this node, as the leader, compacts the history.
    pub(super) fn history_bytes_max(&self) -> u64 {
        self.limits().history_bytes_max(self.space().used())
    }

    /// Estimates the current time on the clock by which leases expire, so that a read can tell what
    /// has expired: the last applied entry's timestamp, plus the estimated time since.
    pub(super) fn read_stamp(&self) -> Stamp {
        Stamp { log_ms: self.state.log_ms.saturating_add(self.clock.led_ms()), ..self.stamp() }
    }

    pub(super) fn remember_renewal(&mut self, lease: LeaseId) {
        self.renewals.renew(self.running_time(), lease);
    }

    /// The time since `lease` was last renewed, according to this node's in-memory record.
    pub(super) fn age_of(&self, lease: LeaseId) -> Duration {
        self.renewals.age(self.running_time(), lease)
    }

    pub(super) fn on_lease_poll(&mut self, poll: &LeasePoll) -> Option<Vec<u64>> {
        self.renewals.on_poll(self.running_time(), poll, &self.raft, &self.state.leases)
    }

    /// Updates the clock and the leases' renewal times after an entry was applied. Not called for
    /// the entries that are replayed at startup.
    fn note_applied(&mut self, index: Index, payload: &Payload) {
        self.clock.on_progress();
        if payload.command().is_some() {
            self.clock.on_stamped();
            self.renewals.on_applied(self.running_time(), &self.state.leases);
        } else if self.raft.changes_voters(index) {
            self.renewals.renew_all(self.running_time());
        }
    }

    pub(super) fn on_wall(&mut self, now: Time, unix_ms: u64) {
        self.clock.set_wall(now, unix_ms);
    }

    pub(super) fn on_elected(&mut self, now: Time) {
        self.copying = Default::default();
        self.clock.begin_leadership(now, self.last_log_ms());
    }

    pub(super) fn on_peer_up(&mut self, hello: &Hello) {
        self.versions.insert(hello.node, hello.newest());
        self.presence.on_peer_up(self.clock.now, hello.node);
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.versions.remove(&peer);
        self.presence.on_peer_down(self.clock.now, peer);
    }

    pub(super) fn presence(&self) -> AgentPresenceView<'_> {
        let presence = &self.presence;
        let agents = &*self.state.agents;
        let raft = &self.raft;
        let node = self.config.node;
        let now = self.clock.now;
        let stamp = self.read_stamp();
        AgentPresenceView { presence, agents, raft, node, now, stamp }
    }

    pub(super) fn presence_mut(&mut self) -> &mut AgentPresence {
        self.presence.forget_former(&self.state.agents);
        &mut self.presence
    }

    pub(super) fn with_raft<T>(
        &mut self,
        effects: &mut Effects,
        act: impl FnOnce(&mut Raft, &mut step::Effects<Raft>) -> T,
    ) -> T {
        let act = |inner: &mut _| act(&mut self.raft, inner);
        effects.nested(Message::Raft, |record| record, |none| match none {}, act).0
    }

    /// Applies the next committed log entry, and returns its id and the results of its proposals,
    /// if it has any. Adds the cost to `spent`, the work done in this event loop iteration.
    ///
    /// Returns `None` if no entry is waiting. Also returns `None` if the entry has to wait, for a
    /// background job or for the next iteration's work budget.
    pub(super) fn apply_next(&mut self, spent: &mut u64) -> Option<(EntryId, Vec<AppliedAt>)> {
        let (id, entry) = self.raft.next_committed()?;
        let floor = self.state.history.floor();
        let modes = self.state.modes.digest();
        let applied = match entry.payload.command() {
            Some((stamp, command)) => self.try_execute(id.index, stamp, command, spent)?,
            None => Vec::new(),
        };
        let first = applied.first().map(|(first, _)| first);
        self.retention.on_applied(self.clock.now, floor, &self.state);
        // If the entry changes replication modes or access rules, persist the commit index now, not
        // at the next heartbeat. After a restart, the node must apply this change again even if it
        // can't reach a leader to learn the commit index.
        if let Some(Outcome::ModeSet | Outcome::RulesSet | Outcome::ModeAwaited { .. }) =
            first.map(|applied| &applied.outcome)
        {
            self.raft.save_commit();
        }
        if let Some(Applied { outcome: Outcome::ModeSet, duplicate: false, .. }) = first
            && self.state.modes.digest() == modes
        {
            self.repeated_modes.push_front(self.state.revision);
            self.repeated_modes.truncate(REPEATED_MODES_MAX);
        }
        self.count_as_applied(id.index, &entry.payload);
        self.note_applied(id.index, &entry.payload);
        Some((id, applied))
    }

    /// Whether the `mode_set` request that was applied at `revision` is known to have changed
    /// nothing.
    pub(super) fn has_repeated_mode(&self, revision: u64) -> bool {
        self.repeated_modes.contains(&revision)
    }

    fn try_execute(
        &mut self,
        index: Index,
        stamp: Stamp,
        command: &Bytes,
        spent: &mut u64,
    ) -> Option<Vec<AppliedAt>> {
        if let Some(job) = &self.applying {
            let (state, journal, applied, swept) = job.take()?;
            self.retention.on_swept(swept);
            self.journal.replace(journal);
            self.replace_state(state);
            return Some(applied);
        }
        let entry = EntryProposals::read(command);
        let cost_max = self.cost_max();
        let first = entry.first.as_ref().map(|read| &read.command);
        let cost =
            self.state.cost_of_entry(stamp, first, cost_max) + WRITE_COST * entry.more.len() as u64;
        *spent += cost;
        if *spent <= cost_max || self.raft.unapplied_bytes() > UNAPPLIED_BYTES_MAX {
            let before = self.state.history.len();
            let applied = execute(&mut self.state, &mut self.journal, index, stamp, entry);
            self.changes += self.state.history.len() - before;
            return Some(applied);
        }
        if cost > cost_max {
            let mut state = self.state.clone();
            let mut journal = self.journal.clone();
            let command = command.clone();
            self.applying = Some(self.jobs.begin(move || {
                let swept = sweep(&mut state, usize::MAX);
                let applied =
                    execute(&mut state, &mut journal, index, stamp, EntryProposals::read(&command));
                (state, journal, applied, swept)
            }));
        }
        None
    }

    /// Tells Raft whether committed entries are still unapplied. Returns `true` if there are some,
    /// and they don't have to wait for a background job.
    pub(super) fn end_applying(&mut self) -> bool {
        let has_more = self.raft.next_committed().is_some();
        self.raft.note_applying(has_more);
        has_more && self.applying.is_none()
    }

    fn replace_state(&mut self, state: State) {
        self.jobs.discard((std::mem::replace(&mut self.state, state), self.applying.take()));
    }

    /// Applies all committed entries at once, on this thread, and sends no replies. Use it only
    /// while the node has no clients, such as at startup.
    pub(super) fn apply_silently(&mut self) {
        while let Some((id, entry)) = self.raft.next_committed() {
            if let Some((stamp, command)) = entry.payload.command() {
                execute(
                    &mut self.state,
                    &mut self.journal,
                    id.index,
                    stamp,
                    EntryProposals::read(command),
                );
            }
            self.count_as_applied(id.index, &entry.payload);
        }
        self.describe_state();
    }

    /// Applies the committed entries during log replay. Frees all compacted history in one go,
    /// rather than gradually as in normal operation.
    pub(super) fn apply_replayed(&mut self) {
        self.apply_silently();
        self.state.history.sweep(usize::MAX);
    }

    fn count_as_applied(&mut self, index: Index, payload: &Payload) {
        self.reserve_seat(index, payload);
        self.forget_urls(payload);
        if let Payload::Configuration(members) = payload {
            if let Some((founder, _)) = members.members().next() {
                self.state.begin_lease_ids(members.version(), founder);
            }
            self.state.enter_version(members.version(), members.admins());
            self.journal.adopt_rules(&self.state);
        }
        self.raft.on_applied(|| self.state.hash());
    }

    /// Removes the client URLs of the nodes that a new configuration no longer has.
    fn forget_urls(&mut self, payload: &Payload) {
        let Payload::Configuration(members) = payload else { return };
        let urls = std::mem::take(&mut self.state.client_urls).into_iter();
        self.state.client_urls = urls.filter(|(id, _)| members.get(*id).is_some()).collect();
    }

    /// If `payload` removes a voter that a new node is replacing under the same name, reserves the
    /// vacant voter position for the new node. The new node's id comes from the invitation or
    /// cluster secret that it joined with.
    fn reserve_seat(&mut self, index: Index, payload: &Payload) {
        let Payload::Configuration(_) = payload else { return };
        let joining_as = |name: &NodeName| {
            let named = self.state.invitations.iter().filter(|invitation| {
                invitation.is_secret() || invitation.name.as_ref() == Some(name)
            });
            let users = named
                .filter(|invitation| !invitation.is_observer)
                .flat_map(|invitation| &invitation.used_by);
            users.map(|(node, _)| *node).collect()
        };
        self.raft.reserve_seat(self.clock.now, index, joining_as);
        self.state.invitations.forget_users_of_secrets();
    }

    /// Tells Raft the current hash and size of the replicated state, and returns the hash. Also
    /// refreshes the cached hash of the access rules.
    pub(super) fn describe_state(&mut self) -> u64 {
        if !Arc::ptr_eq(&self.rules.0, &self.state.rules) {
            self.rules = (Arc::clone(&self.state.rules), self.state.rules.digest());
        }
        let hash = self.state.hash();
        let bytes = self.state.bytes();
        self.raft.describe(Machine { hash, bytes, saved_bytes: self.state.saved_bytes() });
        hash
    }

    /// Frees a part of the compacted history. Returns whether another call can free more.
    pub(super) fn sweep(&mut self) -> bool {
        let count = SWEEP_MIN + 2 * std::mem::take(&mut self.changes);
        // Free no history while a background job is applying an entry to a clone of the state. That
        // clone will replace `state`, and the job frees the compacted history in it.
        if !self.state.history.has_forgotten() || self.applying.is_some() {
            return false;
        }
        self.retention.on_swept(sweep(&mut self.state, count));
        self.describe_state();
        self.state.history.has_forgotten()
    }

    /// Starts a background task that writes a snapshot, if one is due. The task gets a cheap clone
    /// of the state, so the node keeps working meanwhile.
    pub(super) fn take_snapshot(&mut self, now: Time, effects: &mut Effects) {
        if let Some((last, configuration)) = self.raft.begin_snapshot(now) {
            effects.observe(Event::TakeSnapshot { index: last.index.0 });
            let snapshot = Snapshot { last, configuration, state: self.state.clone() };
            effects.task(Task::WriteSnapshot(Box::new(snapshot)));
        }
    }

    /// Applies the whole log, including uncommitted entries, and returns the resulting state.
    pub(super) fn into_last_state(mut self) -> State {
        self.raft.commit_all();
        self.apply_silently();
        self.state
    }

    /// Replaces the state by a snapshot that is already on disk. Returns false if Raft rejects it.
    pub(super) fn install(&mut self, now: Time, snapshot: Snapshot, effects: &mut Effects) -> bool {
        let Snapshot { last, configuration, mut state } = snapshot;
        state.set_cluster_version(configuration.version());
        if !self.with_raft(effects, |raft, inner| raft.install(now, last, configuration, inner)) {
            return false;
        }
        self.journal.skip_to(last.index.0, &state);
        self.replace_state(state);
        self.clock.on_stamped();
        self.clock.on_progress();
        self.renewals.renew_all(self.running_time());
        self.describe_state();
        true
    }

    /// Builds the header of a reply in raft mode, with this node's current term and revision.
    pub(super) fn header(&self, served: Option<Served>) -> Header {
        Header {
            node: self.config.name.clone(),
            mode: Some(Mode::Raft),
            term: Some(self.raft.term()),
            revision: Some(self.state.revision),
            modes_revision: None,
            served,
            omitted: None,
        }
    }

    /// Fails if this node must serve nothing: it is too old for the cluster, removed or diverged.
    pub(super) fn check_standing(&self) -> Result<(), Failure> {
        let name = &self.config.name;
        match self.raft.standing() {
            Standing::Good if self.raft.is_outdated() => {
                let version = self.raft.version();
                let message = format!(
                    "the cluster is at version {version}, and {name} supports only version \
                     {PROTOCOL}"
                );
                Err(Failure::new(ErrorCode::Version, message)
                    .with_hint("install the newer distdbd"))
            }
            Standing::Good => Ok(()),
            Standing::Removed => {
                Err(Failure::new(ErrorCode::Removed, format!("{name} is no longer a member")))
            }
            Standing::Diverged => {
                let message = format!("the state of {name} has diverged from the other members");
                let hint = "back up its data directory (if another member was restored, this may \
                            be the good copy), then wipe it and rejoin";
                Err(Failure::new(ErrorCode::Corrupt, message).with_hint(hint))
            }
        }
    }

    /// Whether this node reliably knows each key prefix's replication mode. Modes may have changed
    /// before it joined, so it must have applied the log up to the entry that made it a member.
    pub(super) fn knows_modes(&self) -> bool {
        self.raft.has_applied_as_member()
    }

    /// The failure for a read while this node has not received the cluster's state yet.
    pub(super) fn no_state(&self) -> Failure {
        let message = format!("{} has not received the cluster's state yet", self.config.name);
        Failure::new(ErrorCode::NotReady, message)
            .retry_after_ms(100)
            .with_hint("run distdbctl wait synced")
    }

    /// Builds the error for a node that can't apply committed entries, because it is stalled or its
    /// disk is full.
    pub(super) fn cannot_apply(&self) -> Failure {
        let name = &self.config.name;
        let lacking = self.raft.lacking();
        let message = if self.raft.free_space().is_full() {
            format!("the disk of {name} is full, so it is falling behind")
        } else {
            format!("{name} is stalled, and can't apply {lacking} committed entries")
        };
        Failure::new(ErrorCode::NotReady, message)
            .retry_after_ms(500)
            .with_hint("use another node; distdbctl explain shows why")
    }

    /// Whether this node has reached `revision`, and applied the log entry that made it a member.
    pub(super) fn has_reached(&self, revision: u64) -> bool {
        self.knows_modes() && self.state.revision >= revision
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.node_space.limits
    }

    pub(super) fn space(&self) -> Space {
        Space { raft: RaftBytes::of(&self.state), ..self.node_space }
    }

    /// The time in milliseconds on the clock that stamps log entries. A new leader counts on from
    /// it.
    fn last_log_ms(&self) -> u64 {
        let log = self.raft.log();
        let unapplied = self.raft.applied_index() + 1..=log.last().index.0;
        let stamps = unapplied.filter_map(|index| {
            let entry = log.get(Index(index))?;
            entry.payload.command().map(|(stamp, _)| stamp.log_ms)
        });
        // Use the newest unapplied entry's timestamp, or else the estimate from `read_stamp`.
        stamps.max().map_or(self.read_stamp().log_ms, |last| last.max(self.state.log_ms))
    }
}

/// The proposals of a log entry.
struct EntryProposals<'a> {
    /// `None` if it is unreadable.
    first: Option<Proposal<'a>>,
    /// The other puts of a batch, still encoded.
    more: Vec<&'a [u8]>,
}

impl<'a> EntryProposals<'a> {
    fn read(payload: &'a [u8]) -> Self {
        let mut more = batch::proposals(payload);
        Self { first: Proposal::read(more.remove(0)), more }
    }
}

fn execute(
    state: &mut State,
    journal: &mut Journal,
    index: Index,
    stamp: Stamp,
    EntryProposals { first, more }: EntryProposals<'_>,
) -> Vec<AppliedAt> {
    let mut applied = Vec::with_capacity(1 + more.len());
    applied.push((state.apply_read(index.0, stamp, first), state.revision));
    // The leases have expired before the first put, and a restore of any revision must show that.
    journal.record(index.0, stamp.unix_ms, state);
    if !more.is_empty() {
        let apply = |put| (state.apply_more(index.0, stamp, put), state.revision);
        applied.extend(more.into_iter().map(apply));
        journal.record_keys(state);
    }
    applied
}

/// Frees up to `count` compacted changes. Returns the bytes that were freed.
fn sweep(state: &mut State, count: usize) -> u64 {
    let before = state.history.bytes();
    state.history.sweep(count);
    before - state.history.bytes()
}
