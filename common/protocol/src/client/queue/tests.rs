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
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::compare::Target;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Selection;
use crate::ops::queue::{ItemOutcome, QueueFinish};
use crate::ops::request::RequestTag;
use crate::time::Time;

const LEASE: LeaseId = LeaseId(0x1a);
const ITEM: &str = "queue/q/items/000000000001";
const TICKET: &str = "queue/q/ready/000000000000001a";
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn an_item_is_taken_and_done_with_two_requests() {
    let mut world = World::new(vec![taken(1), json!({})]);
    let mut take = take(None);
    let mut job = run_blocking(take.next(&mut world, None)).unwrap().unwrap();
    assert_eq!((job.value.as_bytes(), world.lease), (&b"mail"[..], Some(LEASE)));
    run_blocking(job.complete(&mut world.requests)).unwrap();
    assert_eq!(world.sent(), ["queue_take", "queue_finish"]);
    assert!(job.has_ended_lease() && take.withdrawal().is_empty());
}

#[test]
fn a_take_that_is_cancelled_in_flight_is_repeated_under_its_id_and_its_item_returned() {
    let mut world = World::new(Vec::new());
    let mut take = take(None);
    assert!(is_suspended(take.next(&mut world, None)));
    let repeated = take.withdrawal();
    assert!(repeated[0].tag.is_some() && repeated == world.requests.sent);
    let answer = |result| json!({ "ok": true, "header": { "node": "n" }, "result": result });
    let returning =
        |result| return_of_item(&repeated[0].request, answer(result).to_string().as_bytes());
    let queue = QueueKeys::named("q").unwrap();
    let finish = QueueFinish::new(queue, "000000000001".into(), LEASE, 11)
        .with_outcome(ItemOutcome::Returned);
    assert_eq!(returning(taken(1)), Some(Request::QueueFinish(finish)));
    assert_eq!(returning(json!({})), None);
}

#[test]
fn a_take_that_times_out_is_repeated_under_its_id_until_the_cluster_refuses_that() {
    let mut world = World::new(vec![taken(1)]);
    for code in [ErrorCode::BadRequest, ErrorCode::Timeout] {
        world.requests.answers.push_front(Err(Failure::new(code, "failed").into()));
    }
    let mut take = take(None);
    run_blocking(take.next(&mut world, Some(Duration::ZERO))).unwrap_err();
    assert_eq!(take.withdrawal(), world.requests.sent);
    assert!(run_blocking(take.next(&mut world, None)).unwrap().is_some());
    let [first, repeated, new] = &world.requests.sent[..] else { panic!("three requests") };
    assert_eq!(first, repeated);
    assert_ne!(first.tag, new.tag);
}

#[test]
fn an_exhausted_item_that_can_not_move_keeps_no_other_waiting() {
    let mut world = World::new(vec![taken(3)]);
    world.requests.answers.push_back(Err(Failure::new(ErrorCode::Denied, "no").into()));
    world.requests.answers.push_back(Ok(taken(1)));
    let mut take = take(None);
    assert_eq!(run_blocking(take.next(&mut world, None)).unwrap().unwrap().attempt, 1);
    assert!(matches!(&take.withdrawal()[..], [Call { request: Request::LeaseRevoke(_), .. }]));
}

#[test]
fn at_version_6_an_item_is_claimed_with_a_ticket_and_nothing_is_left_to_withdraw() {
    let mut world = World::at_version_6(claim_of_try(1));
    let mut take = take(None);
    let job = run_blocking(take.next(&mut world, None)).unwrap().unwrap();
    assert_eq!((&*job.id, job.value.as_bytes(), job.attempt), ("000000000001", &b"mail"[..], 1));
    assert_eq!(take.withdrawal(), []);
}

#[test]
fn at_version_6_a_claim_that_is_cancelled_in_flight_is_undone_in_either_order() {
    let mut answers = claim_of_try(1);
    answers.pop();
    let mut world = World::at_version_6(answers);
    let mut take = take(None);
    assert!(is_suspended(take.next(&mut world, None)));
    let Request::Txn(claim) = &world.requests.sent.last().unwrap().request else { panic!() };
    let [Call { request: Request::Txn(undo), .. }] = &take.withdrawal()[..] else {
        panic!("one transaction")
    };
    let ticket = Key::try_from(TICKET).unwrap();
    let of_lease = Target::Lease(Some(LEASE));
    assert!(claim.compares.iter().any(|needs| needs.key == ticket && needs.target == of_lease));
    assert_eq!(undo.otherwise, [Request::delete(Selection::Key(ticket))]);
    assert_eq!(undo.compares[0].target, of_lease);
    assert!(matches!(&undo.then[0], Request::Incr(Incr { delta: -1, .. })));
}

#[test]
fn a_worker_that_is_cancelled_while_it_joins_the_line_leaves_it() {
    let mut world = World::new([vec![json!({})], view(&[], &[])].concat());
    let mut take = take(None);
    assert!(is_suspended(take.next(&mut world, None)));
    let key = Key::try_from("queue/q/sleep/0000000000000007").unwrap();
    assert_eq!(take.withdrawal(), [Call::new(Request::delete(Selection::Key(key)))]);
}

#[test]
fn a_worker_that_must_not_wait_asks_an_empty_queue_once() {
    let mut world = World::new(vec![json!({})]);
    assert!(run_blocking(take(None).next(&mut world, Some(Duration::ZERO))).unwrap().is_none());
    assert_eq!(world.sent(), ["queue_take"]);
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
    let mut world = World::new(vec![taken(3), json!({}), json!({})]);
    assert!(run_blocking(take(None).next(&mut world, Some(Duration::ZERO))).unwrap().is_none());
    let Request::QueueFinish(moved) = &world.requests.sent[1].request else { panic!() };
    assert_eq!(moved.move_to.as_ref().unwrap().name(), "q.failed");
}

#[test]
fn at_version_6_an_item_whose_last_worker_died_moves_to_the_failed_queue() {
    let moving = vec![count(4), json!({ "succeeded": true, "results": [], "revision": 12 })];
    let mut world = World::at_version_6([claim_of_try(3), moving, view(&[], &[])].concat());
    assert!(run_blocking(take(None).next(&mut world, Some(Duration::ZERO))).unwrap().is_none());
    let Request::Txn(moved) = &world.requests.sent[11].request else { panic!() };
    assert_eq!(moved.then[0].key().unwrap().as_str(), "queue/q.failed/items/000000000004");
}

#[test]
fn a_failed_item_is_retried_until_its_last_try() {
    let retry = |attempt, retry_after| {
        let mut world = World::new(vec![taken(attempt)]);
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

    /// Returns a world whose first answer is the refusal of `queue_take`.
    fn at_version_6(answers: Vec<Json>) -> Self {
        let mut world = Self::new(answers);
        world.requests.answers.push_front(Err(Failure::new(ErrorCode::Version, "at 6").into()));
        world
    }

    fn sent(&self) -> Vec<&str> {
        self.requests.sent.iter().map(|call| call.request.name()).collect()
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

    fn lease_clock(&self) -> Time {
        self.now
    }

    fn request_id(&mut self) -> Option<RequestTag> {
        Some(RequestTag { client: "c".to_owned(), seq: self.requests.sent.len() as u64 })
    }

    async fn adopt_lease(&mut self, lease: LeaseId, _: Duration, _: Time) -> Result<(), Error> {
        self.lease = Some(lease);
        Ok(())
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

/// Returns the answer to a `queue_take` that gets the only item, for its try number `attempt`.
fn taken(attempt: i64) -> Json {
    let id = "000000000001";
    json!({ "item": { "id": id, "value": "mail", "attempt": attempt, "lease": "1a", "revision": 11 } })
}

/// Returns the answers with which a new worker at version 6 gets the only item, for its try number `attempt`.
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
