//! One link: when its peer is asked, and how much of its silence counts.

use std::time::Duration;

use crate::cluster::probing::{InboundPeerTrafficKind, PeerTiming, Probe, Rumor};
use crate::time::Time;

/// A peer that is silent for so many intervals has missed a heartbeat, or an answer is overdue.
const GAP_INTERVALS: u32 = 2;

/// Traffic is steady once it has had no such gap for so many intervals.
const STEADY_INTERVALS: u32 = 3;

/// What a peer is to be sent. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingProbeMessage {
    Nothing,
    Sign,
    Answer,
    Question,
}

/// Who has been notified that an answer is overdue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuspicionSpread {
    Nobody,
    Helpers,
    All,
    /// Another member has notified all.
    Known,
}

/// A probe that is not answered yet.
#[derive(Debug)]
struct OpenProbe {
    /// The number of the first probe; the answer to any repetition will do.
    number: u64,
    sent_at: Time,
    /// From when the silence counts, unless the peer is heard later.
    since: Time,
    /// Whether another member misses the same peer.
    is_seconded: bool,
    spread: SuspicionSpread,
}

#[derive(Debug)]
pub(super) struct ProbedLink {
    pace: PeerTiming,
    heard: Time,
    /// The first and the last message of the latest traffic without a gap.
    run: Option<(Time, Time)>,
    /// The last probe or answer from the peer that came with its state.
    exchanged: Time,
    open_probe: Option<OpenProbe>,
    /// The number of this node's last probe, and when it was sent.
    sent: (u64, Time),
    /// The highest number of the peer's probes.
    received: u64,
    /// The last two: a single late answer is more likely a pause than a long way.
    round_trips: [Option<Duration>; 2],
    owed: PendingProbeMessage,
    rumors: Vec<Rumor>,
    /// Whether it is probed at each round.
    pub(super) is_unsettled: bool,
}

impl ProbedLink {
    pub(super) fn new(now: Time, pace: PeerTiming) -> Self {
        Self {
            pace,
            heard: now,
            run: None,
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
            let run = self.run.filter(|(_, last)| now.since(*last) <= self.gap());
            self.run = Some((run.map_or(now, |(first, _)| first), now));
        }
    }

    /// If the probe answers the open one, returns who was notified that it was overdue.
    pub(super) fn on_probe(&mut self, now: Time, probe: &Probe) -> Option<SuspicionSpread> {
        self.received = self.received.max(probe.number);
        if probe.number > 0 {
            self.exchanged = now;
            self.owe(PendingProbeMessage::Answer);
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

    /// Whether its answer has been found overdue.
    pub(super) fn is_overdue(&self) -> bool {
        self.open_probe
            .as_ref()
            .is_some_and(|open_probe| open_probe.spread != SuspicionSpread::Nobody)
    }

    /// Whether it was heard too recently for anybody to have missed it.
    pub(super) fn is_fresh(&self, now: Time) -> bool {
        now.since(self.heard) < self.gap()
    }

    pub(super) fn is_steady(&self) -> bool {
        let least = self.pace.interval * STEADY_INTERVALS;
        self.run.is_some_and(|(first, last)| last.since(first) >= least)
    }

    /// When a steady peer has missed a heartbeat.
    pub(super) fn expected_by(&self) -> Option<Time> {
        (self.is_steady() && !self.has_open_probe()).then(|| self.heard + self.gap())
    }

    pub(super) fn may_take_turn(&self, now: Time) -> bool {
        !self.has_open_probe() && now.since(self.exchanged) >= self.gap()
    }

    /// Whether a round, which comes once in `interval`, has to probe it out of turn.
    pub(super) fn is_due(&self, now: Time, interval: Duration) -> bool {
        let waited = now.since(self.sent.1);
        self.expected_by().is_some_and(|due| due <= now)
            || self.is_unsettled && waited >= interval / 2
            || self.has_open_probe() && waited >= interval / 2 + self.round_trip()
    }

    /// Starts a probe, or repeats the open one.
    pub(super) fn probe_peer(&mut self, now: Time) {
        self.owe(PendingProbeMessage::Question);
        if self.has_open_probe() {
            return;
        }
        // A heartbeat would have come at most an interval before the answer is due.
        let mut since = earlier(now + self.round_trip(), self.pace.interval);
        if self.is_steady() && !self.is_fresh(now) {
            since = earlier(now, self.pace.interval * STEADY_INTERVALS);
            self.run = None;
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

    /// Another member has not heard the peer for `silence`.
    pub(super) fn second(&mut self, now: Time, silence: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.is_seconded = true;
            open_probe.since =
                open_probe.since.min(earlier(now, silence.min(self.pace.silence_max / 2)));
        }
    }

    pub(super) fn set_spread(&mut self, spread: SuspicionSpread) {
        if let Some(open_probe) = &mut self.open_probe {
            open_probe.spread = spread;
        }
    }

    /// Returns who has to be notified now that the answer is overdue.
    pub(super) fn escalate(&mut self, now: Time, unhealthy: u32) -> Option<SuspicionSpread> {
        // Rounds come at whole intervals, so half of one less is two rounds later.
        let wait = (self.gap() * (1 + unhealthy)).min(self.pace.silence_max / 2);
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

    /// This node has not looked since `from`. Only `grace` of that time counts.
    pub(super) fn excuse(&mut self, now: Time, from: Time, grace: Duration) {
        if let Some(open_probe) = &mut self.open_probe {
            let unseen = now.since(from.max(open_probe.sent_at)).saturating_sub(grace);
            open_probe.since =
                now.min(open_probe.since.max(self.heard) + unseen).max(open_probe.since);
            open_probe.sent_at = open_probe.sent_at + unseen;
        }
    }

    /// The silence that counts.
    pub(super) fn silence(&self, now: Time) -> Duration {
        self.open_probe.as_ref().map_or(Duration::ZERO, |it| now.since(it.since.max(self.heard)))
    }

    pub(super) fn is_lost(&self, now: Time) -> bool {
        self.silence(now) > self.pace.silence_max && self.has_waited(now, self.pace.silence_max / 2)
    }

    /// Whether nothing has come for `wait` since the answer was due.
    fn has_waited(&self, now: Time, wait: Duration) -> bool {
        let due = self.open_probe.as_ref().map(|open_probe| open_probe.sent_at + self.round_trip());
        due.is_some_and(|due| now.since(due.max(self.heard)) >= wait)
    }

    pub(super) fn owe(&mut self, owed: PendingProbeMessage) {
        self.owed = self.owed.max(owed);
    }

    pub(super) fn queue_rumor(&mut self, rumor: Rumor) {
        self.owe(PendingProbeMessage::Sign);
        self.rumors.push(rumor);
    }

    pub(super) fn owes_something(&self) -> bool {
        self.owed != PendingProbeMessage::Nothing
    }

    /// What is owed, and whether this node's state goes with it.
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

    fn gap(&self) -> Duration {
        self.pace.interval * GAP_INTERVALS
    }

    fn round_trip(&self) -> Duration {
        self.round_trips.into_iter().flatten().min().unwrap_or_default()
    }
}

fn earlier(time: Time, by: Duration) -> Time {
    Time(time.0.saturating_sub(by))
}
