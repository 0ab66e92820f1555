//! The commands about queues.

use std::collections::BTreeSet;

use distdb_protocol::ops::queue::{ItemOutcome, QueueFinish, QueueKeys, QueuePush, QueueTake};

use super::*;
use crate::kv::free_items::FreeItems;
use crate::kv::outcome::ItemClaim;
use crate::kv::store::Writing;
use crate::work_counter;

#[test]
fn an_item_is_pushed_taken_and_done_at_one_revision_each() {
    let mut queue = Queue::with_items(&["a", "b"]);
    let claim = queue.take().unwrap();
    assert_eq!((&*claim.id, claim.attempt, claim.revision), ("000000000001", 1, 4));
    assert_eq!(claim.value, Some(value("a")));
    queue.apply(finish(&claim, ItemOutcome::Done));
    assert_eq!(queue.keys(), ["queue/q/items/000000000002", "queue/q/last"]);
    assert_eq!((queue.state.revision, queue.state.leases.len()), (5, 0));
}

#[test]
fn a_retried_take_gets_its_item_although_the_value_is_not_remembered() {
    let long = "v".repeat(10_000);
    let mut queue = Queue::with_items(&[&long, "b"]);
    let origin = Origin { tag: Some(Tag { client: 7, seq: 1 }), ..Origin::default() };
    let take = Command::Asked(Request::QueueTake(take())).encode(&origin);
    let first = queue.state.apply(10, NOW, &take).outcome;
    assert!(queue.state.sessions.bytes() < 1_000);
    let mut restored = restore(&queue.state);
    assert_eq!(restored.recall(&take).as_ref(), Some(&first));
    assert_eq!(restored.apply(11, NOW, &take).outcome, first);

    queue.apply(Request::delete(Selection::Prefix("queue/q/".to_owned())));
    queue.push("another item with the same id");
    assert_eq!(queue.state.recall(&take), Some(Outcome::Refused(Refused::ItemLost)));
}

#[test]
fn a_worker_that_has_lost_its_item_changes_nothing() {
    let mut queue = Queue::with_items(&["a"]);
    let late = queue.take().unwrap();
    queue.log_ms += TTL_MS;
    assert_eq!(queue.take().unwrap().attempt, 2);
    let before = queue.state.store.clone();
    let outcome = queue.apply(finish(&late, ItemOutcome::Done));
    assert_eq!(outcome, Outcome::Refused(Refused::ItemLost));
    assert_eq!(queue.state.store, before);
}

#[test]
fn a_returned_item_uses_no_try_and_a_delayed_one_waits() {
    let mut queue = Queue::with_items(&["a"]);
    let claim = queue.take().unwrap();
    queue.apply(finish(&claim, ItemOutcome::Returned));
    let claim = queue.take().unwrap();
    assert_eq!(claim.attempt, 1);

    let mut failed = finishing(&claim, ItemOutcome::Failed);
    failed.delay_ms = Some(5 * TTL_MS);
    queue.apply(Request::QueueFinish(failed));
    assert!(queue.state.leases.get(claim.lease).is_none());
    queue.log_ms += 5 * TTL_MS - 1;
    assert_eq!(queue.take(), None);
    queue.log_ms += 1;
    assert_eq!(queue.take().unwrap().attempt, 2);
}

#[test]
fn a_failed_item_moves_with_its_value() {
    let mut queue = Queue::with_items(&["a"]);
    let mut failed = finishing(&queue.take().unwrap(), ItemOutcome::Failed);
    failed.move_to = Some(keys().failed().unwrap());
    queue.apply(Request::QueueFinish(failed));
    let moved = "queue/q.failed/items/000000000001";
    assert_eq!(queue.keys(), [moved, "queue/q.failed/last", "queue/q/last"]);
    assert_eq!(queue.state.store.get(&moved.try_into().unwrap()).unwrap().bytes(), b"a");
}

#[test]
fn a_push_overwrites_no_item_after_the_counter_was_deleted() {
    let mut queue = Queue::with_items(&["a", "b"]);
    queue.apply(Request::delete(Selection::Key(keys().last().clone())));
    assert!(matches!(queue.push("c"), Outcome::Pushed { number: 3, .. }));
}

#[test]
fn a_take_leaves_the_oldest_item_to_a_worker_with_a_ticket() {
    let mut queue = Queue::with_items(&["a", "b"]);
    queue.set("ready/", "1a", "");
    assert_eq!(queue.take().unwrap().value, Some(value("b")));
    assert!(!queue.state.has_free_item(&keys()));
}

#[test]
fn the_least_tried_item_is_the_oldest_with_the_fewest_tries() {
    let mut queue = Queue::with_items(&["a", "b", "c", "d"]);
    for (number, tries) in [(1, "3"), (2, "2"), (3, "2")] {
        queue.set("tries/", &QueueKeys::id_of(number), tries);
    }
    let mut least_tried = take();
    least_tried.least_tried = true;
    for expected in ["d", "b", "c", "a"] {
        let outcome = queue.apply(Request::QueueTake(least_tried.clone()));
        assert!(
            matches!(outcome, Outcome::Taken(Some(claim)) if claim.value == Some(value(expected)))
        );
    }
}

#[test]
fn a_take_visits_few_of_100_000_delayed_items() {
    let mut queue = Queue::with_items(&[]);
    let by_hand = (0..100).map(|number| format!("0000000{number:02} by hand"));
    for id in (1..=100_000).map(QueueKeys::id_of).chain(by_hand) {
        for part in ["items/", "taken/"] {
            queue.set(part, &id, "");
        }
    }
    let deleted = [7, 31_000, 50_000, 50_001, 99_999];
    for number in deleted {
        queue.state.store.remove(&keys().key("items/", &QueueKeys::id_of(number)));
    }
    queue.state.store.remove(&keys().key("taken/", &QueueKeys::id_of(50_002)));
    queue.set("items/", "new", "");
    for expected in [Some("000000050002"), Some("new"), None] {
        let mut claim = None;
        let steps = work_counter::of(|| claim = queue.take());
        assert_eq!(claim.as_ref().map(|claim| &*claim.id), expected);
        assert!(steps < 25_000, "{steps} steps");
    }
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(16))]

    /// Most items are taken, so that ranges are skipped. A deleted item leaves its `taken/` key.
    #[test]
    fn the_free_items_are_those_without_a_taken_key(
        count in 0..2_000_i64,
        free in prop::collection::btree_set(0..2_000_i64, 0..12),
        deleted in prop::collection::btree_set(0..2_000_i64, 0..12),
    ) {
        let mut queue = Queue::with_items(&[]);
        let mut expected = BTreeSet::new();
        for number in 0..count {
            let id = number.to_string();
            if !free.contains(&number) {
                queue.set("taken/", &id, "");
            }
            if !deleted.contains(&number) {
                queue.set("items/", &id, "");
                expected.extend(free.contains(&number).then_some(id));
            }
        }
        let keys = keys();
        let found = FreeItems::new(queue.state.store.items(), &keys).map(|key| keys.id(key));
        prop_assert_eq!(Vec::from_iter(found), Vec::from_iter(expected.iter().map(String::as_str)));
    }
}

const TTL_MS: u64 = 1_000;

/// A state with the queue `q`.
struct Queue {
    state: State,
    index: u64,
    log_ms: u64,
}

impl Queue {
    fn with_items(values: &[&str]) -> Self {
        let mut queue = Self { state: State::new(Mode::Raft), index: 0, log_ms: NOW.log_ms };
        for value in values {
            queue.push(value);
        }
        queue
    }

    fn apply(&mut self, request: Request) -> Outcome {
        self.index += 1;
        let payload = Command::Asked(request).encode(&Origin::default());
        self.state.apply(self.index, Stamp { log_ms: self.log_ms, ..NOW }, &payload).outcome
    }

    fn push(&mut self, text: &str) -> Outcome {
        self.apply(Request::QueuePush(QueuePush::new(keys(), value(text))))
    }

    fn take(&mut self) -> Option<ItemClaim> {
        let Outcome::Taken(claim) = self.apply(Request::QueueTake(take())) else { panic!() };
        claim
    }

    /// Stores a key without a log entry, which is much faster.
    fn set(&mut self, part: &str, id: &str, value: &str) {
        let writing = Writing { value: value.as_bytes(), lease: None, revision: 1 };
        self.state.store.put(&keys().key(part, id), writing);
    }

    fn keys(&self) -> Vec<&str> {
        self.state.check_invariants();
        self.state.store.iter().map(|(key, _)| key.as_str()).collect()
    }
}

fn keys() -> QueueKeys {
    QueueKeys::named("q").unwrap()
}

fn value(text: &str) -> Value {
    Value::try_from(Vec::from(text)).unwrap()
}

fn take() -> QueueTake {
    QueueTake::new(keys(), TTL_MS)
}

fn finishing(claim: &ItemClaim, outcome: ItemOutcome) -> QueueFinish {
    QueueFinish::new(keys(), claim.id.to_string(), claim.lease, claim.revision)
        .with_outcome(outcome)
}

fn finish(claim: &ItemClaim, outcome: ItemOutcome) -> Request {
    Request::QueueFinish(finishing(claim, outcome))
}
