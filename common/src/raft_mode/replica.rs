//! This node's copy of the replicated state, and the consensus that feeds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::access::Rules;
use crate::cluster::hello::PROTOCOL;
use crate::cluster::upgrade::Upgrade;
use crate::config::Config;
use crate::identity::{NodeId, NodeName};
use crate::kv::command::{Command, Proposal};
use crate::kv::journal::Journal;
use crate::kv::outcome::Outcome;
use crate::kv::state::{Applied, State};
use crate::modes::Mode;
use crate::observe::Event;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, Served};
use crate::ops::request::Request;
use crate::ops::version::Feature;
use crate::protocol::{self, Task};
use crate::raft::log::Payload;
use crate::raft::{Machine, Raft, Standing};
use crate::raft_mode::Effects;
use crate::raft_mode::clock::Clock;
use crate::raft_mode::message::Message;
use crate::raft_mode::snapshot::Snapshot;
use crate::term::{EntryId, Index, Stamp};
use crate::time::Time;

/// Consensus, and the result of what it has committed.
///
/// Invariant: `state` and `journal` have exactly the entries that `raft` counts as applied. Other
/// parts can only read the state.
#[derive(Debug)]
pub(super) struct Replica {
    config: Config,
    raft: Raft,
    state: State,
    journal: Journal,
    clock: Clock,
    /// The newest version that each connected peer knows.
    versions: BTreeMap<NodeId, u32>,
    /// The access rules of `state`, and their digest.
    rules: (Arc<Rules>, u64),
}

/// The most changes that are removed from memory in one commit: this takes as long as a few writes.
const SWEEP_MAX: usize = 2_000;

impl Replica {
    /// `state` is the result of the entries that `raft` has applied.
    pub(super) fn new(config: Config, raft: Raft, state: State) -> Self {
        let journal = Journal::new(raft.applied_index(), &state);
        let rules = (Arc::clone(&state.rules), state.rules.digest());
        let (clock, versions) = Default::default();
        Self { config, raft, state, journal, clock, versions, rules }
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

    pub(super) fn rules_digest(&self) -> u64 {
        self.rules.1
    }

    /// For tests that let a state diverge.
    #[cfg(test)]
    pub(super) fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    pub(super) fn journal(&mut self) -> &mut Journal {
        &mut self.journal
    }

    /// The time of the current step.
    pub(super) fn now(&self) -> Time {
        self.clock.now
    }

    /// The time to write into a new entry.
    pub(super) fn stamp(&self) -> Stamp {
        self.clock.stamp()
    }

    pub(super) fn begin_step(&mut self, now: Time) {
        self.clock.now = now;
    }

    pub(super) fn on_wall(&mut self, now: Time, unix_ms: u64) {
        self.clock.set_wall(now, unix_ms);
    }

    pub(super) fn on_elected(&mut self, now: Time) {
        self.clock.begin_office(now, self.last_log_ms());
    }

    pub(super) fn on_peer_up(&mut self, peer: NodeId, version: u32) {
        self.versions.insert(peer, version);
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.versions.remove(&peer);
    }

    pub(super) fn with_raft<T>(
        &mut self,
        effects: &mut Effects,
        act: impl FnOnce(&mut Raft, &mut protocol::Effects<Raft>) -> T,
    ) -> T {
        let act = |inner: &mut _| act(&mut self.raft, inner);
        effects.nested(Message::Raft, |record| record, |none| match none {}, act).0
    }

    /// Applies the next committed entry. Returns it, and its result if it has a command.
    pub(super) fn apply_next(&mut self) -> Option<(EntryId, Option<Applied>)> {
        let (id, entry) = self.raft.next_committed()?;
        let applied = self.execute(id.index, &entry.payload);
        // After a restart without the others, a node must know modes and rules. So the commit of
        // this entry is saved now, and not only with the next heartbeat.
        if let Some(Outcome::ModeSet | Outcome::RulesSet | Outcome::ModeAwaited { .. }) =
            applied.as_ref().map(|it| &it.outcome)
        {
            self.raft.save_commit();
        }
        self.count_as_applied(id.index, &entry.payload);
        Some((id, applied))
    }

    /// Applies the entries that the disk knows as committed, before there are any clients.
    pub(super) fn apply_silently(&mut self) {
        while let Some((id, entry)) = self.raft.next_committed() {
            self.execute(id.index, &entry.payload);
            self.count_as_applied(id.index, &entry.payload);
        }
        self.describe_state();
    }

    /// The same while the log is read. Old history is removed at once.
    pub(super) fn apply_replayed(&mut self) {
        self.apply_silently();
        self.state.history.sweep(usize::MAX);
    }

    fn execute(&mut self, index: Index, payload: &Payload) -> Option<Applied> {
        let (stamp, command) = payload.command()?;
        let applied = self.state.apply(index.0, stamp, command);
        self.journal.record(index.0, stamp.unix_ms, &self.state);
        Some(applied)
    }

    fn count_as_applied(&mut self, index: Index, payload: &Payload) {
        self.reserve_seat(index, payload);
        self.forget_urls(payload);
        self.raft.on_applied(|| self.state.hash());
    }

    /// Only members have client URLs.
    fn forget_urls(&mut self, payload: &Payload) {
        let Payload::Configuration(members) = payload else { return };
        let urls = std::mem::take(&mut self.state.client_urls).into_iter();
        self.state.client_urls = urls.filter(|(id, _)| members.get(*id).is_some()).collect();
    }

    /// An entry is being applied. If it removes a voter to free its name, the entry before it has
    /// counted the successor's use of an invitation for that name.
    fn reserve_seat(&mut self, index: Index, payload: &Payload) {
        let Payload::Configuration(_) = payload else { return };
        let joining_as = |name: &NodeName| {
            let named = self.state.invitations.iter().filter(|it| it.name.as_ref() == Some(name));
            let users = named.filter(|it| !it.is_observer).flat_map(|it| &it.used_by);
            users.map(|(node, _)| *node).collect()
        };
        self.raft.reserve_seat(self.clock.now, index, joining_as);
    }

    /// Tells consensus how the state is now. Returns its hash.
    pub(super) fn describe_state(&mut self) -> u64 {
        if !Arc::ptr_eq(&self.rules.0, &self.state.rules) {
            self.rules = (Arc::clone(&self.state.rules), self.state.rules.digest());
        }
        let (hash, bytes) = (self.state.hash(), self.state.bytes());
        self.raft.describe(Machine { hash, bytes, saved_bytes: self.state.saved_bytes() });
        hash
    }

    /// Removes a part of the compacted history from memory. Returns whether more is left.
    pub(super) fn sweep(&mut self) -> bool {
        if !self.state.history.has_forgotten() {
            return false;
        }
        let is_more_left = self.state.history.sweep(SWEEP_MAX);
        self.describe_state();
        is_more_left
    }

    /// Takes a snapshot if one is due. It is a clone that shares its data with the state, and is
    /// written while the node goes on.
    pub(super) fn take_snapshot(&mut self, effects: &mut Effects) {
        if let Some((last, configuration)) = self.raft.begin_snapshot() {
            effects.observe(Event::TakeSnapshot { index: last.index.0 });
            let snapshot = Snapshot { last, configuration, state: self.state.clone() };
            effects.task(Task::WriteSnapshot(Box::new(snapshot)));
        }
    }

    /// The state after the whole log, whether that is committed or not.
    pub(super) fn into_last_state(mut self) -> State {
        self.raft.commit_all();
        self.apply_silently();
        self.state
    }

    /// Replaces the state by a snapshot that is on the disk. Returns whether consensus accepted it.
    pub(super) fn install(&mut self, now: Time, snapshot: Snapshot, effects: &mut Effects) -> bool {
        let Snapshot { last, configuration, state } = snapshot;
        if !self.with_raft(effects, |raft, inner| raft.install(now, last, configuration, inner)) {
            return false;
        }
        self.journal.skip_to(last.index.0, &state);
        self.state = state;
        self.describe_state();
        true
    }

    /// The header of an answer in this mode.
    pub(super) fn header(&self, served: Option<Served>) -> Header {
        Header {
            node: self.config.name.clone(),
            mode: Some(Mode::Raft),
            term: Some(self.raft.term()),
            revision: Some(self.state.revision),
            modes_revision: None,
            served,
        }
    }

    /// Fails if this node is about to stop, has diverged or was removed: then it serves nothing.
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

    /// Whether this node knows the mode of each key. Modes may have changed before it joined, so it
    /// must have seen that it is a member.
    pub(super) fn knows_modes(&self) -> bool {
        self.raft.has_applied_as_member()
    }

    /// The failure if this node has no state to read yet.
    pub(super) fn no_state(&self) -> Failure {
        let message = format!("{} has not received the cluster's state yet", self.config.name);
        Failure::new(ErrorCode::NotReady, message)
            .retry_after_ms(100)
            .with_hint("run distdbctl wait synced")
    }

    /// The failure while this node does not apply the entries that it knows to be committed.
    pub(super) fn cannot_apply(&self) -> Failure {
        let (name, lacking) = (&self.config.name, self.raft.lacking());
        let message = if self.raft.free_space().is_full() {
            format!("the disk of {name} is full, so it is falling behind")
        } else {
            format!("{name} is stalled, and can't apply {lacking} committed entries")
        };
        Failure::new(ErrorCode::NotReady, message)
            .retry_after_ms(500)
            .with_hint("use another node; distdbctl explain shows why")
    }

    /// Whether this node's state has reached `revision`.
    pub(super) fn has_reached(&self, revision: u64) -> bool {
        self.knows_modes() && self.state.revision >= revision
    }

    /// What counts for the quota. History does not, because it is cut when space is needed.
    /// Remembered answers, which also expire on their own, count only above half of the quota.
    pub(super) fn stored_of(&self, quota: u64) -> u64 {
        let passing = self.state.passing_bytes();
        let counted = passing.saturating_sub(quota / 2).min(quota / 2);
        self.state.bytes() - self.state.history.bytes() - passing + counted
    }

    /// Checks that all members know a request. Writes are left to the leader: this node may not
    /// have heard yet that the version was raised.
    pub(super) fn check_version(&self, request: &Request) -> Result<(), Failure> {
        if request.is_write() { Ok(()) } else { request.check_version(self.raft.version().max(1)) }
    }

    /// Checks that the leader can read a request. It would take any bytes into its log.
    pub(super) fn check_leader(&self, leader: NodeId, feature: &Feature) -> Result<(), Failure> {
        self.version_of(leader).map_or(Ok(()), |version| feature.check(version))
    }

    /// At the leader: checks that all members know a write. The entry that raises the version need
    /// not be committed, since the write can only be committed after it.
    pub(super) fn check_command(&self, command: &Bytes) -> Result<(), Failure> {
        let version = self.raft.configuration().version();
        let proposal = (version < PROTOCOL).then(|| Proposal::read(command)).flatten();
        let Some(Command::Asked(request)) = proposal.map(|it| it.command) else { return Ok(()) };
        request.check_version(version)
    }

    pub(super) fn upgrade(&self) -> Upgrade {
        let members = self.raft.configuration().members();
        Upgrade::of(self.raft.version(), members.map(|(id, it)| (&it.name, self.version_of(id))))
    }

    /// The newest version that a member knows; `None` if it is not connected.
    fn version_of(&self, member: NodeId) -> Option<u32> {
        let theirs = self.versions.get(&member).copied();
        if member == self.config.node { Some(PROTOCOL) } else { theirs }
    }

    /// The log's clock after all entries, applied or not.
    fn last_log_ms(&self) -> u64 {
        let log = self.raft.log();
        let unapplied = self.raft.applied_index() + 1..=log.last().index.0;
        let stamps = unapplied.filter_map(|index| {
            let entry = log.get(Index(index))?;
            entry.payload.command().map(|(stamp, _)| stamp.log_ms)
        });
        stamps.fold(self.state.log_ms, u64::max)
    }
}
