//! The failure detector: how strongly a peer's silence suggests that it has failed (phi-accrual:
//! Hayashibara, Défago, Yared, Katayama 2004).
//!
//! Each peer sends a heartbeat once per interval. The detector keeps the last gaps between them,
//! and assumes a normal distribution. The level of suspicion is phi = -log10(P), where P is the
//! probability that a live peer is silent for this long. At level 8, P is 10^-8, if the assumption
//! holds.
//!
//! **Suspicion never changes data**, nor the members, nor which writes are acknowledged. It only
//! decides who relays writes for whom, and how soon a link is tried again; operators can see it. So
//! the detector may be wrong at any time, as every one can be in an asynchronous system (Chandra,
//! Toueg 1996).
//!
//! # Rules
//!
//! - A peer is suspected if it is silent for longer than the mean gap, plus an acceptable pause,
//!   plus some deviations. A dead peer is always suspected in the end (completeness), since gaps
//!   are limited.
//! - A suspected peer is trusted again after several heartbeats in a row, over some time
//!   (hysteresis): a single late heartbeat or a burst is not enough (L12).
//! - A long silence is recorded as a gap just long enough for suspicion. So one pause does not make
//!   the detector slow, but a peer with repeated pauses gets more time.
//! - Only a limited part of the time between two checks counts as silence. So a node that was
//!   itself paused or too busy does not suspect others for that (L13). Time is monotonic: steps of
//!   the wall clock do not matter.
//!
//! # Departures
//!
//! The tail of the normal distribution is approximated (Bowling et al. 2009) by 1 / (1 + e^x),
//! without the 1: a difference of 0.04 at level 1, and none at level 8. So the level needs only
//! operations with results defined by IEEE 754, and runs can be replayed on every machine.
//!
//! # Not done
//!
//! A peer that rarely pauses, but then much longer than its other gaps suggest, is suspected and
//! trusted again each time. To avoid this, the acceptable pause would have to grow with each
//! mistake (Chandra, Toueg 1996, Figure 10), and dead peers would be found later from then on.

use std::collections::VecDeque;
use std::f64::consts::LOG10_E;
use std::time::Duration;

use crate::time::{Time, micros};

/// The level at which a peer is suspected, as in the paper's experiments and in Cassandra.
const SUSPECT_LEVEL: f64 = 8.0;

/// The deviations beyond the acceptable silence that correspond to [`SUSPECT_LEVEL`].
const SUSPECT_DEVIATIONS: f64 = 5.226_103;

/// A heartbeat is in time if the level was below this.
const TRUST_LEVEL: f64 = 1.0;

/// Before a suspected peer is trusted, it must send this many heartbeats in time, over at least as
/// many intervals.
const TRUST_BEATS: u32 = 5;

/// The highest level that is reported; higher ones mean nothing more.
const LEVEL_MAX: f64 = 99.9;

/// The number of gaps that are kept: ten seconds at ten heartbeats a second.
const GAPS_MAX: usize = 100;

/// The longest gap that is kept, in intervals. It limits how long the death of a peer with rare
/// heartbeats can go unnoticed.
const GAP_INTERVALS_MAX: u32 = 30;

/// A pause that is always acceptable, in intervals: for garbage collection, a slow disk, or a
/// packet that TCP sends again.
const PAUSE_INTERVALS: u32 = 3;

/// The most silence that counts between two checks, in intervals. A node checks once per interval.
const LOOK_INTERVALS_MAX: u32 = 2;

/// The shortest heartbeat interval.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// A change of the detector's opinion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// The peer has been silent for too long.
    Suspect,
    /// The peer sends heartbeats in time again.
    Trust,
}

/// The state of the detector for one peer.
///
/// Invariants: `looked` only grows; there is at least one gap.
#[derive(Debug, Clone)]
pub struct Detector {
    interval: Duration,
    gaps: HeartbeatGaps,
    /// The time of the last heartbeat, plus the silence since then that does not count.
    heard: Time,
    looked: Time,
    /// Since when the peer is suspected; `None` if it is not.
    since: Option<Time>,
    /// For a suspected peer: its heartbeats since its last silence.
    streak: HeartbeatStreak,
}

/// Consecutive heartbeats in time.
#[derive(Debug, Clone, Copy)]
struct HeartbeatStreak {
    beats: u32,
    from: Time,
}

impl Detector {
    /// Starts to watch a peer that sends one heartbeat per interval. The interval is limited to one
    /// millisecond to one hour.
    pub fn new(now: Time, interval: Duration) -> Self {
        let interval = interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        let mut gaps = HeartbeatGaps::default();
        gaps.push(micros(interval));
        Self {
            interval,
            gaps,
            heard: now,
            looked: now,
            since: None,
            streak: HeartbeatStreak { beats: 0, from: now },
        }
    }

    /// Records a heartbeat.
    pub fn hear(&mut self, now: Time) -> Option<Transition> {
        let level = self.level(now);
        let silence = micros(self.silence(now));
        let longest = micros(self.interval * GAP_INTERVALS_MAX);
        self.gaps.push(silence.min(self.suspect_after_us()).min(longest));
        self.heard = self.heard.max(now);
        self.since?;
        if level >= SUSPECT_LEVEL {
            self.streak = HeartbeatStreak { beats: 0, from: now };
        } else if level < TRUST_LEVEL {
            self.streak.beats += 1;
        }
        let HeartbeatStreak { beats, from } = self.streak;
        let is_steady = beats >= TRUST_BEATS && now.since(from) >= self.interval * TRUST_BEATS;
        is_steady.then(|| {
            self.since = None;
            Transition::Trust
        })
    }

    /// Whether a heartbeat is half an interval late.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now.since(self.heard) > self.interval * 3 / 2
    }

    /// For a peer that sends only when it is asked: the prober knows how much silence counts.
    pub(crate) fn set_silence(&mut self, now: Time, silence: Duration) {
        self.heard = Time(now.0.saturating_sub(silence));
        self.looked = now;
    }

    /// Checks whether the peer has been silent for too long. Call it once per interval: between two
    /// calls, at most twice that counts.
    pub fn look(&mut self, now: Time) -> Option<Transition> {
        let skipped = now.since(self.heard).saturating_sub(self.silence(now));
        self.heard = self.heard + skipped;
        self.looked = self.looked.max(now);
        let is_newly_suspect = self.since.is_none() && self.level(now) >= SUSPECT_LEVEL;
        is_newly_suspect.then(|| {
            self.since = Some(now);
            self.streak = HeartbeatStreak { beats: 0, from: now };
            Transition::Suspect
        })
    }

    /// Phi: 0 to 99.9. It only grows until the next heartbeat.
    pub fn level(&self, now: Time) -> f64 {
        let silence = micros(self.silence(now)) as f64;
        let deviations = ((silence - self.acceptable()) / self.deviation()).max(0.0);
        let exponent = deviations * (1.5976 + 0.07056 * deviations * deviations);
        (exponent * LOG10_E).min(LEVEL_MAX)
    }

    /// Whether the peer is suspected.
    pub fn is_suspected(&self) -> bool {
        self.since.is_some()
    }

    /// Since when it is suspected.
    pub fn since(&self) -> Option<Time> {
        self.since
    }

    /// How long nothing was heard, without the time in which this node was not listening.
    fn silence(&self, now: Time) -> Duration {
        let seen = self.looked.since(self.heard);
        let unseen = now.since(self.heard.max(self.looked));
        seen.saturating_add(unseen.min(self.interval * LOOK_INTERVALS_MAX))
    }

    /// The silence that raises no suspicion, in microseconds.
    fn acceptable(&self) -> f64 {
        self.gaps.mean() + micros(self.interval * PAUSE_INTERVALS) as f64
    }

    /// The standard deviation of the gaps, in microseconds: at least half an interval. With regular
    /// heartbeats it would be close to 0, and the smallest delay would raise suspicion.
    fn deviation(&self) -> f64 {
        self.gaps.variance().sqrt().max(micros(self.interval) as f64 / 2.0)
    }

    /// The silence after which the peer is suspected, in microseconds.
    fn suspect_after_us(&self) -> u64 {
        let suspect_after_us = self.acceptable() + SUSPECT_DEVIATIONS * self.deviation();
        #[expect(clippy::cast_possible_truncation, reason = "gaps are bounded")]
        let suspect_after_us = suspect_after_us as u64;
        suspect_after_us
    }
}

/// The last gaps between heartbeats, in microseconds. The sums are integers, so no rounding errors
/// add up.
///
/// Invariants: `sum` and `squares` are computed from `gaps`.
#[derive(Debug, Clone, Default)]
struct HeartbeatGaps {
    gaps: VecDeque<u64>,
    sum: u64,
    squares: u128,
}

impl HeartbeatGaps {
    fn push(&mut self, gap: u64) {
        self.gaps.push_back(gap);
        self.sum += gap;
        self.squares += square(gap);
        if self.gaps.len() > GAPS_MAX
            && let Some(oldest) = self.gaps.pop_front()
        {
            self.sum -= oldest;
            self.squares -= square(oldest);
        }
    }

    fn mean(&self) -> f64 {
        self.sum as f64 / self.gaps.len() as f64
    }

    fn variance(&self) -> f64 {
        let count = self.gaps.len() as u64;
        // By the Cauchy-Schwarz inequality this is never negative.
        let scaled = u128::from(count) * self.squares - square(self.sum);
        scaled as f64 / square(count) as f64
    }
}

fn square(n: u64) -> u128 {
    u128::from(n) * u128::from(n)
}

#[cfg(test)]
mod tests;
