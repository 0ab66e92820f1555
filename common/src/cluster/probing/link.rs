//! The probing state of one link: when to probe the peer, and how much of its silence counts.

use std::time::Duration;

use distdb_protocol::time::Time;

use crate::cluster::probing::{InboundPeerTrafficKind, PeerTiming, Probe, Rumor};

/// How many heartbeat intervals the failure detector waits for a peer before it considers the peer
/// late. This applies both to an answer to a probe, and to the next message of a peer that sends
/// regularly.
const GAP_INTERVALS: u32 = 2;

/// After a peer has sent messages regularly for this many heartbeat intervals, the failure detector
/// treats them as heartbeats. A pause of more than [`GAP_INTERVALS`] then triggers a probe at once.
const STEADY_INTERVALS: u32 = 3;

/// The message that the failure detector must send to a peer next.
///
/// If several are pending, only the greatest variant is sent, because it includes the lesser ones.
/// A probe (`Question`) also carries the answer to the peer's last probe, and any message is a sign
/// of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingProbeMessage {
    Nothing,
    SignOfLife,
    Answer,
    Question,
}

/// Which members have been notified that a peer is late in answering this node's probe. `Helpers`
/// are a few members that are asked to probe the peer too, as in SWIM's indirect probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspicionSpread {
    Nobody,
    Helpers,
    All,
    /// Another member has already notified all members that the peer is not answering, so this node
    /// need not.
    Known,
}

/// A probe that is not answered yet.
#[derive(Debug)]
struct OpenProbe {
    /// The sequence number with which this probe was first sent. Retransmissions get higher
    /// numbers, and an answer to any of them counts as an answer to this probe.
    number: u64,
    sent_at: Time,
    /// The time from which the probed peer counts as silent, unless a message from it has arrived
    /// since.
    since: Time,
    /// Whether another member has confirmed that the probed peer does not answer its probes either.
    is_seconded: bool,
    spread: SuspicionSpread,
}

#[derive(Debug)]
pub(super) struct ProbedLink {
    pace: PeerTiming,
    heard: Time,
    /// When the peer began to send messages regularly, and when its latest message arrived. A long
    /// pause restarts this period. The failure detector's own messages don't count.
    ///
    /// If a peer has been sending regularly for long enough, a pause triggers a probe at once.
    traffic_run: Option<(Time, Time)>,
    /// When the last probe, or answer to a probe, arrived from the peer. Routine probes go to the
    /// peer for which this time is oldest. Other messages don't count, because they don't carry the
    /// peer's replication state.
    exchanged: Time,
    open_probe: Option<OpenProbe>,
    /// The number of this node's last probe, and when it was sent.
    sent: (u64, Time),
    /// The highest probe number received from the peer.
    received: u64,
    /// The last two round-trip times. The smaller one is used, because a single late answer is more
    /// likely due to a pause than to a slow network.
    round_trips: [Option<Duration>; 2],
    owed: PendingProbeMessage,
    rumors: Vec<Rumor>,
    /// Whether to probe the peer at every heartbeat interval, instead of only occasionally. It is
    /// set in two cases:
    ///
    /// - The peer has not acknowledged this node's latest state, which probes carry.
    /// - The peer reports that it receives nothing from this node.
    pub(super) is_unsettled: bool,
}

impl ProbedLink {
    pub(super) fn new(now: Time, pace: PeerTiming) -> Self {
        Self {
            pace,
            heard: now,
            traffic_run: None,
            exchanged: now,
            open_probe: None,
            sent: (0, now),
            received: 0,
            round_trips: [None; 2],
            owed: PendingProbeMessage::Nothing,
            rumors: Vec::new(),
            is_unsettled: false,
        }
    }

    pub(super) fn heard(&self) -> Time {
        self.heard
    }

    pub(super) fn exchanged(&self) -> Time {
        self.exchanged
    }

    pub(super) fn hear(&mut self, now: Time, traffic: InboundPeerTrafficKind) {
        self.heard = now;
        if traffic != InboundPeerTrafficKind::Control {
            let traffic_run =
                self.traffic_run.filter(|(_, last)| now.since(*last) <= self.gap_max());
            self.traffic_run = Some((traffic_run.map_or(now, |(first, _)| first), now));
        }
    }

    /// Handles a failure-detector message from the peer: a probe, an answer, or both. Returns
    /// `None` unless it answers this node's outstanding probe.
    ///
    /// While waiting for that answer, this node may have reported the peer to other members as a
    /// suspect. The result says how widely that suspicion has spread.
    pub(super) fn on_probe(&mut self, now: Time, probe: &Probe) -> Option<SuspicionSpread> {
        self.received = self.received.max(probe.number);
        if probe.number > 0 {
            self.exchanged = now;
            self.schedule(PendingProbeMessage::Answer);
        }
        let open_probe =
            self.open_probe.take_if(|open_probe| open_probe.number <= probe.answers)?;
        self.exchanged = now;
        let took = now.since(open_probe.sent_at).min(self.pace.silence_max * 2);
        self.round_trips = [self.round_trips[1], Some(took)];
        Some(open_probe.spread)
    }

    pub(super) fn has_open_probe(&self) -> bool {
        self.open_probe.is_some()
    }

    /// Returns whether the peer is under suspicion: this node's probe is unanswered, and this node
    /// or another member has already reported the peer as late.
    pub(super) fn is_overdue(&self) -> bool {
        self.open_probe
            .as_ref()
            .is_some_and(|open_probe| open_probe.spread != SuspicionSpread::Nobody)
    }

    /// Returns whether a message from the peer has arrived within the last two heartbeat intervals,
    /// so that the peer does not count as late.
    pub(super) fn was_just_heard(&self, now: Time) -> bool {
        now.since(self.heard) < self.gap_max()
    }

    pub(super) fn is_steady(&self) -> bool {
        let least = self.pace.interval * STEADY_INTERVALS;
        self.traffic_run.is_some_and(|(first, last)| last.since(first) >= least)
    }

    /// For a peer that sends messages regularly, such as a Raft leader, returns when its next
    /// message will count as late. Returns `None` for any other peer, or if a probe of the peer is
    /// already outstanding.
    pub(super) fn expected_by(&self) -> Option<Time> {
        (self.is_steady() && !self.has_open_probe()).then(|| self.heard + self.gap_max())
    }

    pub(super) fn is_due_for_rotation(&self, now: Time) -> bool {
        !self.has_open_probe() && now.since(self.exchanged) >= self.gap_max()
    }

    /// Returns whether the peer needs a probe now, outside the usual rotation through all peers.
    /// That is so in three cases:
    ///
    /// - The peer used to send regularly, and has stopped.
    /// - The peer is marked for probing in every round (`is_unsettled`).
    /// - An unanswered probe must be retransmitted.
    ///
    /// `interval` is the time between rounds of probes.
    pub(super) fn is_due(&self, now: Time, interval: Duration) -> bool {
        let waited = now.since(self.sent.1);
        self.expected_by().is_some_and(|due| due <= now)
            || self.is_unsettled && waited >= interval / 2
            || self.has_open_probe() && waited >= interval / 2 + self.round_trip()
    }

    /// Schedules a probe of the peer. If an earlier probe is still unanswered, the new one counts
    /// as its retransmission.
    pub(super) fn probe_peer(&mut self, now: Time) {
        self.schedule(PendingProbeMessage::Question);
        if self.has_open_probe() {
            return;
        }
        // Choose the time from which the peer counts as silent. The timeouts are shared with
        // heartbeats, where silence starts one interval before the next message is due. Do the same
        // here: the answer is due one round trip from now, so subtract one interval from that.
        let mut since = saturating_sub_time(now + self.round_trip(), self.pace.interval);
        if self.is_steady() && !self.was_just_heard(now) {
            since = saturating_sub_time(now, self.pace.interval * STEADY_INTERVALS);
            self.traffic_run = None;
        }
        let number = self.sent.0 + 1;
        self.open_probe = Some(OpenProbe {
            number,
            sent_at: now,
            since,
            is_seconded: false,
            spread: SuspicionSpread::Nobody,
        });
    }

    /// Records another member's report that the peer does not answer it either. `silence` is how
    /// long that member has not heard from the peer.
    pub(super) fn confirm_suspicion(&mut self, now: Time, silence: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.is_seconded = true;
            open_probe.since = open_probe
                .since
                .min(saturating_sub_time(now, silence.min(self.pace.silence_max / 2)));
        }
    }

    pub(super) fn set_spread(&mut self, spread: SuspicionSpread) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.spread = spread;
        }
    }

    /// If the peer's answer to a probe is overdue, returns which members to notify now. At first
    /// these are a few members, which then probe the peer too. Once another member confirms the
    /// silence, all members are notified. Returns `None` if there is nobody new to notify.
    ///
    /// The higher `unhealthy` is, the later an answer counts as overdue. It rises if this node was
    /// recently paused, or has suspected a peer wrongly (Lifeguard's local health multiplier).
    pub(super) fn escalate(&mut self, now: Time, unhealthy: u32) -> Option<SuspicionSpread> {
        // This check runs only once per heartbeat interval. If timer jitter made it run just before
        // `wait` ends, the late answer would go unnoticed for another interval. So subtract half an
        // interval from `wait`.
        let wait = (self.gap_max() * (1 + unhealthy)).min(self.pace.silence_max / 2);
        let is_overdue = self.has_waited(now, wait.saturating_sub(self.pace.interval / 2));
        let open_probe = self.open_probe.as_mut().filter(|_| is_overdue)?;
        open_probe.spread = match (open_probe.spread, open_probe.is_seconded) {
            (SuspicionSpread::Nobody | SuspicionSpread::Helpers, true) => SuspicionSpread::All,
            (SuspicionSpread::Nobody, false) => SuspicionSpread::Helpers,
            (SuspicionSpread::Helpers, false)
            | (SuspicionSpread::All | SuspicionSpread::Known, _) => return None,
        };
        Some(open_probe.spread)
    }

    /// Excludes a pause of this node from the peer's measured silence. `from` is when this node
    /// last checked the peer. Any time since then beyond `grace` is taken to be such a pause.
    pub(super) fn discount_pause(&mut self, now: Time, from: Time, grace: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            let unseen = now.since(from.max(open_probe.sent_at)).saturating_sub(grace);
            open_probe.since =
                now.min(open_probe.since.max(self.heard) + unseen).max(open_probe.since);
            open_probe.sent_at = open_probe.sent_at + unseen;
        }
    }

    /// Returns how long the peer has been silent, for failure detection. Returns zero unless a
    /// probe is unanswered, because an idle peer need not send anything.
    pub(super) fn silence(&self, now: Time) -> Duration {
        self.open_probe
            .as_ref()
            .map_or(Duration::ZERO, |probe| now.since(probe.since.max(self.heard)))
    }

    pub(super) fn is_lost(&self, now: Time) -> bool {
        self.silence(now) > self.pace.silence_max && self.has_waited(now, self.pace.silence_max / 2)
    }

    /// Returns whether a probe is unanswered, and the peer has sent nothing for `wait` since the
    /// answer was expected.
    fn has_waited(&self, now: Time, wait: Duration) -> bool {
        let due = self.open_probe.as_ref().map(|open_probe| open_probe.sent_at + self.round_trip());
        due.is_some_and(|due| now.since(due.max(self.heard)) >= wait)
    }

    pub(super) fn schedule(&mut self, owed: PendingProbeMessage) {
        self.owed = self.owed.max(owed);
    }

    pub(super) fn queue_rumor(&mut self, rumor: Rumor) {
        self.schedule(PendingProbeMessage::SignOfLife);
        self.rumors.push(rumor);
    }

    pub(super) fn has_pending_message(&self) -> bool {
        self.owed != PendingProbeMessage::Nothing
    }

    /// Builds the failure detector's next message for the peer. The `bool` is true if the message
    /// is a probe or an answer to one. The caller must then piggyback the replication modes'
    /// heartbeats on it.
    pub(super) fn take_probe(&mut self, now: Time) -> (Probe, bool) {
        let owed = std::mem::replace(&mut self.owed, PendingProbeMessage::Nothing);
        if owed == PendingProbeMessage::Question {
            self.sent = (self.sent.0 + 1, now);
        }
        let probe = Probe {
            number: if owed == PendingProbeMessage::Question { self.sent.0 } else { 0 },
            answers: self.received,
            state: 0,
            is_deaf: self.silence(now) >= self.pace.silence_max / 2,
            rumors: std::mem::take(&mut self.rumors),
        };
        (probe, owed >= PendingProbeMessage::Answer)
    }

    fn gap_max(&self) -> Duration {
        self.pace.interval * GAP_INTERVALS
    }

    fn round_trip(&self) -> Duration {
        self.round_trips.into_iter().flatten().min().unwrap_or_default()
    }
}

fn saturating_sub_time(time: Time, by: Duration) -> Time {
    Time(time.0.saturating_sub(by))
}
