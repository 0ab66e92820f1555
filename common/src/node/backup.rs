//! Provides a node's contents for a backup, and builds the surviving state after a majority is
//! lost.

use std::sync::Arc;
use std::time::Duration;

use crate::backup::{Contents, REVISION_GAP, Source};
use crate::causal::Causal;
use crate::causal::hybrid::SKEW_MS_MAX;
use crate::cluster::generation::RECOVERY_GAP;
use crate::kv::journal::Journal;
use crate::kv::revision_jump::{index_from, revision_after};
use crate::kv::state::State;
use crate::node::Node;
use crate::ops::backup::{BackedUp, LastBackup};
use crate::ops::failure::Failure;
use crate::ops::reply::Reply;
use crate::raft::Raft;
use crate::raft_mode::snapshot::Snapshot;
use crate::term::{EntryId, Index, Term};
use crate::time::{Time, millis};

// A restore may follow from a backup that was made before a recovery.
const _: () = assert!(RECOVERY_GAP < REVISION_GAP);

impl Node {
    /// All that this node holds now. It takes no time.
    ///
    /// # Errors
    ///
    /// `not_ready` if the node still lacks the keys of a mode.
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
        })
    }

    /// The node's [contents](Self::contents) with its journal.
    ///
    /// # Errors
    ///
    /// The errors of [`Self::contents`].
    pub fn backup_source(&mut self, now: Time) -> Result<Source, Failure> {
        let contents = self.contents(now)?;
        let journal = self.raft_mode.as_mut().map(|raft_mode| raft_mode.journal().clone());
        let journal = journal.unwrap_or_else(|| Journal::new(0, &contents.state));
        Ok(Source { contents, journal, now })
    }

    /// Keeps the changes after a revision for backups, even if history is compacted. `None` if no
    /// backup is connected.
    pub fn keep_changes_after(&mut self, revision: Option<u64>) {
        if let Some(raft_mode) = &mut self.raft_mode {
            raft_mode.journal().keep_after(revision);
        }
    }

    /// The snapshot with which this node goes on as the only member. `None` without a log, or if it
    /// is not a member.
    ///
    /// The others count as removed, so they stop when they meet this node. They may have got
    /// further: so no revision of theirs is used again, and no watch is resumed from one.
    pub fn into_survivor(self) -> Option<Snapshot> {
        self.survive(0)
    }

    /// [`Self::into_survivor`] at a Unix time in microseconds.
    pub(super) fn survive(self, unix_us: u64) -> Option<Snapshot> {
        let raft = self.raft()?;
        let others = self.other_members().map(|member| member.id);
        let configuration = raft.configuration().only(self.config.node, others)?;
        let index = Index(index_from(raft.log().last().index.0 + RECOVERY_GAP, unix_us));
        let last = EntryId { term: Term(raft.term() + 1), index };
        let mut state = self.raft_mode?.into_last_state();
        state.revision = revision_after(state.revision, RECOVERY_GAP, unix_us);
        state.history.compact(state.revision);
        // The others may have used or withdrawn them.
        state.invitations.keep_only_removed_secrets();
        Arc::make_mut(&mut state.agents).forget_invitations();
        Some(Snapshot { last, configuration, state })
    }

    /// The time since a backup was last stored.
    pub fn backup_age(&self, now: Time) -> Option<Duration> {
        let age_ms = match &self.raft_mode {
            Some(raft_mode) => {
                self.leader_unix_ms(now).saturating_sub(raft_mode.state().backup_ms?)
            }
            None => self.last_backup(now)?.age_ms,
        };
        Some(Duration::from_millis(age_ms))
    }

    /// What to send to peers about the last backup. `None` if the log has it.
    pub fn last_backup(&self, now: Time) -> Option<LastBackup> {
        let (heard, last) = self.backed_up?;
        Some(LastBackup { age_ms: last.age_ms.saturating_add(millis(now.since(heard))), ..last })
    }

    /// Handles what a peer has sent about the last backup.
    pub fn hear_of_backup(&mut self, now: Time, last: LastBackup) {
        if self.raft_mode.is_none()
            && self.backed_up.is_none_or(|(_, known)| known.clock < last.clock)
        {
            self.backed_up = Some((now, last));
        }
    }

    /// Answers `backup_done` in a cluster without a log.
    pub(super) fn note_backup(&mut self, now: Time) -> Reply {
        self.hear_of_backup(now, LastBackup { clock: self.clock, age_ms: 0 });
        Reply::BackedUp(BackedUp { unix_ms: self.unix_ms(now) })
    }

    /// The time by the leader's clock, which dates the changes in history. Its heartbeats are late
    /// by the delay of the network, so this node's own clock counts if it is only a little ahead.
    fn leader_unix_ms(&self, now: Time) -> u64 {
        let own = self.unix_ms(now);
        let leader = self.raft().and_then(Raft::leader).zip(self.causal.as_ref());
        let heard = leader.and_then(|(leader, causal)| causal.wall_ms_of(leader, now));
        heard
            .filter(|heard| !(*heard..heard.saturating_add(SKEW_MS_MAX)).contains(&own))
            .unwrap_or(own)
    }

    /// The time by this node's wall clock.
    pub fn unix_ms(&self, now: Time) -> u64 {
        self.wall.map_or(0, |(at, unix_ms)| unix_ms.saturating_add(millis(now.since(at))))
    }
}
