//! Moves committed entries to the observers. A *feeder* is the member from which an observer gets
//! them. Followers feed observers, and observers feed further observers, so that no member's work
//! grows with their number.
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
//! This file decides only when entries are requested and sent. What a feeder may send, and how an
//! observer appends it, is [rule 9](crate::consensus) in `append`. Writes and linearizable reads go
//! straight to the leader.
//!
//! An observer repeats its request while entries are missing, because a message may have been lost.
//! But the answer may also be long and still in flight. So a feeder sends each entry once. It
//! answers a repeated request with an empty `Fed` whose `prev` is the last entry sent. If the
//! observer lacks that entry, it starts again with `Sated` and `Hungry`.
//!
//! An observer that stays behind although entries arrive asks the leader for another feeder. It
//! does so between two messages, so nothing is sent twice if its own link is the slow one.
//!
//! If an observer is assigned a feeder to which it has no link, it sends the leader a list of its
//! links in `Reaches`. The leader then chooses only among those members.
//!
//! The leader assigns the feeders in [`super::feeder_assignment`], with the shape from
//! [`super::tree`]. [`super::heartbeat_relay`] detects a feeder that fails.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::consensus::append::FedOutcome;
use crate::consensus::log::Entry;
use crate::consensus::message::{Append, Message};
use crate::consensus::{Effects, Raft, RaftTimer, SendTiming};

/// The shortest time between two messages in which a member relays entries to an observer. Batching
/// the entries pays, because one message costs as much as dozens of entries.
const FEED_INTERVAL: Duration = Duration::from_millis(5);

/// This node's state for relaying committed entries: as an observer that receives them from another
/// member, and as a member that passes them on to observers.
#[derive(Debug, Default)]
pub(in crate::consensus) struct ObserverReplicationState {
    /// At an observer: the member that relays the log to it; `None` if the leader sends it
    /// directly.
    feeder: Option<NodeId>,
    /// When this observer last got new entries from the member that relays the log to it.
    fed_at: Time,
    /// When this observer last asked for relayed entries to be resent, because it saw a gap in
    /// them; `None` if new entries have arrived since.
    restarted_at: Option<Time>,
    /// Whether this observer has asked in vain for missing entries to be resent: an election
    /// timeout later, the entries relayed to it still don't connect to its log.
    is_gap_lasting: bool,
    /// Measures whether entries are relayed to this observer too slowly. Holds a commit index of
    /// the leader that the observer has yet to reach, and the time when it began to wait for it.
    owed: Option<(Index, Time)>,
    /// Until this time, the observer does not repeat its request for entries. Set when it complains
    /// to the leader about a slow source of entries, so that the leader has time to assign another.
    paused_until: Time,
    /// When this observer last reported its links to a leader, and whether it has gained a link
    /// since.
    links_reported: Option<(Time, bool)>,
    /// The observers to which this node relays the log.
    observers: BTreeMap<NodeId, ObserverProgress>,
    next: Time,
}

/// What a member knows of an observer to which it relays the log.
#[derive(Debug, Default)]
struct ObserverProgress {
    /// The observer's unanswered request: it wants the committed entries after this index. `None`
    /// if no request is pending.
    after: Option<Index>,
    /// The last entry that was sent to the observer.
    sent: Index,
}

impl ObserverReplicationState {
    pub(in crate::consensus) fn observers(&self) -> impl Iterator<Item = NodeId> {
        self.observers.keys().copied()
    }

    /// Lists the observers to which this node relays the log, each with the index after which it
    /// needs entries.
    pub(in crate::consensus) fn positions(&self) -> impl Iterator<Item = (NodeId, Index)> {
        self.observers
            .iter()
            .map(|(observer, progress)| (*observer, progress.after.unwrap_or(progress.sent)))
    }

    pub(in crate::consensus) fn on_new_link(&mut self) {
        self.links_reported = self.links_reported.map(|(at, _)| (at, true));
    }

    /// Stops relaying the log to `observer`. Called when it disconnects, switches to another
    /// source, or wants its entries resent.
    pub(in crate::consensus) fn forget(&mut self, observer: NodeId) {
        self.observers.remove(&observer);
    }

    /// Whether this observer expects its next entries from the peer `from`. If so, a partly
    /// received message from that peer is a sign of progress, and restarts the observer's timeouts.
    ///
    /// True if `from` relays the log to this observer, unless its entries keep leaving a gap in the
    /// observer's log.
    pub(in crate::consensus) fn is_awaited(&self, from: NodeId) -> bool {
        self.feeder == Some(from) && !self.is_gap_lasting
    }

    fn forget_gap(&mut self) {
        self.restarted_at = None;
        self.is_gap_lasting = false;
    }

    /// At an observer: returns how long it has been lagging, after relayed entries have arrived.
    /// `commit` is its own commit index, and `known` is the leader's. Returns zero if it has caught
    /// up.
    ///
    /// The leader's commit index keeps moving, so the observer notes it as a fixed target and times
    /// how long it takes to get there. On reaching the target, it notes the next one.
    fn on_delivery(&mut self, now: Time, commit: Index, known: Index) -> Duration {
        let since = self.owed.filter(|_| commit < known).map_or(now, |(_, since)| since);
        let owed = self.owed.filter(|(index, _)| commit < *index);
        self.owed = owed.or((commit < known).then_some((known, now)));
        now.since(since)
    }
}

impl Raft {
    /// The member from which this observer gets its entries; `None` if it gets them from the
    /// leader.
    pub fn feeder(&self) -> Option<NodeId> {
        self.feeding.feeder
    }

    pub(in crate::consensus) fn on_feed_from(
        &mut self,
        now: Time,
        from: NodeId,
        named: NodeId,
        effects: &mut Effects,
    ) {
        if self.leader() != Some(from) {
            return;
        }
        let feeder = Some(named).filter(|_| named != from);
        if feeder.is_some() && !self.is_connected(named) {
            self.report_links(now, effects);
        }
        if self.set_feeder(now, feeder, effects) {
            self.request_entries(effects);
        } else {
            self.repeat_request(now, effects);
        }
    }

    /// Sends the leader a new list of the members to which this observer is connected, if a
    /// connection was added since the last list. Sends at most one per election timeout.
    pub(in crate::consensus) fn update_links(&mut self, now: Time, effects: &mut Effects) {
        let is_due = |(at, has_more)| has_more && now.since(at) >= self.config.election_timeout;
        if self.feeding.links_reported.is_some_and(is_due) {
            self.report_links(now, effects);
        }
    }

    fn report_links(&mut self, now: Time, effects: &mut Effects) {
        if let Some(leader) = self.leader().filter(|leader| self.is_connected(*leader)) {
            self.feeding.links_reported = Some((now, false));
            self.send_if_connected(
                leader,
                Message::Reaches(self.peers().collect()),
                SendTiming::Now,
                effects,
            );
        }
    }

    /// Makes this observer get its entries from the member `feeder`, or from the leader if it is
    /// `None`. Returns whether the source has changed.
    pub(in crate::consensus) fn set_feeder(
        &mut self,
        now: Time,
        feeder: Option<NodeId>,
        effects: &mut Effects,
    ) -> bool {
        let before = std::mem::replace(&mut self.feeding.feeder, feeder);
        if before == feeder {
            return false;
        }
        if let Some(before) = before {
            self.send_if_connected(before, Message::Sated, SendTiming::Now, effects);
        }
        self.feeding.forget_gap();
        self.feeding.owed = None;
        self.feeding.paused_until = now;
        self.relay.restart(now);
        self.restart_election_timer(now);
        true
    }

    /// At an observer: requests the next committed entries from the member that relays the log to
    /// it. The request is normally sent at once, because reads and watches wait for those entries.
    /// If too much data is still unsynced, it is sent after the disk sync, as backpressure.
    pub(in crate::consensus) fn request_entries(&self, effects: &mut Effects) {
        if let Some(feeder) = self.feeding.feeder {
            let when = if self.is_backlog_full() { SendTiming::AfterSync } else { SendTiming::Now };
            self.send_if_connected(feeder, Message::Hungry(self.commit_index), when, effects);
        }
    }

    /// Repeats this observer's request for committed entries if it lacks some and none have arrived
    /// recently. The request or its answer may have been lost.
    pub(in crate::consensus) fn repeat_request(&self, now: Time, effects: &mut Effects) {
        let is_flowing = now.since(self.feeding.fed_at) < self.config.heartbeat_interval;
        let is_paused = now < self.feeding.paused_until;
        if !is_flowing && !is_paused && self.commit_index < self.leader_commit {
            self.request_entries(effects);
        }
    }

    pub(in crate::consensus) fn on_hungry(
        &mut self,
        now: Time,
        from: NodeId,
        after: Index,
        effects: &mut Effects,
    ) {
        if self.configuration().get(from).is_none() {
            return;
        }
        let is_new = !self.feeding.observers.contains_key(&from);
        let progress = self.feeding.observers.entry(from).or_default();
        let sent = progress.sent;
        if after < sent {
            let prev = self.log.id_at(sent).unwrap_or(self.log.base());
            return self.send_fed(from, prev, Vec::new(), effects);
        }
        progress.after = Some(after);
        if is_new && let Some(relayed) = self.relay.recent(now) {
            self.send_if_connected(from, Message::Relayed(relayed), SendTiming::Now, effects);
        }
    }

    /// Sends newly committed entries to the observers that have requested them.
    pub(in crate::consensus) fn feed(&mut self, now: Time, effects: &mut Effects) {
        let commit = self.commit_index;
        let requested = self.feeding.observers.values().filter_map(|progress| progress.after);
        if requested.min().is_none_or(|after| after >= commit) {
            return;
        }
        if now < self.feeding.next {
            return self.timers.set(RaftTimer::Feed, self.feeding.next);
        }
        self.feeding.next = now + FEED_INTERVAL;
        let due = self.feeding.observers.iter_mut().filter_map(|(observer, progress)| {
            progress.after.take_if(|after| *after < commit).map(|after| (*observer, after))
        });
        for (observer, after) in due.collect::<Vec<_>>() {
            let Some(prev) = self.log.id_at(after) else {
                // The requested entries are no longer in this node's memory, so answer without any.
                // The observer must get them, or a snapshot, from the leader.
                self.send_fed(observer, self.log.base(), Vec::new(), effects);
                continue;
            };
            let entries = self.committed_entries_after(after);
            let sent = Index(after.0 + entries.len() as u64);
            self.feeding.observers.entry(observer).and_modify(|progress| progress.sent = sent);
            self.send_fed(observer, prev, entries, effects);
        }
    }

    fn send_fed(&self, to: NodeId, prev: EntryId, entries: Vec<Entry>, effects: &mut Effects) {
        let term = self.term;
        let commit = self.commit_index;
        let has_space = self.leader_has_space;
        let fed = Append { term, prev, entries, commit, round: 0, has_space };
        self.send_if_connected(to, Message::Fed(fed), self.when_term_is_durable(), effects);
    }

    pub(in crate::consensus) fn on_fed(
        &mut self,
        now: Time,
        from: NodeId,
        fed: Append,
        effects: &mut Effects,
    ) {
        if self.feeding.feeder != Some(from) {
            return;
        }
        let before = self.commit_index;
        let end = Index(fed.prev.index.0 + fed.entries.len() as u64);
        let has_entries = end > fed.prev.index;
        match self.append_fed(now, from, fed, effects) {
            FedOutcome::Ignored => return,
            FedOutcome::Gap => self.on_gap(now, from, effects),
            FedOutcome::Committed | FedOutcome::Contradiction => {}
        }
        if self.configuration().is_voter(self.config.node) {
            // The received entries have promoted this node to voter, and voters get the log
            // directly from the leader. The leader does not tell a voter to stop requesting relayed
            // entries, so this node must stop by itself.
            self.set_feeder(now, None, effects);
        }
        let has_advanced = self.commit_index > before;
        if has_advanced {
            self.feeding.fed_at = now;
            self.feeding.forget_gap();
            self.relay.on_progress();
            if self.give_up_slow_feeder(now, effects) {
                return;
            }
        }
        // Each request gets one answer, so request more if this answer brought new entries, or held
        // only duplicates.
        if has_advanced || has_entries && end <= self.commit_index {
            self.request_entries(effects);
        }
    }

    /// Asks the leader to let another member relay the log to this observer, if the observer has
    /// stayed behind for an election timeout although entries arrive. Returns whether it has asked.
    fn give_up_slow_feeder(&mut self, now: Time, effects: &mut Effects) -> bool {
        let behind = self.feeding.on_delivery(now, self.commit_index, self.leader_commit);
        if self.is_backlog_full() {
            // This node is behind because its own disk is slow, so don't blame the member that
            // relays the entries.
            self.feeding.owed = None;
            return false;
        }
        let is_slow = behind >= self.leader_timeout();
        let Some(leader) = self.leader().filter(|leader| is_slow && self.is_connected(*leader))
        else {
            return false;
        };
        self.feeding.owed = None;
        self.feeding.paused_until = now + self.leader_timeout();
        self.send_if_connected(
            leader,
            Message::Unfed(self.feeding.feeder),
            SendTiming::Now,
            effects,
        );
        true
    }

    /// At an observer: handles relayed entries that don't connect to its log, because earlier ones
    /// are missing. Asks the sender, `feeder`, to resend from the first missing entry, at most once
    /// per election timeout. The missing entries were lost, rejected for lack of disk space, or
    /// already dropped by `feeder`.
    fn on_gap(&mut self, now: Time, feeder: NodeId, effects: &mut Effects) {
        let before = self.feeding.restarted_at;
        // Ask for the missing entries at most once per election timeout. If this node has just
        // asked, the current message was probably sent before that request arrived.
        let is_due =
            before.is_none_or(|restarted_at| now.since(restarted_at) >= self.leader_timeout());
        self.feeding.is_gap_lasting |= is_due && before.is_some();
        self.feeding.owed = None;
        if is_due {
            self.feeding.restarted_at = Some(now);
            self.send_if_connected(feeder, Message::Sated, SendTiming::Now, effects);
            self.request_entries(effects);
        }
    }
}
