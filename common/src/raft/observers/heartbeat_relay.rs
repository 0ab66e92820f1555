//! How an observer stays in contact with the leader through its feeder, from cluster version 2 on.
//!
//! Once in each election timeout, the leader sends a heartbeat to the roots of the tree. Each
//! member passes it on once, when it arrives, and nobody answers. So a feeder needs no timer for
//! it, and it cannot loop. A member that lags does not pass it on.
//!
//! An observer complains to the leader if its feeder disconnects, passes on no heartbeat, or does
//! not send entries that are known to be committed. Deeper observers wait a little longer, so that
//! the one below the fault complains first. Only if the leader does not answer within an election
//! timeout does the observer consider the leader lost. A new leader sends to all members at once,
//! so a failover does not wait for any of this.

use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::message::{Message, Relayed};
use crate::raft::{Effects, Raft, SendTiming};
use crate::term::Index;
use crate::time::Time;

/// The most hops that prolong a wait. A tree is deeper only if most members can't feed.
const HOPS_MAX: u8 = 4;

#[derive(Debug, Default)]
pub(in crate::raft) struct HeartbeatRelay {
    /// The newest heartbeat.
    last: Option<Relayed>,
    /// When it came, if this node has passed it on.
    passed: Option<Time>,
    /// When the feeder was named, last passed on a heartbeat, or was last complained of.
    last_heard_at: Time,
    /// Since when this node has lacked committed entries without getting any.
    waiting_since: Option<Time>,
    /// The last leader, which may still lead.
    pub(in crate::raft) leader: Option<NodeId>,
}

impl HeartbeatRelay {
    /// Starts both waits again.
    pub(in crate::raft) fn restart(&mut self, now: Time) {
        self.last_heard_at = now;
        self.waiting_since = None;
    }

    pub(in crate::raft) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// The heartbeat for an observer that has just come, and may have missed it by a moment.
    pub(in crate::raft) fn recent(&self, now: Time) -> Option<Relayed> {
        let (last, passed) = self.last.zip(self.passed)?;
        (now.since(passed) < last.interval() / 2).then(|| last.passed_on())
    }

    fn hops(&self) -> u32 {
        self.last.map_or(HOPS_MAX, |it| it.hops.min(HOPS_MAX)).into()
    }
}

impl Relayed {
    fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.into())
    }

    fn passed_on(self) -> Self {
        Self { hops: self.hops.saturating_add(1), ..self }
    }
}

impl Raft {
    /// Whether all members know relayed heartbeats.
    pub(in crate::raft) fn has_relay(&self) -> bool {
        self.version() >= 2
    }

    /// Whether this node hears of the leader through a feeder.
    fn depends_on_relay(&self) -> bool {
        self.feeder().is_some()
            && self.has_relay()
            && !self.configuration().is_voter(self.config.node)
    }

    /// How long the feeder may be silent. The leader may be silent for that much longer than usual.
    pub(in crate::raft) fn relay_timeout(&self) -> Duration {
        if !self.depends_on_relay() {
            return Duration::ZERO;
        }
        let interval = self.relay.last.map_or(self.leader_timeout(), |it| it.interval());
        interval + interval / 2 + interval / 5 * self.relay.hops()
    }

    pub(in crate::raft) fn on_relayed(
        &mut self,
        now: Time,
        from: NodeId,
        relayed: Relayed,
        effects: &mut Effects,
    ) {
        let is_feeder = self.feeder() == Some(from);
        if !is_feeder && self.leader() != Some(from) {
            return self.send_if_connected(from, Message::Sated, SendTiming::Now, effects);
        }
        if relayed.term != self.term {
            return;
        }
        self.relay.last_heard_at = now;
        let before = self.relay.last;
        if before.is_some_and(|it| (it.term, it.round) >= (relayed.term, relayed.round)) {
            return;
        }
        let keeps_up = before.is_none_or(|it| it.commit <= self.commit_index);
        self.relay.last = Some(relayed);
        self.relay.passed = keeps_up.then_some(now);
        for observer in self.feeding.observers().filter(|_| keeps_up) {
            self.send_if_connected(
                observer,
                Message::Relayed(relayed.passed_on()),
                SendTiming::Now,
                effects,
            );
        }
        if is_feeder && self.leader().is_some() {
            self.leader_has_space = relayed.has_space;
            self.everywhere = relayed.everywhere;
            self.expect_commit(relayed.commit);
            self.leader_heard_at = now;
            self.await_leader(now);
            self.repeat_request(now, effects);
        }
    }

    /// The leader has said that this entry is committed, so the feeder must send it.
    pub(crate) fn expect_commit(&mut self, index: Index) {
        if self.feeder().is_some() {
            self.leader_commit = self.leader_commit.max(index);
        }
    }

    /// Notes in each batch whether this node waits for its feeder, and not for its own disk.
    pub(in crate::raft) fn time_feeder(&mut self, now: Time) {
        let waits = self.commit_index < self.leader_commit && self.syncing.is_none();
        self.relay.waiting_since = waits.then(|| self.relay.waiting_since.unwrap_or(now));
    }

    /// When this node complains of its feeder.
    pub(in crate::raft) fn feeder_deadline(&self) -> Option<Time> {
        if !self.depends_on_relay() || self.leader().is_none() {
            return None;
        }
        let wait_max = self.leader_timeout() + self.leader_timeout() / 5 * self.relay.hops();
        let late = self.relay.waiting_since.map(|since| since + wait_max);
        late.into_iter().chain([self.relay.last_heard_at + self.relay_timeout()]).min()
    }

    /// Reports to the leader that this node gets nothing from `feeder`, or from anybody.
    pub(in crate::raft) fn complain(
        &mut self,
        now: Time,
        feeder: Option<NodeId>,
        effects: &mut Effects,
    ) {
        if self.has_relay()
            && !self.configuration().is_voter(self.config.node)
            && let Some(leader) = self.relay.leader
        {
            self.relay.restart(now);
            self.send_if_connected(leader, Message::Unfed(feeder), SendTiming::Now, effects);
            self.request_entries(effects);
        }
    }
}
