//! Drives [`Acquire`] by hand. The simulator runs it against a cluster with faults.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::client::Output;
use crate::key::Key;
use crate::ops::failure::Applied;
use crate::ops::locks::Sharing;
use crate::value::Value;

const TTL: Duration = Duration::from_secs(9);

#[test]
fn a_lock_that_was_granted_during_a_pause_is_claimed_again() {
    let mut acquire = leased(None, 0);
    acquire.on_claimed(&Claimed { token: 7, lease: LeaseId(1) });
    assert_eq!(acquire.step(at(60_000)), Ok(None));
    acquire.on_failure(at(60_001), error(ErrorCode::NotFound)).unwrap();
    assert_eq!(acquire.step(at(60_001)), Ok(Some(Step::Event(Event::Lapsed))));
    grant(&mut acquire, 2, 60_001, 60_002);
    assert_eq!(acquire.step(at(60_002)), Ok(None));
    acquire.on_claimed(&Claimed { token: 9, lease: LeaseId(2) });
    assert_eq!(acquire.step(at(60_003)), Ok(Some(Step::Event(Event::Held(Some(9))))));
}

#[test]
fn the_wait_for_a_renewal_is_limited_but_a_pause_does_not_count() {
    let mut acquire = leased(None, 0);
    acquire.on_claimed(&Claimed { token: 7, lease: LeaseId(1) });
    assert_eq!(acquire.step(at(5_000)), Ok(None));
    let mut now = at(60_000);
    while acquire.step(now) == Ok(None) {
        now = acquire.step_at().unwrap();
    }
    assert_eq!((now, acquire.step(now)), (at(60_000) + TTL, Err(not_renewed())));
}

#[test]
fn the_claim_follows_the_renewals_to_another_node() {
    let mut acquire = leased(None, 0);
    let claim = acquire.machines().1.unwrap();
    claim.on_idle(at(0)).unwrap();
    let first = claim.output();
    assert!(matches!(first, Some(Output::Send(..))));
    let closed = Error::new(ErrorKind::Disconnected, "closed");
    acquire.machines().0.unwrap().on_error(at(1), closed).unwrap();
    assert_eq!(acquire.step(at(1)), Ok(Some(Step::Follow)));
    assert_eq!(acquire.step(at(1)), Ok(None));
    let claim = acquire.machines().1.unwrap();
    claim.on_idle(at(1)).unwrap();
    assert_eq!(claim.output(), first);
}

#[test]
fn an_outage_is_waited_out_until_the_limit() {
    let mut acquire = lock(Some(Duration::from_secs(2)));
    let lost = error(ErrorCode::LeaderLost).with_applied(Applied::Unknown);
    let mut now = at(0);
    let error = loop {
        assert!(matches!(acquire.step(now), Ok(Some(Step::Grant(..)))));
        match acquire.on_grant(now, Err(lost.clone())) {
            Ok(()) => now = acquire.wake_at(),
            Err(error) => break error,
        }
    };
    assert!((at(1_900)..at(2_000)).contains(&now), "{now:?}");
    assert_eq!((error.code(), error.applied()), (Some(ErrorCode::NoLeader), Applied::No));
}

#[test]
fn failing_early_concerns_only_the_first_lease() {
    let outage = || Err(error(ErrorCode::NoLeader));
    assert!(lock(None).failing_early().on_grant(at(0), outage()).is_err());
    let mut acquire = lock(None).failing_early();
    grant(&mut acquire, 1, 0, 0);
    acquire.on_failure(at(1), error(ErrorCode::LeaseLost)).unwrap();
    assert_eq!(acquire.on_grant(at(1), outage()), Ok(()));
}

#[test]
fn a_busy_lock_leaves_its_lease_for_the_driver_to_revoke() {
    let mut acquire = leased(Some(Duration::ZERO), 0);
    assert_eq!(acquire.on_failure(at(1), error(ErrorCode::Busy)), Err(error(ErrorCode::Busy)));
    assert_eq!(acquire.into_keep_alive().unwrap().lease(), LeaseId(1));
}

proptest! {
    /// However late the lease and the lock are granted, the TTL counts from the first request.
    #[test]
    fn a_lock_is_held_only_with_half_of_its_lease_left(
        leased_at in 0..9_000_u64,
        wait in 0..9_000_u64,
    ) {
        let mut acquire = leased(None, leased_at);
        acquire.on_claimed(&Claimed { token: 7, lease: LeaseId(1) });
        let is_held = acquire.step(at(leased_at + wait)).unwrap().is_some();
        prop_assert_eq!(is_held, leased_at + wait < 4_500);
    }
}

fn lock(wait: Option<Duration>) -> Acquire {
    let name = Key::try_from("l").unwrap();
    let spec =
        LockSpec { name, sharing: Sharing::Exclusive, value: Value::default(), is_election: false };
    Acquire::lock(at(0), spec, TTL, wait, Policy::new(Duration::from_secs(5), 1))
}

fn leased(wait: Option<Duration>, answered_ms: u64) -> Acquire {
    let mut acquire = lock(wait);
    grant(&mut acquire, 1, 0, answered_ms);
    acquire
}

fn grant(acquire: &mut Acquire, lease: u64, sent_ms: u64, answered_ms: u64) {
    assert!(matches!(acquire.step(at(sent_ms)), Ok(Some(Step::Grant(..)))));
    let lease = LeaseId(lease);
    let granted =
        json!({ "lease": lease, "ttl_ms": 9_000, "remaining_ms": 9_000, "keys_count": 0 })
            .to_string();
    acquire.on_grant(at(answered_ms), Ok(serde_json::from_str(&granted).unwrap())).unwrap();
    for step in [Step::Follow, Step::Event(Event::Leased(lease))] {
        assert_eq!(acquire.step(at(answered_ms)), Ok(Some(step)));
    }
}

fn error(code: ErrorCode) -> Error {
    Failure::new(code, "refused").into()
}

fn at(ms: u64) -> Time {
    Time(Duration::from_millis(ms))
}
