//! Read-only status of raft mode, for the node and its operators.

use std::sync::Arc;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::modes::{Mode, ModeRow};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Header, Served};
use distdb_protocol::ops::status::{HistoryLimits, RaftStatus, Status};
use distdb_protocol::term::Stamp;
use distdb_protocol::time::{Time, millis};

use crate::cluster::budgets::Space;
use crate::cluster::hello::PROTOCOL;
use crate::cluster::limits::QuotaSource;
use crate::consensus::message::WriteStallCause;
use crate::consensus::{ApplyStatus, Standing};
use crate::modes::raft::RaftMode;
use crate::storage::FreeSpace;

impl RaftMode {
    /// Checks that this node may serve requests.
    ///
    /// # Errors
    ///
    /// The node is too old for the cluster's version, was removed, or has diverged from the others.
    pub(crate) fn check_standing(&self) -> Result<(), Failure> {
        self.replica.check_standing()
    }

    /// Builds the header of a reply in raft mode, with this node's current term and revision.
    pub fn header(&self, served: Option<Served>) -> Header {
        self.replica.header(served)
    }

    /// Returns the failure for a read while this node has not received the cluster's state yet.
    pub(crate) fn no_state(&self) -> Failure {
        self.replica.no_state()
    }

    /// Whether this node reliably knows the replication mode of each key prefix. It does once it
    /// has applied the log up to the entry that made it a member. Until then, it may lack mode
    /// changes from before it joined.
    pub fn knows_modes(&self) -> bool {
        self.replica.knows_modes()
    }

    /// Whether another node waits for the outcome of an entry that this one has proposed.
    pub(crate) fn owes_answers(&self) -> bool {
        self.leadership.owes_answers()
    }

    /// The leader that has yet to answer a forwarded request.
    pub(crate) fn awaited_leader(&self) -> Option<NodeId> {
        self.clients.awaited_leader()
    }

    /// Returns the rows of the mode table, which assigns a replication mode to each key prefix.
    pub(crate) fn mode_rows(&self) -> Arc<[ModeRow]> {
        self.state().modes.to_rows()
    }

    /// Returns the replication mode of a key. `key` may also be a prefix, provided that no longer
    /// prefix within it has a mode of its own.
    pub fn mode_of(&self, key: &str) -> Mode {
        self.state().modes.mode_of(key)
    }

    /// Sets the cluster's limits, and what the other modes and a kept history use of them.
    pub(crate) fn set_space(&mut self, space: Space, source: &QuotaSource) {
        self.replica.node_space = space;
        if self.replica.quota_source != *source {
            self.replica.quota_source = source.clone();
        }
    }

    /// The history's limits on count and size, if it has reached either.
    fn reached_history_limits(&self) -> Option<HistoryLimits> {
        let history = &self.state().history;
        let events = self.replica.limits().history_events;
        let bytes = self.replica.history_bytes_max();
        let is_full = history.len() as u64 >= events || history.bytes() > bytes;
        is_full.then(|| HistoryLimits::new(events, bytes))
    }

    /// Fills in the fields of `status` that describe the Raft log and the replicated state.
    pub fn report(&self, now: Time, status: &mut Status) {
        let raft = self.raft();
        let state = self.state();
        let leader = raft.leader().and_then(|leader| raft.configuration().get(leader));
        status.role = raft.role_of(self.replica.config().node).to_owned();
        status.leader = leader.map(|member| member.name.clone());
        status.leader_contact_ms = raft.leader_silence(now).map(millis);
        status.term = raft.term();
        status.commit_index = raft.commit_index();
        status.applied_index = raft.applied_index();
        status.last_index = raft.log().last().index.0;
        status.snapshot_index = raft.snapshot_index();
        status.revision = state.revision;
        status.modes = self.mode_rows();
        status.keys += state.store.keys();
        status.stored_bytes += state.store.bytes();
        status.log_bytes = raft.log().bytes();
        status.disk_full = raft.free_space() != FreeSpace::Free;
        status.agents = self.replica.presence().count();
        status.clock_set_back = state.history.set_back();
        let held_back_by = self.replica.upgrade().held_back_by;
        status.raft = Some(RaftStatus {
            floor: state.history.floor(),
            history_events: state.history.len() as u64,
            history_bytes: state.history.bytes(),
            quota_bytes: self.replica.limits().quota_bytes,
            quota_used_bytes: self.replica.space().used(),
            leases: state.leases.len() as u64,
            claims: state.locks.claims(),
            once_ids: state.once.len() as u64,
            log_ms: state.log_ms,
            seats: raft.configuration().seats(),
            cluster_version: raft.version(),
            node_version: PROTOCOL,
            held_back_by,
        });
        status.history_limits = self.reached_history_limits();
        for peer in &mut status.peers {
            let node = raft.configuration().named(&peer.name);
            if let Some(lag) = node.and_then(|node| raft.writes_lacked_by(node)) {
                peer.lag = lag;
            }
        }
    }

    /// Estimates the current time on the clock by which leases expire, so that a read can tell what
    /// has expired: the last applied entry's timestamp, plus the estimated time since.
    pub(crate) fn read_stamp(&self) -> Stamp {
        self.replica.read_stamp()
    }

    /// Whether `member` is a non-voter that is shutting down or has long been disconnected, so that
    /// clients should not be directed to it. Always false for a voter, which is expected to come
    /// back.
    pub(crate) fn has_left(&self, member: NodeId) -> bool {
        let raft = self.raft();
        !raft.configuration().is_voter(member) && raft.is_gone(self.replica.now(), member)
    }

    /// Returns the hash of the replicated state, which is equal on members at the same log index.
    pub fn state_hash(&self) -> u64 {
        self.state().hash()
    }

    /// Returns `Ok` if the node can serve clients, and `Err` if not. Both hold a human-readable
    /// reason.
    pub fn readiness(&self) -> Result<String, String> {
        let reason = self.participation()?;
        if self.raft().falls_behind() || self.raft().applying() == ApplyStatus::Stuck {
            return Err(self.replica.cannot_apply().message);
        }
        if !self.raft().has_caught_up() {
            let name = &self.replica.config().name;
            let lacking = self.raft().lacking();
            return Err(match lacking {
                0 => format!("{name} is catching up"),
                _ => format!("{name} is catching up, and lacks {lacking} committed entries"),
            });
        }
        Ok(reason)
    }

    /// Fails while this node knows that it can't apply committed entries.
    pub(crate) fn check_applying(&self) -> Result<(), Failure> {
        let applies = self.raft().applying() == ApplyStatus::Advancing;
        if applies { Ok(()) } else { Err(self.replica.cannot_apply()) }
    }

    /// Returns `Ok` if the node is an admitted member that knows a leader and has the state, even
    /// if it lags. Both variants hold a human-readable reason.
    pub(crate) fn participation(&self) -> Result<String, String> {
        let name = &self.replica.config().name;
        if let Err(failure) = self.replica.check_standing() {
            return Err(failure.message);
        }
        if !self.raft().is_member() {
            return Err(format!("{name} is a new member and has not received the log yet"));
        }
        let Some(leader) = self.raft().leader() else {
            return Err(
                "no leader is known; a majority of the voters may be unreachable".to_owned()
            );
        };
        let leader = self.raft().configuration().get(leader).map(|member| member.name.to_string());
        let leader = leader.unwrap_or_else(|| "another".to_owned());
        if self.raft().applied_index() == 0 {
            return Err(format!("{name} has not received the cluster's state yet"));
        }
        self.replica.check_raised().map_err(|failure| failure.message)?;
        Ok(format!("{leader} leads in term {}", self.raft().term()))
    }

    /// Whether the node can serve clients.
    pub fn is_ready(&self) -> bool {
        self.readiness().is_ok()
    }

    /// Whether the node was not removed, and its state has not diverged from the other members'.
    pub fn is_in_good_standing(&self) -> bool {
        self.raft().standing() == Standing::Good
    }

    /// Whether the node is ready, applies entries, and has recently heard from the cluster. Its
    /// state then lacks only what is still in transit.
    pub fn is_fresh(&self, now: Time) -> bool {
        self.is_ready() && self.raft().is_fresh(now) && self.check_applying().is_ok()
    }

    /// Returns the leader if it reports that its quota is used up. Only the leader knows whether it
    /// has just refused a large write.
    pub(crate) fn leader_over_quota(&self) -> Option<&NodeName> {
        let raft = self.raft();
        let leader = raft.leader().filter(|leader| raft.leads() || raft.is_connected(*leader))?;
        let is_over_quota = raft.write_blocker() == Some(WriteStallCause::Quota);
        raft.configuration().get(leader).filter(|_| is_over_quota).map(|leader| &leader.name)
    }

    /// Checks that the leader has a majority that stores writes without delay. The error is a
    /// human-readable reason.
    pub(crate) fn commits_writes(&self) -> Result<(), &'static str> {
        match self.raft().write_blocker() {
            Some(WriteStallCause::NoMajority) => {
                Err("the leader reaches no majority that can store writes")
            }
            Some(WriteStallCause::CatchUp) => Err("writes wait until a voter has caught up"),
            Some(WriteStallCause::Quota) | None => Ok(()),
        }
    }

    /// The bytes of log entries that have yet to be written to disk. Includes the writes that the
    /// leader has delayed, since they may become entries before the next disk write.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.raft().unsaved_bytes() + self.leadership.held_bytes()
    }

    /// An upper bound for the size of the next snapshot: the current state, plus the log entries
    /// that are not applied yet.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.state().saved_bytes() + self.raft().unapplied_bytes()
    }
}
