//! Followers feed observers, and observers feed further ones, so that no member's work grows with
//! their number.
//!
//! ```text
//!  leader                     observer                  feeder
//!    │── Append, FeedFrom ──────▶│── Hungry ─────────────▶│
//!    │◀───────────── Appended ───│◀──────────────── Fed ──│ once more is committed
//!    │                           │── Hungry ─────────────▶│
//!    │── Relayed, through the members above ─────────────▶│
//!    │                           │◀──────────── Relayed ──│
//!    │◀──────────────── Unfed ───│ if the feeder fails    │
//!    │── Append, FeedFrom ──────▶│── Sated ──────────────▶│
//! ```
//!
//! Only committed entries are passed on. These are in the log of every later leader (§5.4.3), so it
//! does not matter whom they come from. Writes and linearizable reads go straight to the leader.
//!
//! This file moves the entries. The leader names the feeders in [`super::feeders`], with the shape
//! from [`super::tree`]. [`super::relay`] notices a feeder that fails.
//!
//! Spec: TraceHandleFed in `TraceRaft.tla`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::free_space::APPEND_BYTES_MAX;
use crate::raft::message::{Append, Message};
use crate::raft::{Effects, Raft, Timer, Way};
use crate::term::{Index, Match};
use crate::time::Time;

/// The shortest time between two feedings: a message costs as much as dozens of entries.
const FEED_INTERVAL: Duration = Duration::from_millis(5);

/// For so many election timeouts, a feeder's bytes may stand for the next entry. They may also belong
/// to another mode, and flow for ever.
const EXCUSED_TIMEOUTS: u32 = 10;

/// Both ends of feeding.
#[derive(Debug, Default)]
pub(super) struct Feeding {
    /// At an observer: the member that feeds it.
    feeder: Option<NodeId>,
    /// When that last brought new entries.
    fed_at: Time,
    /// When it last sent bytes that may be entries.
    excused_at: Option<Time>,
    /// The commit index at which such bytes have not helped, and since when.
    stalled: Option<(Index, Time)>,
    /// Whether its last answer brought nothing new, so that it may have no question left.
    is_question_spent: bool,
    /// At a feeder: its observers. Each one that waits has its last committed entry.
    hungry: BTreeMap<NodeId, Option<Index>>,
    next: Time,
}

impl Feeding {
    pub(super) fn observers(&self) -> impl Iterator<Item = NodeId> {
        self.hungry.keys().copied()
    }

    /// An observer has another feeder, or is disconnected.
    pub(super) fn forget(&mut self, observer: NodeId) {
        self.hungry.remove(&observer);
    }
}

impl Raft {
    /// The member that feeds this observer; `None` if the leader does.
    pub fn feeder(&self) -> Option<NodeId> {
        self.feeding.feeder
    }

    pub(super) fn on_feed_from(
        &mut self,
        now: Time,
        from: NodeId,
        named: NodeId,
        effects: &mut Effects,
    ) {
        if self.leader() != Some(from) {
            return;
        }
        let mut feeder = Some(named).filter(|_| named != from);
        if !self.has_relay() && feeder.is_some() && !self.is_connected(named) {
            // There is no way to complain at version 1.
            feeder = self.configuration().voters().find(|it| *it != from && self.is_connected(*it));
        }
        if self.set_feeder(now, feeder, effects) || !self.has_relay() {
            self.ask_feeder(effects);
        } else {
            self.ask_again(now, effects);
        }
    }

    /// Returns whether it is another one.
    pub(super) fn set_feeder(
        &mut self,
        now: Time,
        feeder: Option<NodeId>,
        effects: &mut Effects,
    ) -> bool {
        let before = std::mem::replace(&mut self.feeding.feeder, feeder);
        if before == feeder {
            return false;
        }
        if let Some(before) = before.filter(|_| self.has_relay()) {
            self.tell(before, Message::Sated, Way::Early, effects);
        }
        self.relay.restart(now);
        self.await_leader(now);
        true
    }

    /// A leaf asks after this commit: what is committed while its disk syncs comes in one message.
    /// A feeder does not let its disk delay others.
    pub(super) fn ask_feeder(&self, effects: &mut Effects) {
        if let Some(feeder) = self.feeding.feeder {
            let may_wait = self.feeding.hungry.is_empty() || self.is_backlog_full();
            let way = if may_wait { Way::Late } else { Way::Early };
            self.tell(feeder, Message::Hungry(self.commit_index), way, effects);
        }
    }

    /// If entries are missing and none flow, the question or its answer may have been lost.
    pub(super) fn ask_again(&mut self, now: Time, effects: &mut Effects) {
        let is_recent = |time| now.since(time) < self.config.heartbeat_interval;
        let Feeding { fed_at, excused_at, is_question_spent, .. } = self.feeding;
        let may_flow = is_recent(fed_at) || excused_at.is_some_and(is_recent) && !is_question_spent;
        if !may_flow && self.commit_index < self.leader_commit {
            self.feeding.is_question_spent = false;
            self.ask_feeder(effects);
        }
    }

    /// A long message is arriving from the feeder. Returns whether that explains missing entries.
    pub(super) fn excuse_feeder(&mut self, now: Time) -> bool {
        let (commit, stalled) = (self.commit_index, self.feeding.stalled);
        let since = stalled.filter(|(index, _)| *index == commit).map_or(now, |(_, since)| since);
        self.feeding.stalled = (commit < self.leader_commit).then_some((commit, since));
        let is_excused = now.since(since) < self.patience() * EXCUSED_TIMEOUTS;
        self.feeding.excused_at = is_excused.then_some(now);
        is_excused
    }

    pub(super) fn on_hungry(
        &mut self,
        now: Time,
        from: NodeId,
        after: Index,
        effects: &mut Effects,
    ) {
        if self.configuration().get(from).is_some()
            && self.feeding.hungry.insert(from, Some(after)).is_none()
            && let Some(relayed) = self.relay.recent(now)
        {
            self.tell(from, Message::Relayed(relayed), Way::Early, effects);
        }
    }

    /// Answers the observers for which there is something new.
    pub(super) fn feed(&mut self, now: Time, effects: &mut Effects) {
        let (term, commit) = (self.term, self.commit_index);
        if self.feeding.hungry.values().flatten().all(|after| *after >= commit) {
            return;
        }
        if now < self.feeding.next {
            return self.timers.set(Timer::Feed, self.feeding.next);
        }
        self.feeding.next = now + FEED_INTERVAL;
        let due = self.feeding.hungry.iter_mut().filter_map(|(observer, after)| {
            after.take_if(|after| *after < commit).map(|after| (*observer, after))
        });
        for (observer, after) in due.collect::<Vec<_>>() {
            // If the entries were dropped here, the leader has them, or a snapshot.
            let Some(prev) = self.log.id_at(after) else { continue };
            let mut entries = self.log.slice(after.next(), APPEND_BYTES_MAX);
            entries.truncate(usize::try_from(commit.0 - after.0).unwrap_or(usize::MAX));
            let fed =
                Append { term, prev, entries, commit, round: 0, has_room: self.leader_has_space };
            self.tell(observer, Message::Fed(fed), self.way_in_term(), effects);
        }
    }

    pub(super) fn on_fed(&mut self, now: Time, from: NodeId, fed: Append, effects: &mut Effects) {
        if self.feeding.feeder != Some(from) || self.configuration().is_voter(self.config.node) {
            return;
        }
        if fed.term > self.term {
            // An earlier leader must not go on from entries that these replace.
            self.become_follower(now, fed.term, None, effects);
        }
        let before = self.commit_index;
        let traced = self.traced_fed(from, &fed);
        match self.take(fed.prev, fed.entries, fed.has_room) {
            Ok(Match::Up(index)) => {
                traced.into_iter().for_each(|event| effects.observe(event(index)));
                self.commit_up_to(now, index, Way::Early, effects);
            }
            Ok(Match::Conflict { .. }) | Err(_) => {} // The leader will find that, too.
        }
        self.feeding.is_question_spent = self.commit_index == before;
        if self.commit_index > before {
            self.feeding.fed_at = now;
            self.relay.on_progress();
            self.ask_feeder(effects);
        }
    }
}
