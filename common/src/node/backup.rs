//! Provides a node's contents for a backup. Also builds the snapshot with which one node continues
//! alone after the cluster has lost its majority.

use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::ops::backup::{BackedUp, LastBackup};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_protocol::time::{Time, millis};
use distdb_store::backup::{Contents, REVISION_GAP, Source, VoterSettings};
use distdb_store::causal::hybrid::SKEW_MS_MAX;
use distdb_store::kv::journal::Journal;
use distdb_store::kv::revision_jump::{index_from, revision_after};
use distdb_store::kv::state::State;

use crate::cluster::generation::RECOVERY_GAP;
use crate::cluster::survey::{Knowledge, Survey};
use crate::consensus::Raft;
use crate::modes::causal::Causal;
use crate::modes::raft::snapshot::Snapshot;
use crate::node::Node;

// A restore must skip more revisions than a recovery from a lost majority does. Suppose a backup is
// taken, then the cluster is recovered, and later that backup is restored. With a smaller skip, the
// restored cluster would reuse revisions that the recovered cluster has issued.
const _: () = assert!(RECOVERY_GAP < REVISION_GAP);

impl Node {
    /// Returns this node's current keys and state in all modes. This is cheap, because the copies
    /// share their data with the node.
    ///
    /// # Errors
    ///
    /// Fails with `not_ready` if the node has yet to receive the keys of a mode.
    pub fn contents(&self, now: Time) -> Result<Contents, Failure> {
        self.check_joined()?;
        self.check_causal()?;
        if self.has_broadcast_keys() {
            self.broadcast.check_ready()?;
        }
        let state = self.raft_mode.as_ref().map(|raft_mode| raft_mode.state().clone());
        Ok(Contents {
            cluster: self.cluster().expect("it has joined"),
            node: self.config.name.clone(),
            mode: self.config.mode,
            unix_ms: self.leader_unix_ms(now),
            index: self.raft().map_or(0, Raft::applied_index),
            state: state.unwrap_or_else(|| State::new(self.config.mode)),
            causal: self.causal.as_ref().map(Causal::keys_now).unwrap_or_default(),
            broadcast: self.broadcast.store().clone(),
            voters: self.raft().map(Raft::configuration).map(|members| VoterSettings {
                seats: members.seats(),
                leader_zone: members.leader_zone().map(str::to_owned),
            }),
        })
    }

    /// Returns the node's [contents](Self::contents), with the journal of recent changes that
    /// incremental backups read.
    ///
    /// # Errors
    ///
    /// Fails as [`Self::contents`] does.
    pub fn backup_source(&mut self, now: Time) -> Result<Source, Failure> {
        let contents = self.contents(now)?;
        let journal = self.raft_mode.as_mut().map(|raft_mode| raft_mode.journal().clone());
        let journal = journal.unwrap_or_else(|| Journal::new(0, &contents.state));
        Ok(Source { contents, journal, now })
    }

    /// Keeps the changes after `revision` for the connected backups, even if history is compacted.
    /// Pass `None` when no backup is connected.
    pub fn keep_changes_after(&mut self, revision: Option<u64>) {
        if let Some(raft_mode) = &mut self.raft_mode {
            raft_mode.journal().keep_after(revision, self.config.policy.memory_bytes);
        }
    }

    /// Returns the snapshot with which this node restarts as a one-member cluster, after the
    /// majority is lost. All other members that this node or `survey` knows are marked as removed.
    ///
    /// They stop when they connect to this node. They may have issued revisions that this node never
    /// saw, so the revision jumps ahead, and the history is compacted.
    ///
    /// The new revision is derived from `unix_us`, the Unix time in microseconds, unless the clock
    /// is obviously wrong. That puts the revision above those of earlier recoveries and restores.
    pub fn into_survivor_at(self, survey: &Survey, unix_us: u64) -> Option<Snapshot> {
        let own = self.config.node;
        let running = survey.running(&self.knowledge());
        let named = survey.knowledge().flat_map(Knowledge::names).map(|(id, _)| id);
        let mut snapshot = self.into_survivor_snapshot(unix_us)?;
        snapshot.configuration =
            snapshot.configuration.only(own, named.chain(running.into_keys()))?;
        Some(snapshot)
    }

    /// Builds a snapshot from which this node can restart as a one-member cluster, after the
    /// majority is lost. The revision and the log index jump ahead,
    /// to values derived from `unix_us`, the Unix time in microseconds. If that time is implausible
    /// or yields too low a value, they jump by at least `RECOVERY_GAP` instead.
    fn into_survivor_snapshot(self, unix_us: u64) -> Option<Snapshot> {
        let raft = self.raft()?;
        let others = self.other_members().map(|member| member.id);
        let configuration = raft.configuration().only(self.config.node, others)?;
        let index = Index(index_from(raft.log().last().index.0 + RECOVERY_GAP, unix_us));
        let last = EntryId { term: Term(raft.term() + 1), index };
        let mut state = self.raft_mode?.into_last_state();
        state.revision = revision_after(state.revision, RECOVERY_GAP, unix_us);
        state.history.compact(state.revision);
        // Forget the invitations: the rest of the old cluster may have used or withdrawn them
        // without this node's knowledge. Remember only which cluster secrets were withdrawn, so
        // that they are not accepted again.
        state.invitations.keep_only_removed_secrets();
        Arc::make_mut(&mut state.agents).forget_invitations();
        Some(Snapshot { last, configuration, state })
    }

    /// Returns the time since a backup was last stored, or `None` if this node knows of no backup.
    pub fn backup_age(&self, now: Time) -> Option<Duration> {
        let age_ms = match &self.raft_mode {
            Some(raft_mode) => {
                self.leader_unix_ms(now).saturating_sub(raft_mode.state().backup_ms?)
            }
            None => self.last_backup(now)?.age_ms,
        };
        Some(Duration::from_millis(age_ms))
    }

    /// Returns this node's report about the last backup, which members exchange in a cluster
    /// without a Raft log. Returns `None` if the node knows of no backup, or if the cluster has a
    /// log.
    pub fn last_backup(&self, now: Time) -> Option<LastBackup> {
        let (heard, last) = self.known_backup?;
        Some(LastBackup { age_ms: last.age_ms.saturating_add(millis(now.since(heard))), ..last })
    }

    /// Handles a peer's report of when the last backup was stored, and keeps it if it is newer than
    /// the known one. A node with a Raft log ignores the report, because it learns of backups from
    /// the log.
    pub(crate) fn hear_of_backup(&mut self, now: Time, last: LastBackup) {
        if self.raft_mode.is_none()
            && self.known_backup.is_none_or(|(_, known)| known.clock < last.clock)
        {
            self.known_backup = Some((now, last));
        }
    }

    /// Records that a backup was just stored, and returns the reply to the `backup_done` request.
    /// Only a cluster without a Raft log uses this.
    pub(super) fn record_backup(&mut self, now: Time) -> Reply {
        self.hear_of_backup(now, LastBackup { clock: self.clock, age_ms: 0 });
        Reply::BackedUp(BackedUp { unix_ms: self.unix_ms(now) })
    }

    /// Estimates the leader's wall clock, as Unix time in milliseconds. Timestamps in the
    /// replicated state come from that clock.
    ///
    /// The estimate comes from the leader's heartbeats, so it lags by the network delay. This
    /// node's own clock is used instead if it is just slightly ahead, or if there is no heartbeat.
    fn leader_unix_ms(&self, now: Time) -> u64 {
        let own = self.unix_ms(now);
        let leader = self.raft().and_then(Raft::leader).zip(self.causal.as_ref());
        let heard = leader.and_then(|(leader, causal)| causal.wall_ms_of(leader, now));
        heard
            .filter(|heard| !(*heard..heard.saturating_add(SKEW_MS_MAX)).contains(&own))
            .unwrap_or(own)
    }

    /// Returns the Unix time in milliseconds on this node's wall clock, or 0 if the driver has not
    /// reported that clock yet.
    pub fn unix_ms(&self, now: Time) -> u64 {
        self.wall_clock.map_or(0, |(at, unix_ms)| unix_ms.saturating_add(millis(now.since(at))))
    }
}
