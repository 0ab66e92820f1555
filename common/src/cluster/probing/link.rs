//! One link: when its peer is asked, and how much of its silence counts.

use std::time::Duration;

use crate::cluster::probing::{Pace, Probe, Rumor, Traffic};
use crate::time::Time;

/// A peer that is silent for so many intervals has missed a heartbeat, or an answer is overdue.
const GAP_INTERVALS: u32 = 2;

/// Traffic is steady once it has had no such gap for so many intervals.
const STEADY_INTERVALS: u32 = 3;

/// What a peer is to be sent. Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owed {
    Nothing,
    Sign,
    Answer,
    Question,
}

/// Who has been told that an answer is overdue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    Nobody,
    Helpers,
    All,
    /// Another member has told all.
    Known,
}

/// A probe that is not answered yet.
#[derive(Debug)]
struct Question {
    /// That of its first probe; the answer to any repetition will do.
    number: u64,
    asked: Time,
    /// From when the silence counts, unless the peer is heard later.
    since: Time,
    /// Whether another member misses the same peer.
    is_seconded: bool,
    spread: Spread,
}

#[derive(Debug)]
pub(super) struct Link {
    pace: Pace,
    heard: Time,
    /// The first and the last message of the latest traffic without a gap.
    run: Option<(Time, Time)>,
    /// The last probe or answer from the peer that came with its state.
    exchanged: Time,
    question: Option<Question>,
    /// The number of this node's last probe, and when it was sent.
    sent: (u64, Time),
    /// The highest number of the peer's probes.
    received: u64,
    /// The last two: a single late answer is more likely a pause than a long way.
    round_trips: [Option<Duration>; 2],
    owed: Owed,
    rumors: Vec<Rumor>,
    /// Whether it is probed at each round.
    pub(super) is_unsettled: bool,
}

impl Link {
    pub(super) fn new(now: Time, pace: Pace) -> Self {
        Self {
            pace,
            heard: now,
            run: None,
            exchanged: now,
            question: None,
            sent: (0, now),
            received: 0,
            round_trips: [None; 2],
            owed: Owed::Nothing,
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

    pub(super) fn hear(&mut self, now: Time, traffic: Traffic) {
        self.heard = now;
        if traffic != Traffic::Control {
            let run = self.run.filter(|(_, last)| now.since(*last) <= self.gap());
            self.run = Some((run.map_or(now, |(first, _)| first), now));
        }
    }

    /// If the probe answers the open question, returns who was told of that.
    pub(super) fn on_probe(&mut self, now: Time, probe: &Probe) -> Option<Spread> {
        self.received = self.received.max(probe.number);
        if probe.number > 0 {
            self.exchanged = now;
            self.owe(Owed::Answer);
        }
        let question = self.question.take_if(|question| question.number <= probe.answers)?;
        self.exchanged = now;
        let took = now.since(question.asked).min(self.pace.patience * 2);
        self.round_trips = [self.round_trips[1], Some(took)];
        Some(question.spread)
    }

    pub(super) fn is_asked(&self) -> bool {
        self.question.is_some()
    }

    /// Whether its answer has been found overdue.
    pub(super) fn is_doubted(&self) -> bool {
        self.question.as_ref().is_some_and(|question| question.spread != Spread::Nobody)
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
        (self.is_steady() && !self.is_asked()).then(|| self.heard + self.gap())
    }

    pub(super) fn may_take_turn(&self, now: Time) -> bool {
        !self.is_asked() && now.since(self.exchanged) >= self.gap()
    }

    /// Whether a round, which comes once in `interval`, has to probe it out of turn.
    pub(super) fn is_due(&self, now: Time, interval: Duration) -> bool {
        let waited = now.since(self.sent.1);
        self.expected_by().is_some_and(|due| due <= now)
            || self.is_unsettled && waited >= interval / 2
            || self.is_asked() && waited >= interval / 2 + self.round_trip()
    }

    /// Opens a question, or repeats the open one.
    pub(super) fn ask(&mut self, now: Time) {
        self.owe(Owed::Question);
        if self.is_asked() {
            return;
        }
        // A heartbeat would have come at most an interval before the answer is due.
        let mut since = earlier(now + self.round_trip(), self.pace.interval);
        if self.is_steady() && !self.is_fresh(now) {
            since = earlier(now, self.pace.interval * STEADY_INTERVALS);
            self.run = None;
        }
        let (number, is_seconded, spread) = (self.sent.0 + 1, false, Spread::Nobody);
        self.question = Some(Question { number, asked: now, since, is_seconded, spread });
    }

    /// Another member has not heard the peer for `silence`.
    pub(super) fn second(&mut self, now: Time, silence: Duration) {
        if let Some(question) = &mut self.question {
            question.is_seconded = true;
            question.since = question.since.min(earlier(now, silence.min(self.pace.patience / 2)));
        }
    }

    pub(super) fn set_spread(&mut self, spread: Spread) {
        if let Some(question) = &mut self.question {
            question.spread = spread;
        }
    }

    /// Returns who has to be told now that the answer is overdue.
    pub(super) fn escalate(&mut self, now: Time, unhealthy: u32) -> Option<Spread> {
        // Rounds come at whole intervals, so half of one less is two rounds later.
        let wait = (self.gap() * (1 + unhealthy)).min(self.pace.patience / 2);
        let is_overdue = self.has_waited(now, wait.saturating_sub(self.pace.interval / 2));
        let question = self.question.as_mut().filter(|_| is_overdue)?;
        question.spread = match (question.spread, question.is_seconded) {
            (Spread::Nobody | Spread::Helpers, true) => Spread::All,
            (Spread::Nobody, false) => Spread::Helpers,
            (Spread::Helpers, false) | (Spread::All | Spread::Known, _) => return None,
        };
        Some(question.spread)
    }

    /// This node has not looked since `from`. Only `grace` of that time counts.
    pub(super) fn excuse(&mut self, now: Time, from: Time, grace: Duration) {
        if let Some(question) = &mut self.question {
            let unseen = now.since(from.max(question.asked)).saturating_sub(grace);
            question.since = now.min(question.since.max(self.heard) + unseen).max(question.since);
            question.asked = question.asked + unseen;
        }
    }

    /// The silence that counts.
    pub(super) fn silence(&self, now: Time) -> Duration {
        self.question.as_ref().map_or(Duration::ZERO, |it| now.since(it.since.max(self.heard)))
    }

    pub(super) fn is_lost(&self, now: Time) -> bool {
        self.silence(now) > self.pace.patience && self.has_waited(now, self.pace.patience / 2)
    }

    /// Whether nothing has come for `wait` since the answer was due.
    fn has_waited(&self, now: Time, wait: Duration) -> bool {
        let due = self.question.as_ref().map(|question| question.asked + self.round_trip());
        due.is_some_and(|due| now.since(due.max(self.heard)) >= wait)
    }

    pub(super) fn owe(&mut self, owed: Owed) {
        self.owed = self.owed.max(owed);
    }

    pub(super) fn tell(&mut self, rumor: Rumor) {
        self.owe(Owed::Sign);
        self.rumors.push(rumor);
    }

    pub(super) fn owes_something(&self) -> bool {
        self.owed != Owed::Nothing
    }

    /// What is owed, and whether this node's state goes with it.
    pub(super) fn take_probe(&mut self, now: Time) -> (Probe, bool) {
        let owed = std::mem::replace(&mut self.owed, Owed::Nothing);
        if owed == Owed::Question {
            self.sent = (self.sent.0 + 1, now);
        }
        let probe = Probe {
            number: if owed == Owed::Question { self.sent.0 } else { 0 },
            answers: self.received,
            state: 0,
            is_deaf: self.silence(now) >= self.pace.patience / 2,
            rumors: std::mem::take(&mut self.rumors),
        };
        (probe, owed >= Owed::Answer)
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
