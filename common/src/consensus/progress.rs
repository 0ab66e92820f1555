//! A leader's view of another member.

use std::collections::VecDeque;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::disk_latency::AckLatency;
use crate::consensus::log::Log;
use crate::consensus::observers::feed_status::ObserverFeedStatus;
use crate::consensus::receive_rate::ReceiveRateMeter;
use crate::storage::FreeSpace;

/// The most bytes of entries in flight to one member. This is enough to keep a link busy until the
/// answers arrive, and limits how much of the leader's memory a slow member takes.
const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most messages with entries in flight to one member. A message is in flight until the member
/// has its entries on disk.
const IN_FLIGHT_MAX: usize = 4_096;

/// A leader's replication state for one member (Raft Figure 2: nextIndex, matchIndex), with the
/// flow control for that member.
///
/// Invariants: `match_index` is below `next_index`, and only grows while the leader leads, unless
/// the member's disk loses entries.
#[derive(Debug)]
pub(super) struct FollowerProgress {
    match_index: Index,
    next_index: Index,
    pub(super) pace: ReplicationPace,
    /// The last index and the size of each unacknowledged message.
    in_flight: VecDeque<(Index, usize)>,
    in_flight_bytes: usize,
    pub(super) delay: AckLatency,
    /// The leader's heartbeat number at the moment when `match_index` last grew.
    ///
    /// A member that rejects an `Append` echoes the latest heartbeat number that it has seen. If
    /// that number is no higher than this one, the rejection may just be a delayed message.
    pub(super) last_match_round: u64,
    /// The leader's heartbeat number at the moment when the member last confirmed a snapshot.
    ///
    /// A member that rejects an `Append` echoes the latest heartbeat number that it has seen. If
    /// that number is no higher than this one, the rejection may predate the snapshot.
    pub(super) last_snapshot_round: Option<u64>,
    /// The last entry in the snapshot that was last sent to the member.
    snapshot_index: Index,
    pub(super) rate: ReceiveRateMeter,
    /// When the member last answered, or bytes of a long message arrived from it.
    pub(super) last_heard_at: Option<Time>,
    /// When the member last answered without being stalled. Initially, when this leader began to
    /// track the member.
    pub(super) last_working_at: Time,
    /// The highest heartbeat round that the member has acknowledged.
    pub(super) round: u64,
    /// The highest heartbeat round that was sent to the member.
    pub(super) round_sent: u64,
    /// The last commit index that was sent to the member.
    pub(super) commit_sent: Index,
    /// The number of messages that need an answer and were sent to the member since the last
    /// heartbeat.
    pub(super) messages: u32,
    /// The free space on the member's disk, according to its last answer.
    pub(super) free_space: FreeSpace,
    pub(super) feed: ObserverFeedStatus,
}

/// How the leader sends entries to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicationPace {
    /// The leader does not know where the logs match, and sends one message at a time to find out.
    Probe {
        /// Whether a probe is in flight.
        is_sent: bool,
    },
    /// The logs match, so the leader sends many messages without waiting for answers (thesis
    /// §10.2.1: pipelining).
    Stream,
    /// The member needs entries that the leader has dropped, so a snapshot is being sent.
    Snapshot,
    /// The member is an observer, and gets its entries from another member.
    Fed,
}

impl FollowerProgress {
    /// Creates the state for a member whose log is unknown. The first probe assumes that it has all
    /// entries up to `last`.
    pub(super) fn new(now: Time, last: Index) -> Self {
        Self {
            match_index: Index(0),
            next_index: last.next(),
            pace: ReplicationPace::Probe { is_sent: false },
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            delay: AckLatency::default(),
            last_match_round: 0,
            last_snapshot_round: None,
            snapshot_index: Index(0),
            rate: ReceiveRateMeter::default(),
            last_heard_at: None,
            last_working_at: now,
            round: 0,
            round_sent: 0,
            commit_sent: Index(0),
            messages: 0,
            free_space: FreeSpace::Free,
            feed: ObserverFeedStatus::default(),
        }
    }

    /// The last entry that the member is known to have stored.
    pub(super) fn match_index(&self) -> Index {
        self.match_index
    }

    /// The next entry to send.
    pub(super) fn next_index(&self) -> Index {
        self.next_index
    }

    /// The index of the last entry that was sent to the member. Includes entries sent to test where
    /// the logs match, which don't advance `next_index`.
    pub(super) fn last_sent(&self) -> Index {
        self.in_flight.back().map_or(self.next_index.previous(), |(last, _)| *last)
    }

    /// The member still needs the log entries after the returned index. That is normally its match
    /// index. During a snapshot transfer, it is the snapshot's last entry. While the leader
    /// searches for where the logs match, it is the current guess.
    pub(super) fn needs_after(&self) -> Index {
        match self.pace {
            ReplicationPace::Snapshot => self.snapshot_index,
            ReplicationPace::Probe { .. } => self.next_index.previous(),
            ReplicationPace::Stream | ReplicationPace::Fed => self.match_index,
        }
    }

    pub(super) fn begin_snapshot(&mut self, index: Index) {
        self.pace = ReplicationPace::Snapshot;
        self.snapshot_index = index;
        self.rate.restart_window();
    }

    pub(super) fn on_snapshot_progress(&mut self, now: Time, bytes_sent: u64, log: &Log) {
        if self.pace == ReplicationPace::Snapshot {
            self.rate.sample(now, bytes_sent, log.bytes_up_to(log.last().index));
        }
    }

    /// Whether the member is receiving or loading a snapshot. Stays true after the transfer, until
    /// the member's match index has reached the snapshot's last entry.
    pub(super) fn is_taking_snapshot(&self) -> bool {
        self.pace == ReplicationPace::Snapshot
            || self.last_snapshot_round.is_some() && self.match_index < self.snapshot_index
    }

    /// Resets the state after the member has reconnected, since messages on the old connection may
    /// be lost.
    pub(super) fn reconnect(&mut self) {
        self.probe(self.next_index);
        self.delay = AckLatency::default();
        self.rate = ReceiveRateMeter::default();
        self.feed.reachable = None;
        self.round_sent = self.round;
        self.commit_sent = Index(0);
    }

    /// Switches to probing, to find out whether the logs match up to the entry before `next`.
    pub(super) fn probe(&mut self, next: Index) {
        self.next_index = next.max(self.match_index.next());
        self.pace = ReplicationPace::Probe { is_sent: false };
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// At the leader: records that this follower gets its entries from the member `feeder`, or
    /// directly from the leader if `feeder` is `None`. Returns whether that is a change.
    pub(super) fn set_feeder(&mut self, feeder: Option<NodeId>) -> bool {
        let was_fed = self.pace == ReplicationPace::Fed;
        if feeder == self.feed.feeder && feeder.is_some() == was_fed {
            return false;
        }
        if was_fed || feeder.is_some() {
            self.probe(self.match_index.next());
        }
        if feeder.is_some() {
            self.pace = ReplicationPace::Fed;
        }
        self.feed.set_feeder(feeder);
        true
    }

    /// Whether more entries may be sent.
    pub(super) fn can_send(&self) -> bool {
        match self.pace {
            ReplicationPace::Probe { is_sent } => !is_sent,
            ReplicationPace::Stream => {
                self.in_flight.len() < IN_FLIGHT_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
            }
            ReplicationPace::Snapshot | ReplicationPace::Fed => false,
        }
    }

    /// Whether the member has yet to be sent the entry `entry`, the commit index `commit` or the
    /// heartbeat round `round`.
    pub(super) fn lacks(&self, entry: Index, commit: Index, round: u64) -> bool {
        self.next_index <= entry || self.commit_sent < commit || self.round_sent < round
    }

    /// Records that the member was sent a message that it must answer.
    pub(super) fn on_append_sent(&mut self, round: u64, commit: Index) {
        self.round_sent = round;
        self.commit_sent = commit;
        self.messages = self.messages.saturating_add(1);
    }

    /// Records that a message with the entries up to `last` is in flight.
    pub(super) fn on_sent(&mut self, last: Index, bytes: usize) {
        match &mut self.pace {
            ReplicationPace::Probe { is_sent } => *is_sent = true,
            ReplicationPace::Stream => self.next_index = last.next(),
            ReplicationPace::Snapshot | ReplicationPace::Fed => return,
        }
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
    }

    /// Records that the member's log matches up to `index`, and returns whether the match index has
    /// grown. Late and duplicate answers change nothing (R8).
    pub(super) fn on_match(&mut self, index: Index) -> bool {
        while let Some((last, bytes)) = self.in_flight.front().copied()
            && last <= index
        {
            self.in_flight.pop_front();
            self.in_flight_bytes -= bytes;
        }
        let is_new = index > self.match_index;
        self.match_index = self.match_index.max(index);
        self.next_index = self.next_index.max(self.match_index.next());
        match self.pace {
            ReplicationPace::Probe { .. } if index.next() >= self.next_index => {
                self.pace = ReplicationPace::Stream;
                // The logs match, so start pipelining after the last entry sent. Entries that were
                // sent but are not acknowledged need no resend: the member may still be syncing
                // them.
                self.next_index = self.last_sent().next();
            }
            ReplicationPace::Probe { .. }
            | ReplicationPace::Stream
            | ReplicationPace::Snapshot
            | ReplicationPace::Fed => {}
        }
        is_new
    }

    /// Updates the leader's records after the member's match index has grown.
    ///
    /// - Saves the leader's heartbeat number `round`, by which delayed rejections of older `Append`
    ///   messages are recognized later.
    /// - Measures how fast the member receives entries, unless it has `reported` that it has caught
    ///   up.
    pub(super) fn on_advanced(
        &mut self,
        now: Time,
        round: u64,
        reported: MemberProgress,
        log: &Log,
    ) {
        self.last_match_round = round;
        if reported == MemberProgress::CaughtUp {
            self.rate = ReceiveRateMeter::default();
        } else if self.pace != ReplicationPace::Snapshot && self.match_index >= log.base().index {
            self.rate.sample(
                now,
                log.bytes_up_to(self.match_index),
                log.bytes_up_to(log.last().index),
            );
        }
    }

    /// Whether a rejected `Append` shows that the member has lost entries from its disk: it lacks
    /// the entry `prev`, which it had acknowledged. The rejection's heartbeat number `round` must
    /// be newer than that acknowledgement, or it could just be a delayed message.
    pub(super) fn has_fallen_back(&self, prev: Index, round: u64) -> bool {
        prev <= self.match_index && round > self.last_match_round
    }

    /// Resets the match index to 0, because the member has lost entries. The leader then searches
    /// for where the logs match, starting at the entry before `next`.
    pub(super) fn forget_match(&mut self, next: Index) {
        self.match_index = Index(0);
        self.probe(next);
    }

    /// Whether the member's rejection of the entries after `prev` is still relevant, rather than a
    /// late answer to an outdated `Append`.
    pub(super) fn is_current_rejection(&self, prev: Index) -> bool {
        match self.pace {
            ReplicationPace::Probe { .. } => {
                prev.next() == self.next_index || prev == self.last_sent()
            }
            ReplicationPace::Stream | ReplicationPace::Fed => prev > self.match_index,
            ReplicationPace::Snapshot => false,
        }
    }

    /// Whether the member may have rejected an `Append` before it installed its last snapshot,
    /// which makes the rejection obsolete. `round` is the heartbeat number in the rejection.
    ///
    /// Such a rejection can arrive late, because the snapshot's confirmation uses another
    /// connection and can overtake it. Ignoring it is safe: if the logs still conflict, the member
    /// rejects the next heartbeat too.
    pub(super) fn may_precede_snapshot(&self, round: u64) -> bool {
        self.last_snapshot_round.is_some_and(|confirmed| round <= confirmed)
    }

    /// Whether the member was heard within the time `within`.
    pub(super) fn is_active(&self, now: Time, within: std::time::Duration) -> bool {
        self.last_heard_at.is_some_and(|last_heard_at| now.since(last_heard_at) <= within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R8: "matchIndex ... increases monotonically", Raft Figure 2.
    #[test]
    fn late_answers_move_nothing_back() {
        let mut progress = FollowerProgress::new(Time::default(), Index(0));
        assert!(progress.on_match(Index(0)) || progress.pace == ReplicationPace::Stream);
        for last in [3, 6, 9] {
            progress.on_sent(Index(last), 10);
        }
        assert!(progress.on_match(Index(6)));
        assert!(!progress.on_match(Index(3)));
        assert_eq!((progress.match_index(), progress.next_index()), (Index(6), Index(10)));
        assert!(
            !progress.is_current_rejection(Index(5)) && progress.is_current_rejection(Index(7))
        );
        progress.probe(Index(2));
        assert_eq!(progress.next_index(), Index(7));
    }

    #[test]
    fn a_member_that_does_not_answer_is_sent_no_more() {
        let mut progress = FollowerProgress::new(Time::default(), Index(0));
        progress.on_match(Index(0));
        progress.on_sent(Index(1), IN_FLIGHT_BYTES_MAX);
        assert!(!progress.can_send());
        progress.on_match(Index(1));
        assert!(progress.can_send());
    }
}
