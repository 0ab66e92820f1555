use distdb_protocol::ops::status::MemberProgress::{CatchingUp, CaughtUp, Stalled};

use super::*;

#[test]
fn a_started_node_is_ready_once_it_has_stored_what_its_leader_had() {
    let mut gauge = FollowerLagGauge::default();
    for second in 0..30 {
        gauge.update(at(second * 1_000), &holding(second, 30));
        assert_eq!((gauge.progress(), gauge.has_caught_up()), (CatchingUp, false));
    }
    gauge.update(at(30_000), &ApplyProgressSample { stored: Index(29), ..holding(30, 30) });
    assert!(!gauge.has_caught_up());
    gauge.update(at(30_010), &holding(30, 30));
    assert_eq!((gauge.progress(), gauge.has_caught_up()), (CaughtUp, true));
}

#[test]
fn a_started_node_does_not_trust_the_commit_index_of_a_new_leader() {
    let mut gauge = FollowerLagGauge::default();
    gauge.update(at(0), &ApplyProgressSample { led_in: Some(Term(2)), ..holding(5, 5) });
    assert!(!gauge.has_caught_up());
}

#[test]
fn an_older_commit_index_does_not_hide_the_lag() {
    let mut gauge = FollowerLagGauge::default();
    gauge.update(at(0), &holding(5, 100));
    gauge.update(at(10), &holding(6, 6));
    assert_eq!((gauge.has_caught_up(), gauge.lacking()), (false, 94));
}

#[test]
fn the_first_write_after_days_is_no_lag() {
    let mut gauge = level();
    assert!(!gauge.is_running());
    gauge.update(at(900_000_000), &ApplyProgressSample { is_disk_busy: true, ..holding(10, 11) });
    assert_eq!((gauge.progress(), gauge.applying()), (CaughtUp, ApplyStatus::Advancing));
}

#[test]
fn a_node_under_full_load_is_caught_up_although_it_never_has_everything() {
    let mut gauge = FollowerLagGauge::default();
    for ms in (0..60_000).step_by(100) {
        gauge.update(at(ms), &holding(ms * 50, ms * 50 + 20_000));
        assert_eq!(gauge.progress() == CaughtUp, ms >= 400, "{ms}");
    }
}

#[test]
fn syncs_of_four_seconds_are_slow_but_no_stall() {
    let mut gauge = level();
    for second in 0..60_u64 {
        if second % 4 == 0 {
            gauge.on_synced(at(second * 1_000));
        }
        let stored = Index(10 + (second / 4 * 4).saturating_sub(4));
        let sample =
            ApplyProgressSample { stored, is_disk_busy: true, ..holding(10 + second, 10 + second) };
        gauge.update(at(second * 1_000), &sample);
        assert_eq!(gauge.progress(), CaughtUp, "{second}");
    }
}

#[test]
fn a_node_that_falls_behind_stays_ready_while_bytes_arrive() {
    let mut gauge = level();
    for second in 0..20 {
        gauge.on_receiving(at(second * 1_000), false);
        gauge.update(at(second * 1_000), &holding(10, 11));
    }
    assert_eq!((gauge.progress(), gauge.has_caught_up()), (CatchingUp, true));
    gauge.update(at(24_000), &holding(10, 11));
    assert_eq!((gauge.progress(), gauge.has_caught_up()), (Stalled, false));
}

#[test]
fn a_node_with_a_hung_disk_serves_until_it_stops_applying() {
    let mut gauge = level();
    let hung = |committed| ApplyProgressSample {
        stored: Index(10),
        is_disk_busy: true,
        ..holding(20, committed)
    };
    let states =
        [(0, 20), (5_000, 20), (6_000, 21), (6_300, 21), (11_000, 21)].map(|(ms, index)| {
            gauge.update(at(ms), &hung(index));
            (gauge.progress(), gauge.applying(), gauge.has_caught_up())
        });
    assert_eq!(states[1], (Stalled, ApplyStatus::Advancing, true));
    assert_eq!(states[3], (Stalled, ApplyStatus::Blocked, true));
    assert_eq!(states[4], (Stalled, ApplyStatus::Stuck, false));
}

#[test]
fn a_node_without_a_leader_is_not_stalled_but_has_to_catch_up_again() {
    let mut gauge = level();
    gauge.update(at(0), &holding(10, 11));
    for ms in [100, 60_000] {
        gauge.update(at(ms), &ApplyProgressSample { led_in: None, ..holding(10, 11) });
    }
    assert_eq!((gauge.progress(), gauge.applying()), (CatchingUp, ApplyStatus::Advancing));
    gauge.update(at(61_000), &holding(11, 500));
    assert!(!gauge.has_caught_up());
}

#[test]
fn a_disk_that_has_hung_must_end_a_sync_in_time() {
    let mut gauge = level();
    for (from, until, progress) in [(0, 9_000, Stalled), (9_000, 9_010, CaughtUp)] {
        gauge.update(at(from), &ApplyProgressSample { is_disk_busy: true, ..holding(10, 10) });
        gauge.on_synced(at(until));
        gauge.update(at(until), &holding(10, 10));
        assert_eq!(gauge.progress(), progress);
    }
}

#[test]
fn a_paused_node_has_to_catch_up_whatever_its_old_heartbeats_say() {
    let mut gauge = level();
    gauge.on_paused(at(10_000), Duration::from_secs(10));
    let leaderless = ApplyProgressSample { led_in: None, ..holding(10, 10) };
    for (ms, sample) in [(10_000, holding(10, 10)), (10_100, leaderless), (11_000, holding(11, 50))]
    {
        gauge.update(at(ms), &sample);
        assert_eq!((gauge.progress(), gauge.has_caught_up()), (CatchingUp, false), "{ms}");
    }
    gauge.update(at(12_000), &holding(50, 50));
    assert_eq!(gauge.progress(), CaughtUp);
}

#[test]
fn an_election_changes_nothing() {
    let mut gauge = level();
    gauge.update(at(0), &ApplyProgressSample { led_in: None, ..holding(10, 10) });
    gauge.update(at(2_000), &ApplyProgressSample { led_in: Some(Term(2)), ..holding(10, 12) });
    assert_eq!((gauge.progress(), gauge.has_caught_up()), (CaughtUp, true));
}

fn at(ms: u64) -> Time {
    Time(Duration::from_millis(ms))
}

fn holding(position: u64, committed: u64) -> ApplyProgressSample {
    let applied = Index(position);
    let stored = Index(position);
    let committed = Index(committed);
    let led_in = Some(Term(1));
    let applied_term = Term(1);
    ApplyProgressSample {
        led_in,
        committed,
        applied,
        applied_term,
        stored,
        ..ApplyProgressSample::default()
    }
}

fn level() -> FollowerLagGauge {
    let mut gauge = FollowerLagGauge::default();
    gauge.update(at(0), &holding(10, 10));
    gauge
}
