//! How the detector judges peers that live, die, pause, or have a bad link.

use proptest::prelude::*;

use super::*;

const INTERVAL: Duration = Duration::from_millis(100);

/// A node that checks one peer once per interval.
struct DetectorFixture {
    detector: Detector,
    now: Time,
    next_look: Time,
    changes: Vec<Transition>,
}

impl DetectorFixture {
    fn new() -> Self {
        let now = Time(Duration::from_secs(9));
        let detector = Detector::new(now, INTERVAL);
        Self { detector, now, next_look: now + INTERVAL / 3, changes: Vec::new() }
    }

    /// A detector after these gaps, in milliseconds.
    fn after(gaps: &[u64]) -> Self {
        let mut run = Self::new();
        for gap in gaps {
            run.beat(*gap);
        }
        run
    }

    /// Nothing is heard for this many milliseconds.
    fn wait(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while self.next_look <= until {
            self.changes.extend(self.detector.look(self.next_look));
            self.next_look = self.next_look + INTERVAL;
        }
        self.now = until;
    }

    /// A heartbeat arrives after this many milliseconds.
    fn beat(&mut self, ms: u64) {
        self.wait(ms);
        self.changes.extend(self.detector.hear(self.now));
    }

    /// This node itself is paused for this long.
    fn stop(&mut self, time: Duration) {
        self.now = self.now + time;
        self.next_look = self.now;
    }

    fn level(&self) -> f64 {
        self.detector.level(self.now)
    }
}

/// Gaps of up to three intervals: heartbeats are late by at most two.
fn gaps() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(0_u64..=300, 0..250)
}

proptest! {
    /// Strong accuracy for a peer that is heard at least every three intervals, completeness for a
    /// silent one. The mean gap is at most 3 and the deviation at most 1.5, so the limit is 3 + 3 +
    /// 5.23 * 1.5 intervals, plus one until the next check.
    #[test]
    fn who_lives_is_trusted_and_who_dies_is_suspected(gaps in gaps()) {
        let mut run = DetectorFixture::after(&gaps);
        prop_assert_eq!(&run.changes, &[]);
        run.wait(1_500);
        prop_assert_eq!(&run.changes, &[Transition::Suspect]);
        let since = run.detector.since();
        run.wait(600_000);
        prop_assert_eq!(&run.changes, &[Transition::Suspect]);
        prop_assert!(run.detector.is_suspected() && since == run.detector.since());
    }

    /// Eventual accuracy: a peer with a much worse link than expected is suspected only for a
    /// while.
    #[test]
    fn who_comes_irregularly_is_trusted_in_the_end(
        gaps in prop::collection::vec(0_u64..=800, 500)
    ) {
        let mut run = DetectorFixture::after(&gaps[..100]);
        run.changes.clear();
        for gap in &gaps[100..] {
            run.beat(*gap);
        }
        prop_assert!(!run.changes.contains(&Transition::Suspect), "{:?}", run.changes);
        prop_assert!(!run.detector.is_suspected());
    }

    /// L12: `fault pause` of a peer, however long, causes at most one transition in each direction.
    #[test]
    fn a_pause_of_a_peer_is_one_suspicion_at_most(
        before in gaps(), pause in 0_u64..10_000, after in prop::collection::vec(0_u64..=300, 100)
    ) {
        let mut run = DetectorFixture::after(&before);
        run.beat(pause);
        let is_long = run.detector.is_suspected();
        prop_assert!(is_long || pause < 1_500);
        for gap in &after {
            run.beat(*gap);
        }
        let both = [Transition::Suspect, Transition::Trust];
        prop_assert_eq!(&run.changes[..], if is_long { both.as_slice() } else { &[] });
    }

    /// Phi only grows during silence, is a number, and is limited.
    #[test]
    fn the_level_only_grows_while_nothing_is_heard(
        gaps in gaps(), waits in prop::collection::vec((0_u64..5_000, any::<bool>()), 1..30)
    ) {
        let mut run = DetectorFixture::after(&gaps);
        let mut level = run.level();
        for (ms, looks) in waits {
            if looks { run.wait(ms) } else { run.stop(Duration::from_millis(ms)) }
            prop_assert!((level..=LEVEL_MAX).contains(&run.level()), "{level}, {}", run.level());
            level = run.level();
        }
        run.wait(60_000);
        prop_assert_eq!(run.level(), LEVEL_MAX);
    }

    /// L12, L13: a node that was stopped or suspended suspects none of its peers because of that,
    /// whether it first checks them or first reads their messages. It still finds the dead ones.
    #[test]
    fn a_node_that_was_stopped_suspects_nobody(
        gaps in gaps(), stops in prop::collection::vec((1_u64..100_000, 0_u64..3), 1..20)
    ) {
        let mut run = DetectorFixture::after(&gaps);
        for (seconds, late) in stops {
            run.beat(100);
            run.stop(Duration::from_secs(seconds));
            prop_assert!(run.level() < SUSPECT_LEVEL);
            run.beat(late * 50);
            prop_assert_eq!(&run.changes, &[]);
        }
        run.stop(Duration::from_secs(1));
        run.wait(1_500);
        prop_assert_eq!(&run.changes, &[Transition::Suspect]);
    }
}

/// If heartbeats are very regular, a dead peer is found in less than an election timeout.
#[test]
fn a_regular_peer_is_missed_soon_and_not_at_once() {
    let mut run = DetectorFixture::after(&[100; 200]);
    run.wait(600);
    assert_eq!(run.changes, []);
    run.wait(200);
    assert_eq!(run.changes, [Transition::Suspect]);
    assert_eq!(run.detector.since().map(|since| run.now.since(since) < INTERVAL * 2), Some(true));
}

/// L12: a burst is not enough for trust, nor are a few slow heartbeats.
#[test]
fn trust_comes_back_after_some_heartbeats_in_time() {
    for (burst, gap) in [(50, 100), (1, 300)] {
        let mut run = DetectorFixture::after(&[100; 50]);
        run.wait(5_000);
        for _ in 0..burst {
            run.beat(0);
        }
        for _ in 0..4 {
            run.beat(gap);
        }
        assert_eq!(run.changes, [Transition::Suspect]);
        run.beat(gap);
        assert_eq!(run.changes, [Transition::Suspect, Transition::Trust]);
        assert_eq!((run.detector.is_suspected(), run.detector.since()), (false, None));
    }
}

#[test]
fn heartbeats_that_come_late_bring_no_trust() {
    let mut run = DetectorFixture::after(&[100; 100]);
    run.beat(5_000);
    for _ in 0..5 {
        run.beat(500);
    }
    assert!(run.detector.is_suspected());
    for _ in 0..5 {
        run.beat(200);
    }
    assert_eq!(run.changes, [Transition::Suspect, Transition::Trust]);
}

#[test]
fn one_pause_does_not_blunt_the_detector() {
    let mut run = DetectorFixture::after(&[100; 100]);
    let before = run.detector.suspect_after_us();
    run.beat(3_600_000);
    assert!(run.detector.suspect_after_us() < before * 11 / 10);
    let mut rare = DetectorFixture::after(&[10_000; 300]);
    assert!(rare.detector.suspect_after_us() <= micros(INTERVAL * (GAP_INTERVALS_MAX + 6)));
    rare.wait(4_000);
    assert!(rare.detector.is_suspected());
}

/// L12: a peer that is heard only in bursts, or only at times, causes one transition in each
/// direction.
#[test]
fn a_link_that_comes_and_goes_does_not_flap() {
    let short: &[u64] = &[100, 100, 100, 900];
    let bursts: &[u64] = &[0, 0, 0, 0, 0, 0, 0, 0, 0, 1_000];
    let slow: &[u64] = &[1_000];
    for pattern in [short, bursts, slow] {
        for regular in [0, 100] {
            let mut run = DetectorFixture::after(&vec![100; regular]);
            for gap in (0..500).flat_map(|_| pattern) {
                run.beat(*gap);
            }
            assert!(run.changes.len() <= 2, "{pattern:?}: {:?}", run.changes);
            assert!(!run.detector.is_suspected(), "{pattern:?}");
        }
    }
}

#[test]
fn patience_ends_at_the_level_of_suspicion() {
    let mut run = DetectorFixture::after(&[100, 250, 10, 300, 70]);
    let suspect_after_us = run.detector.suspect_after_us();
    run.wait(suspect_after_us / 1_000);
    assert!((run.level() - SUSPECT_LEVEL).abs() < 0.1, "{}", run.level());
    assert_eq!(run.changes, []);
    run.wait(100);
    assert_eq!(run.changes, [Transition::Suspect]);
}

#[test]
fn an_interval_of_no_time_or_of_ages_is_no_trouble() {
    for interval in [Duration::ZERO, Duration::MAX] {
        let mut detector = Detector::new(Time::default(), interval);
        for ms in [0, 5, 1 << 20, 1 << 60] {
            let now = Time(Duration::from_millis(ms));
            assert!((0.0..=LEVEL_MAX).contains(&detector.level(now)));
            let _ = (detector.look(now), detector.hear(now), detector.hear(Time::default()));
        }
    }
}
