//! How an observer stays in contact with the leader through its feeder, from cluster version 2 on.
//!
//! Once in each election timeout, the leader sends a heartbeat to the roots of the tree. Each
//! member passes the heartbeat on once, when it arrives, and nobody answers. So a feeder needs no
//! timer, and a heartbeat cannot loop. A member that lags does not pass heartbeats on.
//!
//! An observer reports its feeder to the leader if the feeder disconnects, passes on no heartbeat,
//! or does not send entries that are known to be committed. Deeper observers wait a little longer,
//! so that the one directly below the fault reports first. The observer considers the leader lost
//! only if the leader does not answer within an election timeout. A new leader sends to all members
//! directly, so a failover does not wait for any of this.

use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::message::{Message, Relayed};
use crate::raft::{Effects, Raft, SendTiming};
use crate::term::Index;
use crate::time::Time;

/// An observer's timeouts grow with its depth in the tree, up to this many hops. A tree is deeper
/// only if most members can't feed.
const HOPS_MAX: u8 = 4;

#[derive(Debug, Default)]
pub(in crate::raft) struct HeartbeatRelay {
    /// The newest relayed heartbeat that this node has received.
    last: Option<Relayed>,
    /// When the newest heartbeat arrived; `None` if this node lagged and did not pass it on.
    passed: Option<Time>,
    /// The start of the wait for the feeder: when it was assigned, last relayed a heartbeat, or was
    /// last reported to the leader.
    last_heard_at: Time,
    /// Since when this node has lacked committed entries without getting any.
    waiting_since: Option<Time>,
    /// The last leader that sent to this node directly. Failures of the feeder are reported to it
    /// even after an election timeout, since it may still lead.
    pub(in crate::raft) leader: Option<NodeId>,
}

impl HeartbeatRelay {
    /// Restarts the waits for the feeder's next heartbeat and for its next entries.
    pub(in crate::raft) fn restart(&mut self, now: Time) {
        self.last_heard_at = now;
        self.waiting_since = None;
    }

    pub(in crate::raft) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// The last heartbeat, if it was passed on recently. A new observer of this feeder gets it,
    /// because it may have just missed it.
    pub(in crate::raft) fn recent(&self, now: Time) -> Option<Relayed> {
        let (last, passed) = self.last.zip(self.passed)?;
        (now.since(passed) < last.interval() / 2).then(|| last.passed_on())
    }

    fn hops(&self) -> u32 {
        self.last.map_or(HOPS_MAX, |last| last.hops.min(HOPS_MAX)).into()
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
    /// Whether the cluster version has relayed heartbeats.
    pub(in crate::raft) fn has_relay(&self) -> bool {
        self.version() >= 2
    }

    /// Whether this node gets the leader's heartbeats through a feeder.
    fn depends_on_relay(&self) -> bool {
        self.feeder().is_some()
            && self.has_relay()
            && !self.configuration().is_voter(self.config.node)
    }

    /// How long the feeder may go without relaying a heartbeat; zero if this node does not depend
    /// on one. This time is also added to the election timeout.
    pub(in crate::raft) fn relay_timeout(&self) -> Duration {
        if !self.depends_on_relay() {
            return Duration::ZERO;
        }
        let interval = self.relay.last.map_or(self.leader_timeout(), |last| last.interval());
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
        if before.is_some_and(|before| (before.term, before.round) >= (relayed.term, relayed.round))
        {
            return;
        }
        let keeps_up = before.is_none_or(|before| before.commit <= self.commit_index);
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
            self.stored_by_all = relayed.everywhere;
            self.expect_commit(relayed.commit);
            self.leader_heard_at = now;
            self.restart_election_timer(now);
            self.repeat_request(now, effects);
        }
    }

    /// Records that the leader has reported `index` as committed, so that this observer expects the
    /// entry from its feeder.
    pub(crate) fn expect_commit(&mut self, index: Index) {
        if self.feeder().is_some() {
            self.leader_commit = self.leader_commit.max(index);
        }
    }

    /// At the end of each batch, starts or ends the wait for entries from the feeder. Time in which
    /// this node's own disk is syncing does not count.
    pub(in crate::raft) fn track_feeder_wait(&mut self, now: Time) {
        let waits = self.commit_index < self.leader_commit && self.syncing.is_none();
        self.relay.waiting_since = waits.then(|| self.relay.waiting_since.unwrap_or(now));
    }

    /// When this observer will report its feeder to the leader, unless the feeder relays a
    /// heartbeat and sends the missing entries first.
    pub(in crate::raft) fn feeder_deadline(&self) -> Option<Time> {
        if !self.depends_on_relay() || self.leader().is_none() {
            return None;
        }
        let wait_max = self.leader_timeout() + self.leader_timeout() / 5 * self.relay.hops();
        let late = self.relay.waiting_since.map(|since| since + wait_max);
        late.into_iter().chain([self.relay.last_heard_at + self.relay_timeout()]).min()
    }

    /// Reports to the leader that this node gets nothing from `feeder`, or from anybody.
    pub(in crate::raft) fn report_feeder_failure(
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
