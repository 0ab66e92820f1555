//! Tests [`LeasedKey`] against a model of one key and its leases.

use std::cell::RefCell;
use std::collections::BTreeSet;

use proptest::prelude::*;
use serde_json::json;

use super::*;

#[test]
fn an_idle_entry_only_renews_its_unlogged_lease() {
    let mut node = ModelNode::default();
    let mut first = entry("first");
    node.update(&mut first, 0, Goal::Store).unwrap();
    assert_eq!(node.requests, ["lease_grant_unlogged", "get", "put"]);
    node.requests.clear();
    node.update(&mut first, 1, Goal::Store).unwrap();
    assert_eq!(node.requests, ["lease_keep_alive_unlogged"]);
}

#[test]
fn a_running_owner_is_displaced_after_the_trial_and_then_restored() {
    let mut node = ModelNode::default();
    let [mut first, mut second] = ["first", "second"].map(entry);
    node.update(&mut first, 0, Goal::Store).unwrap();
    node.update(&mut second, 0, Goal::DeleteStale).unwrap();
    node.update(&mut second, 1, Goal::Store).unwrap();
    assert_eq!(node.value(), Some("first"));
    let renewals = RenewalSchedule::new(Duration::from_secs(3_600), &());
    assert_eq!(second.next_update_at((at(1), at(1)), &Ok(()), &renewals), at(2));
    node.update(&mut second, 2, Goal::Store).unwrap();
    assert!(is_taken(&node.update(&mut first, 2, Goal::Store).unwrap_err()));
    assert_eq!(node.value(), Some("second"));
    node.update(&mut second, 3, Goal::Remove).unwrap();
    assert_eq!(node.value(), Some("first"));
}

#[test]
fn the_entry_of_a_killed_process_is_replaced_or_deleted_at_once() {
    for (goal, value) in [(Goal::Store, Some("second")), (Goal::DeleteStale, None)] {
        let mut node = ModelNode::default();
        node.update(&mut entry("first"), 0, Goal::Store).unwrap();
        node.running.borrow_mut().clear();
        node.update(&mut entry("second"), 0, goal).unwrap();
        assert_eq!(node.value(), value);
    }
}

#[test]
fn a_key_per_lease_is_written_when_it_changes_and_forgets_a_replaced_cluster() {
    let mut node = ModelNode::default();
    let mut report = LeasedKey::per_lease("units/".to_owned(), Duration::from_secs(15));
    for text in ["a", "b"] {
        report.set_value(value(text));
        node.update(&mut report, 0, Goal::Store).unwrap();
        node.update(&mut report, 0, Goal::Store).unwrap();
        assert_eq!(node.value(), Some(text));
    }
    assert_eq!(node.requests.iter().filter(|name| **name == "put").count(), 2);
    assert_eq!(node.item.as_ref().unwrap().key.to_string(), format!("units/{}", LeaseId(1)));
    report.set_cluster(cluster());
    node.update(&mut report, 0, Goal::Remove).unwrap();
    assert_eq!(node.leases.len(), 1);
}

proptest! {
    /// After any failures, expiries and deletions, one update stores the entry, and one removes it.
    #[test]
    fn an_entry_recovers_from_any_faults(
        faults in prop::collection::vec((0..4_u8, 0..4_usize, any::<bool>()), 0..12)
    ) {
        let mut node = ModelNode::default();
        let mut only = entry("only");
        for (kind, request, is_applied) in faults {
            match kind {
                0 => node.item = None,
                1 => (node.item, node.leases) = (None, BTreeSet::new()),
                _ => {}
            }
            node.failure = Some((node.requests.len() + request, is_applied));
            let _ = node.update(&mut only, 5, if kind == 2 { Goal::Remove } else { Goal::Store });
        }
        node.failure = None;
        node.update(&mut only, 5, Goal::Store).unwrap();
        prop_assert_eq!(node.value(), Some("only"));
        node.update(&mut only, 5, Goal::Remove).unwrap();
        prop_assert_eq!(node.value(), None);
    }
}

#[derive(Default)]
struct ModelNode {
    item: Option<Item>,
    leases: BTreeSet<LeaseId>,
    /// The leases whose owners run.
    running: RefCell<BTreeSet<LeaseId>>,
    requests: Vec<&'static str>,
    /// The index of a request that times out, and whether it is applied.
    failure: Option<(usize, bool)>,
}

impl ModelNode {
    fn update(&mut self, key: &mut LeasedKey, seconds: u64, goal: Goal) -> Result<(), Error> {
        let mut next = key.begin(goal, &|_, lease| self.running.borrow().contains(&lease))?;
        while let Some(request) = next {
            self.running.borrow_mut().extend(key.lease);
            let failure = self.failure.filter(|(index, _)| *index == self.requests.len());
            self.requests.push(request.name());
            let mut reply = Err(Failure::new(ErrorCode::Timeout, "no answer").into());
            match failure {
                None => reply = self.answer(request),
                Some((_, true)) => drop(self.answer(request)),
                Some((_, false)) => {}
            }
            let is_running = |_, lease| self.running.borrow().contains(&lease);
            next = key.on_reply(at(seconds), reply, &is_running)?;
        }
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the machine sends no others")]
    fn answer(&mut self, request: Request) -> Result<Json, Error> {
        let owner = self.item.as_ref().and_then(|item| item.lease);
        let refusal = |code| Err(Failure::new(code, "refused").into());
        let status = |lease| {
            let keys_count = u64::from(owner == Some(lease));
            Ok(json!({ "lease": lease, "ttl_ms": 1, "remaining_ms": 1, "keys_count": keys_count }))
        };
        match request {
            Request::LeaseGrantUnlogged(_) => {
                let lease = LeaseId(self.requests.len() as u64);
                self.leases.insert(lease);
                return status(lease);
            }
            Request::LeaseKeepAliveUnlogged(NamedLease { lease })
            | Request::LeaseRevoke(NamedLease { lease })
                if !self.leases.contains(&lease) =>
            {
                return refusal(ErrorCode::NotFound);
            }
            Request::LeaseKeepAliveUnlogged(NamedLease { lease }) => return status(lease),
            Request::LeaseRevoke(NamedLease { lease }) => {
                self.leases.remove(&lease);
                self.item.take_if(|_| owner == Some(lease));
            }
            Request::Get(_) => {
                let mut got = self.item.as_ref().map_or(json!({}), |item| json!(item));
                got["found"] = json!(self.item.is_some());
                return Ok(got);
            }
            Request::Put(put) if put.conditions.if_absent && self.item.is_some() => {
                return refusal(ErrorCode::ConditionFailed);
            }
            Request::Put(put) => {
                let item = Item::new(put.key, Some(put.value), 1, 1, 1);
                self.item = Some(Item { lease: put.lease, ..item });
            }
            Request::Delete(_) => self.item = None,
            Request::Txn(mut txn) if txn.compares[0].target == Target::Lease(owner) => {
                return self.answer(txn.then.remove(0));
            }
            other => panic!("{other:?}"),
        }
        Ok(json!({}))
    }

    fn value(&self) -> Option<&str> {
        self.item.as_ref().map(|item| str::from_utf8(item.value_bytes()).unwrap())
    }
}

fn entry(text: &str) -> LeasedKey {
    let key = service_key("web", "a").unwrap();
    let mut entry = LeasedKey::entry(at(0), key, value(text), Duration::from_secs(10));
    entry.set_cluster(cluster());
    entry
}

fn cluster() -> Option<ClusterId> {
    Some(serde_json::from_value(json!("00000000000000000000000000000001")).unwrap())
}

fn value(text: &str) -> Value {
    text.as_bytes().to_vec().try_into().unwrap()
}

fn at(seconds: u64) -> Time {
    Time(Duration::from_secs(seconds))
}
