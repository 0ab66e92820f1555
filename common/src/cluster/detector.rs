//! The failure detector: how strongly a peer's silence suggests that it has failed (phi-accrual:
//! Hayashibara, Défago, Yared, Katayama 2004).
//!
//! Each peer sends a heartbeat once per interval. The detector keeps the last gaps between them,
//! and assumes a normal distribution. The level of suspicion is phi = -log10(P), where P is the
//! probability that a live peer is silent for this long. At level 8, P is 10^-8, if the assumption
//! holds.
//!
//! **Suspicion never changes data**, the membership, or which writes are acknowledged. It only
//! decides which node relays writes for which, and how soon a link is retried; operators can also
//! see it. So the detector may safely be wrong at any time, as any detector can be in an
//! asynchronous system (Chandra, Toueg 1996).
//!
//! # Rules
//!
//! - A peer is suspected if it is silent for longer than the mean gap, plus an acceptable pause,
//!   plus some standard deviations. A dead peer is always suspected eventually (completeness),
//!   because the recorded gaps are capped.
//! - A suspected peer is trusted again after several heartbeats in a row, over some time
//!   (hysteresis): a single late heartbeat or a burst is not enough (L12).
//! - A long silence is recorded as a gap just long enough for suspicion. So one pause does not make
//!   the detector slow, but a peer with repeated pauses gets more time.
//! - Only a limited part of the time between two checks counts as silence. So a node that was
//!   itself paused or too busy does not suspect its peers because of that (L13). Time is monotonic,
//!   so steps of the wall clock do not matter.
//!
//! # Departures
//!
//! The tail of the normal distribution is approximated by 1 / (1 + e^x) (Bowling et al. 2009), and
//! the 1 in the denominator is dropped. That changes the level by 0.04 at level 1, and not
//! noticeably at level 8. The level then needs only operations whose results IEEE 754 defines
//! exactly, so a run can be replayed on any machine.
//!
//! # Not done
//!
//! A peer that rarely pauses, but then much longer than its other gaps suggest, is suspected and
//! trusted again each time. To avoid this, the acceptable pause would have to grow with each
//! mistake (Chandra, Toueg 1996, Figure 10), and dead peers would be found later from then on.

use std::collections::VecDeque;
use std::f64::consts::LOG10_E;
use std::time::Duration;

use distdb_protocol::time::{Time, micros};

/// The suspicion level (phi) at which the failure detector suspects a peer. Cassandra and the
/// experiments in the phi-accrual paper (Hayashibara et al. 2004) use the same value.
const SUSPECT_LEVEL: f64 = 8.0;

/// The suspicion threshold ([`SUSPECT_LEVEL`]) converted to standard deviations of the gaps between
/// heartbeats. A peer is suspected after a silence of: the mean gap, plus a fixed allowance for
/// pauses, plus this many deviations.
const SUSPECT_DEVIATIONS: f64 = 5.226_103;

/// A heartbeat counts as on time if it arrives while the suspicion level is below this value.
const TRUST_LEVEL: f64 = 1.0;

/// How many on-time heartbeats a suspected peer must send before it is trusted again. This many
/// heartbeat intervals must also pass, so that a burst of heartbeats is not enough.
const TRUST_BEATS: u32 = 5;

/// The cap on the reported suspicion level. Higher levels carry no more information.
const LEVEL_MAX: f64 = 99.9;

/// How many recent gaps between heartbeats are kept: ten seconds' worth at ten heartbeats a second.
const GAPS_MAX: usize = 100;

/// The cap on a recorded gap between two heartbeats, in heartbeat intervals. The failure detector
/// adapts its timeout to the recorded gaps. Without a cap, that timeout could grow without bound,
/// and a dead peer would go unnoticed.
const GAP_INTERVALS_MAX: u32 = 30;

/// The pause that is always tolerated, in heartbeat intervals. It allows for garbage collection, a
/// slow disk, or a TCP retransmission.
const PAUSE_INTERVALS: u32 = 3;

/// Keeps a node that was itself paused from suspecting its peers. The failure detector normally
/// runs once per heartbeat interval. If it runs late, at most this many intervals since its last
/// run count as a peer's silence.
const CHECK_GAP_INTERVALS_MAX: u32 = 2;

/// The shortest heartbeat interval that the detector works with.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// A change in whether the detector suspects a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    /// The peer has been silent for too long.
    Suspect,
    /// The peer's heartbeats arrive on time again.
    Trust,
}

/// The phi-accrual failure detector for one peer.
///
/// Invariants: `checked_at`, the time of the last check, never decreases. `gaps`, the recent times
/// between heartbeats, is never empty.
#[derive(Debug, Clone)]
pub(crate) struct Detector {
    interval: Duration,
    gaps: HeartbeatGaps,
    /// When the peer's current silence began. This is normally the time of its last heartbeat,
    /// moved forward by any time in which this node was paused. For a peer that is probed instead
    /// of sending heartbeats, [`Self::set_silence`] sets it.
    heard_at: Time,
    checked_at: Time,
    /// When the peer became suspected; `None` if it is not suspected.
    since: Option<Time>,
    /// While the peer is suspected: how many on-time heartbeats it has sent since its last long
    /// silence. Enough of them end the suspicion.
    streak: HeartbeatStreak,
}

/// A run of on-time heartbeats, and when the run began.
#[derive(Debug, Clone, Copy)]
struct HeartbeatStreak {
    beats: u32,
    from: Time,
}

impl Detector {
    /// Starts monitoring a peer that sends one heartbeat per `interval`. The interval is clamped to
    /// between one millisecond and one hour.
    pub(crate) fn new(now: Time, interval: Duration) -> Self {
        let interval = interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        let mut gaps = HeartbeatGaps::default();
        gaps.push(micros(interval));
        Self {
            interval,
            gaps,
            heard_at: now,
            checked_at: now,
            since: None,
            streak: HeartbeatStreak { beats: 0, from: now },
        }
    }

    /// Records a heartbeat. Returns [`Transition::Trust`] if that ends a suspicion.
    pub(crate) fn hear(&mut self, now: Time) -> Option<Transition> {
        let level = self.level(now);
        let silence = micros(self.silence(now));
        let longest = micros(self.interval * GAP_INTERVALS_MAX);
        self.gaps.push(silence.min(self.suspect_after_us()).min(longest));
        self.heard_at = self.heard_at.max(now);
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

    /// Returns whether the next heartbeat is more than half an interval late.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now.since(self.heard_at) > self.interval * 3 / 2
    }

    /// Sets how long the peer counts as having been silent. This is for a peer that is monitored by
    /// probes and sends no regular heartbeats. Such a peer counts as silent only while a probe is
    /// unanswered, which only the caller knows.
    pub(crate) fn set_silence(&mut self, now: Time, silence: Duration) {
        self.heard_at = Time(now.0.saturating_sub(silence));
        self.checked_at = now;
    }

    /// Checks whether the peer has been silent for too long. Returns [`Transition::Suspect`] if it
    /// has just become suspected.
    ///
    /// Call this once per heartbeat interval. If calls are more than two intervals apart, the
    /// excess counts as a pause of this node, not as the peer's silence.
    pub(crate) fn look(&mut self, now: Time) -> Option<Transition> {
        let skipped = now.since(self.heard_at).saturating_sub(self.silence(now));
        self.heard_at = self.heard_at + skipped;
        self.checked_at = self.checked_at.max(now);
        let is_newly_suspect = self.since.is_none() && self.level(now) >= SUSPECT_LEVEL;
        is_newly_suspect.then(|| {
            self.since = Some(now);
            self.streak = HeartbeatStreak { beats: 0, from: now };
            Transition::Suspect
        })
    }

    /// Returns the suspicion level (phi), from 0 to 99.9. It never decreases between two
    /// heartbeats.
    pub(crate) fn level(&self, now: Time) -> f64 {
        let silence = micros(self.silence(now)) as f64;
        let deviations = ((silence - self.acceptable_silence_us()) / self.deviation_us()).max(0.0);
        let exponent = deviations * (1.5976 + 0.07056 * deviations * deviations);
        (exponent * LOG10_E).min(LEVEL_MAX)
    }

    /// Whether the peer is suspected.
    pub(crate) fn is_suspected(&self) -> bool {
        self.since.is_some()
    }

    /// Returns when the peer became suspected, or `None` if it is not suspected.
    pub(crate) fn since(&self) -> Option<Time> {
        self.since
    }

    /// Returns how long the peer has been silent, not counting time in which this node was paused.
    fn silence(&self, now: Time) -> Duration {
        let seen = self.checked_at.since(self.heard_at);
        let unseen = now.since(self.heard_at.max(self.checked_at));
        seen.saturating_add(unseen.min(self.interval * CHECK_GAP_INTERVALS_MAX))
    }

    /// Returns how long the peer can be silent, in microseconds, before its suspicion level starts
    /// to rise above zero.
    fn acceptable_silence_us(&self) -> f64 {
        self.gaps.mean() + micros(self.interval * PAUSE_INTERVALS) as f64
    }

    /// Returns the standard deviation of the gaps, but at least half an interval. Without that
    /// minimum, regular heartbeats would bring it close to 0, and the smallest delay would raise
    /// suspicion.
    fn deviation_us(&self) -> f64 {
        self.gaps.variance().sqrt().max(micros(self.interval) as f64 / 2.0)
    }

    /// The silence after which the peer is suspected, in microseconds.
    fn suspect_after_us(&self) -> u64 {
        let suspect_after_us =
            self.acceptable_silence_us() + SUSPECT_DEVIATIONS * self.deviation_us();
        #[expect(clippy::cast_possible_truncation, reason = "gaps are bounded")]
        let suspect_after_us = suspect_after_us as u64;
        suspect_after_us
    }
}

/// A sliding window of the gaps between heartbeats, in microseconds. The running sums are integers,
/// so rounding errors do not accumulate.
///
/// Invariant: `sum` is the sum of `gaps`, and `squares` the sum of their squares.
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
        // `scaled` is the variance times `count` squared. The subtraction can't underflow, by the
        // Cauchy-Schwarz inequality.
        let scaled = u128::from(count) * self.squares - square(self.sum);
        scaled as f64 / square(count) as f64
    }
}

fn square(n: u64) -> u128 {
    u128::from(n) * u128::from(n)
}

#[cfg(test)]
mod tests;
