//! How an observer stays in contact with the leader through its feeder.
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

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::message::{Message, Relayed};
use crate::consensus::{Effects, Raft, SendTiming};

/// An observer waits longer for a relayed heartbeat the more hops it is from the leader. At most
/// this many hops count. Longer chains occur only if most members are unfit to relay.
const HOPS_MAX: u8 = 4;

#[derive(Debug, Default)]
pub(in crate::consensus) struct HeartbeatRelay {
    /// The newest of the leader's heartbeats that this node has received through the tree that
    /// relays them to observers.
    last: Option<Relayed>,
    /// When this node passed the leader's newest heartbeat on to its observers. `None` if it
    /// withheld that heartbeat, which it does while it lags behind the leader.
    passed: Option<Time>,
    /// The start of this observer's timeout for the next relayed heartbeat. The timeout restarts
    /// when a heartbeat arrives, when another member starts to relay the log, and when the observer
    /// reports a failure to the leader.
    last_heard_at: Time,
    /// When this observer began to wait for committed entries that it lacks. Reset whenever entries
    /// arrive.
    waiting_since: Option<Time>,
    /// The last leader that contacted this observer directly. If relayed entries or heartbeats stop
    /// arriving, the observer complains to this leader.
    ///
    /// An election timeout does not clear this field, although it clears the leader in `RaftRole`.
    /// The silence may be the relaying member's fault, while the leader is still in office.
    pub(in crate::consensus) leader: Option<NodeId>,
}

impl HeartbeatRelay {
    /// Restarts this observer's two timeouts for the member that relays the log to it: for the next
    /// heartbeat, and for the next entries.
    pub(in crate::consensus) fn restart(&mut self, now: Time) {
        self.last_heard_at = now;
        self.waiting_since = None;
    }

    pub(in crate::consensus) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// Returns the leader's heartbeat that this node last forwarded to observers, if that was
    /// recently.
    ///
    /// An observer that has just switched to this node for its entries may have missed that
    /// heartbeat. The caller sends it a copy.
    pub(in crate::consensus) fn recent(&self, now: Time) -> Option<Relayed> {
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
    /// Whether this node is an observer that gets the leader's heartbeats relayed by another
    /// member.
    fn depends_on_relay(&self) -> bool {
        self.feeder().is_some() && !self.configuration().is_voter(self.config.node)
    }

    /// How long this observer waits for another member to relay the leader's next heartbeat. This
    /// time is also added to its election timeout. Zero if the node gets heartbeats directly from
    /// the leader.
    pub(in crate::consensus) fn relay_timeout(&self) -> Duration {
        if !self.depends_on_relay() {
            return Duration::ZERO;
        }
        let interval = self.relay.last.map_or(self.leader_timeout(), |last| last.interval());
        interval + interval / 2 + interval / 5 * self.relay.hops()
    }

    pub(in crate::consensus) fn on_relayed(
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

    /// At an observer that gets relayed entries: records that the leader has committed up to
    /// `index`. The observer can then notice if those entries fail to arrive.
    pub(crate) fn expect_commit(&mut self, index: Index) {
        if self.feeder().is_some() {
            self.leader_commit = self.leader_commit.max(index);
        }
    }

    /// Starts or stops the timer that measures how long this observer has waited for committed
    /// entries to be relayed to it. The timer does not run while this node's own disk is syncing.
    /// Called after each batch of events.
    pub(in crate::consensus) fn track_feeder_wait(&mut self, now: Time) {
        let waits = self.commit_index < self.leader_commit && self.syncing.is_none();
        self.relay.waiting_since = waits.then(|| self.relay.waiting_since.unwrap_or(now));
    }

    /// When this observer will complain to the leader about the member that relays the log to it,
    /// because a heartbeat or committed entries have not arrived in time.
    pub(in crate::consensus) fn feeder_deadline(&self) -> Option<Time> {
        if !self.depends_on_relay() || self.leader().is_none() {
            return None;
        }
        let wait_max = self.leader_timeout() + self.leader_timeout() / 5 * self.relay.hops();
        let late = self.relay.waiting_since.map(|since| since + wait_max);
        late.into_iter().chain([self.relay.last_heard_at + self.relay_timeout()]).min()
    }

    /// Complains to the leader that the member `feeder` relays nothing to this observer. `None`
    /// means that the observer hears from nobody.
    pub(in crate::consensus) fn report_feeder_failure(
        &mut self,
        now: Time,
        feeder: Option<NodeId>,
        effects: &mut Effects,
    ) {
        if !self.configuration().is_voter(self.config.node)
            && let Some(leader) = self.relay.leader
        {
            self.relay.restart(now);
            self.send_if_connected(leader, Message::Unfed(feeder), SendTiming::Now, effects);
            self.request_entries(effects);
        }
    }
}
