//! Followers replicate to the observers, so that the leader's work does not grow with their number.
//!
//! ```text
//!  leader                     observer                  voter
//!    │── Append, FeedFrom ──────▶│── Hungry ─────────────▶│
//!    │◀───────────── Appended ───│◀──────────────── Fed ──│ once more is committed
//!    │   (at each heartbeat)     │── Hungry ─────────────▶│
//! ```
//!
//! Only committed entries are passed on. These are in the log of every later leader (§5.4.3), so it
//! does not matter which node sends them. The leader feeds an observer itself until it has caught
//! up, and again if it makes no progress.
//!
//! # Not done
//!
//! - `Raft.tla` has no action for this, so traces of clusters with observers can't be checked.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::raft::free_space::APPEND_BYTES_MAX;
use crate::raft::message::{Append, Message};
use crate::raft::replication::send;
use crate::raft::{Effects, Raft, Role, Timer, Way};
use crate::term::{Index, Match};
use crate::time::Time;

/// The shortest time between two feedings: a message costs as much as dozens of entries.
const FEED_INTERVAL: Duration = Duration::from_millis(5);

/// Both ends of feeding.
#[derive(Debug, Default)]
pub(super) struct Feeding {
    /// At an observer: the voter that feeds it.
    pub(super) feeder: Option<NodeId>,
    /// At a voter: the observers that wait, each with its last committed entry.
    hungry: BTreeMap<NodeId, Index>,
    next: Time,
}

impl Raft {
    /// At each heartbeat, the leader spreads the observers over the followers that it hears.
    pub(super) fn name_feeders(&mut self, now: Time, effects: &mut Effects) {
        let is_fit = |voter: &NodeId| *voter != self.config.node && self.is_heard(now, *voter);
        let feeders: Vec<NodeId> = self.configuration().voters().filter(is_fit).collect();
        let (mut feeders, has_room) =
            (feeders.iter().cycle().peekable(), self.check_disks(now).is_ok());
        let way = self.way_in_term();
        let Role::Leader(leader) = &mut self.role else { return };
        let (term, commit, round) = (self.term, self.commit_index, leader.rounds.last);
        for (member, progress) in &mut leader.progress {
            let may_be_fed = feeders.peek().is_some()
                && self.peers.contains_key(member)
                && self.configurations.latest().is_observer(*member);
            if progress.choose_source(may_be_fed, commit)
                && let Some(feeder) = feeders.next()
            {
                let prev = self.log.id_at(progress.match_index()).unwrap_or(self.log.base());
                let beat = Append { term, prev, entries: Vec::new(), commit, round, has_room };
                send(*member, Message::Append(beat), way, effects);
                send(*member, Message::FeedFrom(*feeder), way, effects);
            }
        }
    }

    pub(super) fn on_feed_from(&mut self, from: NodeId, voter: NodeId, effects: &mut Effects) {
        if self.leader() == Some(from) {
            let voters = [voter].into_iter().chain(self.configuration().voters());
            let feeder = { voters }.find(|voter| *voter != from && self.is_connected(*voter));
            self.feeding.feeder = feeder;
            self.ask_feeder(effects);
        }
    }

    /// After this commit: what is committed while the disk syncs comes in one message.
    fn ask_feeder(&self, effects: &mut Effects) {
        if let Some(feeder) = self.feeding.feeder {
            self.tell(feeder, Message::Hungry(self.commit_index), Way::Late, effects);
        }
    }

    pub(super) fn on_hungry(&mut self, from: NodeId, after: Index) {
        if self.configuration().get(from).is_some() {
            self.feeding.hungry.insert(from, after);
        }
    }

    /// Answers the observers for which there is something new.
    pub(super) fn feed(&mut self, now: Time, effects: &mut Effects) {
        let (term, commit) = (self.term, self.commit_index);
        if self.feeding.hungry.values().all(|after| *after >= commit) {
            return;
        }
        if now < self.feeding.next {
            return self.timers.set(Timer::Feed, self.feeding.next);
        }
        self.feeding.next = now + FEED_INTERVAL;
        let due: Vec<_> = self.feeding.hungry.extract_if(.., |_, after| *after < commit).collect();
        for (observer, after) in due {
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
        match self.take(fed.prev, fed.entries, fed.has_room) {
            Ok(Match::Up(index)) => self.commit_up_to(now, index, Way::Early, effects),
            Ok(Match::Conflict { .. }) | Err(_) => {} // The leader will find that, too.
        }
        if self.commit_index > before {
            self.ask_feeder(effects);
        }
    }
}
