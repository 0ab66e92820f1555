//! Runs [`Take`] and [`push`] against scripted answers.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::*;
use crate::client::Policy;
use crate::client::driver::run_blocking;
use crate::client::driver::scripted::{ScriptedDriver, item};
use crate::client::watch::{Event, Watches};
use crate::ops::compare::Target;
use crate::ops::keys::Selection;
use crate::time::Time;

const LEASE: LeaseId = LeaseId(0x1a);
const ITEM: &str = "queue/q/items/000000000001";
const TICKET: &str = "queue/q/ready/000000000000001a";
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn an_item_is_claimed_with_a_ticket_and_nothing_is_left_to_withdraw() {
    let mut world = World::new(claim_of_try(1));
    let mut take = take(None);
    let job = run_blocking(take.next(&mut world, None)).unwrap().unwrap();
    assert_eq!((&*job.id, job.value.as_bytes(), job.attempt), ("000000000001", &b"mail"[..], 1));
    assert_eq!(take.withdrawal(), []);
}

#[test]
fn a_claim_that_is_cancelled_in_flight_is_undone_in_either_order() {
    let mut answers = claim_of_try(1);
    answers.pop();
    let mut world = World::new(answers);
    let mut take = take(None);
    assert!(is_suspended(take.next(&mut world, None)));
    let Request::Txn(claim) = &world.requests.sent.last().unwrap().request else { panic!() };
    let [Request::Txn(undo)] = &take.withdrawal()[..] else { panic!("one transaction") };
    let ticket = Key::try_from(TICKET).unwrap();
    let of_lease = Target::Lease(Some(LEASE));
    assert!(claim.compares.iter().any(|needs| needs.key == ticket && needs.target == of_lease));
    assert_eq!(undo.otherwise, [Request::delete(Selection::Key(ticket))]);
    assert_eq!(undo.compares[0].target, of_lease);
    assert!(matches!(&undo.then[0], Request::Incr(Incr { delta: -1, .. })));
}

#[test]
fn a_worker_that_is_cancelled_while_it_joins_the_line_leaves_it() {
    let mut world = World::new(view(&[], &[]));
    let mut take = take(None);
    assert!(is_suspended(take.next(&mut world, None)));
    let key = Key::try_from("queue/q/sleep/0000000000000007").unwrap();
    assert_eq!(take.withdrawal(), [Request::delete(Selection::Key(key))]);
}

#[test]
fn a_worker_that_must_not_wait_writes_nothing_to_an_empty_queue() {
    let mut world = World::new(view(&[], &[]));
    assert!(run_blocking(take(None).next(&mut world, Some(Duration::ZERO))).unwrap().is_none());
    assert!(!world.requests.sent.iter().any(|call| call.request.is_write()));
}

#[test]
fn a_wait_that_ends_during_an_outage_does_not_call_the_queue_empty() {
    let mut world = World::new(Vec::new());
    world.requests.answers.push_back(Err(Failure::new(ErrorCode::NoLeader, "none").into()));
    let error = run_blocking(take(None).next(&mut world, Some(SECOND))).unwrap_err();
    assert_eq!((error.code(), world.now), (Some(ErrorCode::NoLeader), Time(SECOND)));
}

#[test]
fn an_item_whose_last_worker_died_moves_to_the_failed_queue() {
    let moving = vec![count(4), json!({ "succeeded": true, "results": [], "revision": 12 })];
    let mut world = World::new([claim_of_try(3), moving, view(&[], &[])].concat());
    assert!(run_blocking(take(None).next(&mut world, Some(Duration::ZERO))).unwrap().is_none());
    let Request::Txn(moved) = &world.requests.sent[10].request else { panic!() };
    assert_eq!(moved.then[3].key().unwrap().as_str(), "queue/q.failed/items/000000000004");
}

#[test]
fn a_failed_item_is_retried_until_its_last_try() {
    let retry = |attempt, retry_after| {
        let mut world = World::new(claim_of_try(attempt));
        run_blocking(take(retry_after).next(&mut world, None)).unwrap().unwrap().retry()
    };
    assert_eq!(retry(1, None), Retry::AtOnce);
    assert_eq!(retry(1, Some(SECOND)), Retry::After(SECOND));
    assert_eq!(retry(2, Some(SECOND)), Retry::Never);
}

/// A driver whose watches report nothing.
struct World {
    requests: ScriptedDriver,
    lease: Option<LeaseId>,
    now: Time,
}

impl World {
    fn new(answers: Vec<Json>) -> Self {
        Self { requests: ScriptedDriver::new(answers), lease: None, now: Time::default() }
    }
}

impl TakeDriver for World {
    type Requests = ScriptedDriver;

    fn requests(&mut self) -> &mut ScriptedDriver {
        &mut self.requests
    }

    fn now(&self) -> Time {
        self.now
    }

    fn lease(&self) -> Option<LeaseId> {
        self.lease
    }

    async fn fresh_lease(&mut self, _: Duration) -> Result<LeaseId, Error> {
        Ok(*self.lease.insert(LEASE))
    }

    async fn release(&mut self) {
        self.abandon();
    }

    fn abandon(&mut self) {
        self.lease = None;
    }

    async fn next_event(
        &mut self,
        _: &mut Watches,
        until: Option<Time>,
    ) -> Result<Option<Event>, Error> {
        self.now = until.expect("the wait would never end");
        Ok(None)
    }

    fn close_watches(&mut self) {}
}

/// Returns a worker that gives an item two tries.
fn take(retry_after: Option<Duration>) -> Take {
    let options = JobOptions { ttl: SECOND, tries: 2, retry_after };
    let queue = QueueKeys::named("q").unwrap();
    Take::new(queue, options, Value::default(), 7, Policy::new(SECOND, 1))
}

fn is_suspended(future: impl Future) -> bool {
    pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

/// Returns the answers with which a new worker gets the only item, for its try number `attempt`.
fn claim_of_try(attempt: i64) -> Vec<Json> {
    let mut tries = count(attempt);
    tries["op"] = json!("incr");
    let claimed = json!({ "succeeded": true, "results": [tries], "revision": 11 });
    let ticket = vec![json!({})];
    let claim = vec![item(ITEM, "mail"), claimed];
    [view(&[], &[ITEM]), ticket, view(&[TICKET], &[ITEM]), claim].concat()
}

/// Returns the answers to one read of a queue, none of whose items is taken.
fn view(waiters: &[&str], items: &[&str]) -> Vec<Json> {
    let page = |keys: &[&str]| {
        let items: Vec<_> = keys.iter().map(|key| item(key, "")).collect();
        json!({ "items": items, "count": keys.len(), "more": false })
    };
    vec![page(waiters), page(&[]), page(items)]
}

fn count(value: i64) -> Json {
    json!({ "value": value, "revision": 11, "version": 1 })
}
