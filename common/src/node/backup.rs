//! What a node gives to a backup, and what is left of a cluster whose majority is lost.

use std::time::Duration;

use crate::backup::{Contents, REVISION_GAP};
use crate::causal::Causal;
use crate::desk::snapshot::Snapshot;
use crate::invitation::Invitations;
use crate::kv::state::State;
use crate::node::Node;
use crate::ops::failure::Failure;
use crate::raft::Raft;
use crate::term::{EntryId, Index, Term};
use crate::time::{Time, millis};

/// Less than that of a restore, which may follow from a backup that was made before the recovery.
const RECOVERY_GAP: u64 = REVISION_GAP / 2;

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
        let state = self.desk.as_ref().map(|desk| desk.state().clone());
        Ok(Contents {
            cluster: self.cluster().expect("it has joined"),
            node: self.config.name.clone(),
            mode: self.config.mode,
            unix_ms: self.unix_ms(now),
            index: self.raft().map_or(0, Raft::applied_index),
            state: state.unwrap_or_else(|| State::new(self.config.mode)),
            causal: self.causal.as_ref().map(Causal::keys_now).unwrap_or_default(),
            broadcast: self.broadcast.store().clone(),
        })
    }

    /// The snapshot with which this node goes on as the only member. `None` without a log, or if it
    /// is not a member.
    ///
    /// The others count as removed, so they stop when they meet this node. They may have got
    /// further: so no revision of theirs is used again, and no watch is resumed from one.
    pub fn into_survivor(self) -> Option<Snapshot> {
        let (raft, others) = (self.raft()?, self.other_members().map(|member| member.id));
        let configuration = raft.configuration().only(self.config.node, others)?;
        let index = Index(raft.log().last().index.0 + RECOVERY_GAP);
        let last = EntryId { term: Term(raft.term() + 1), index };
        let mut state = self.desk?.into_last_state();
        state.revision += RECOVERY_GAP;
        state.history.compact(state.revision);
        // The others may have used or withdrawn them.
        state.invitations = Invitations::default();
        Some(Snapshot { last, configuration, state })
    }

    /// The time since a backup was last stored.
    pub fn backup_age(&self, now: Time) -> Option<Duration> {
        let stored = self.desk.as_ref()?.state().backup_ms?;
        Some(Duration::from_millis(self.unix_ms(now).saturating_sub(stored)))
    }

    /// The time by this node's wall clock.
    pub fn unix_ms(&self, now: Time) -> u64 {
        self.wall.map_or(0, |(at, unix_ms)| unix_ms.saturating_add(millis(now.since(at))))
    }
}
