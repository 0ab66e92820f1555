//! Claims and finishes items in a cluster at version 6, which lacks the operations on queues.
//!
//! The worker gets a lease, draws a [ticket](super::assignment), and claims its item with a
//! transaction. Another transaction stores the outcome, and the lease stays.

use std::time::Duration;

use crate::client::Error;
use crate::client::driver::{Driver, call, value_of};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::bytes;
use crate::ops::compare::{Compare, Relation, Target};
use crate::ops::failure::ErrorCode;
use crate::ops::keys::{Incr, Put, Selection};
use crate::ops::locks::LeaseGrant;
use crate::ops::queue::{DELAYED, ItemOutcome, QueueFinish, QueueKeys, TakenItem, item_lost};
use crate::ops::reply::{Count, Get, Lease, OpDone, TxnDone};
use crate::ops::request::Request;
use crate::ops::txn::Txn;
use crate::value::Value;

/// Returns whether `error` says that the cluster, or the node, lacks an operation on queues.
pub(super) fn is_needed_after(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::Version | ErrorCode::UnknownOp))
        && !error.may_be_applied()
}

/// Returns the key with which the worker that has `lease` waits for its turn to claim an item.
pub(super) fn ticket(queue: &QueueKeys, lease: LeaseId) -> Key {
    queue.key("ready/", &lease.to_string())
}

/// A worker's claim to the item `id`, made with the ticket of `lease`.
#[derive(Debug, Clone)]
pub(super) struct TicketClaim {
    pub(super) queue: QueueKeys,
    pub(super) id: String,
    pub(super) lease: LeaseId,
}

impl TicketClaim {
    /// Takes the item for `worker`, in a transaction that also deletes the ticket. Returns `None`,
    /// and keeps the ticket, if another worker took the item first.
    pub(super) async fn send(
        self,
        driver: &mut impl Driver,
        worker: Value,
    ) -> Result<Option<TakenItem>, Error> {
        let Self { queue, id, lease } = self;
        // Read the item's value before the transaction that claims it. The cluster stores a
        // transaction's reply to deduplicate retries, and the value would make that reply large.
        let read: Get = call(driver, Request::get(queue.key("items/", &id), None)).await?;
        let Some(item) = read.item else { return Ok(None) };
        let taken = queue.key("taken/", &id);
        let compares = vec![
            equals(item.key.clone(), Target::Mod(item.mod_revision)),
            equals(taken.clone(), Target::Create(0)),
            equals(ticket(&queue, lease), Target::Lease(Some(lease))),
        ];
        let then = vec![
            Request::Incr(Incr::new(queue.key("tries/", &id))),
            Request::Put(Put { lease: Some(lease), ..Put::new(taken, worker) }),
            delete(ticket(&queue, lease)),
        ];
        let done: TxnDone =
            call(driver, Request::Txn(Txn { compares, then, ..Txn::new() })).await?;
        let Some(OpDone::Incr(tries)) = done.results.first() else { return Ok(None) };
        let (value, value_b64) = bytes::split(value_of(item)?);
        let attempt = tries.value;
        Ok(Some(TakenItem { id, value, value_b64, attempt, lease, revision: done.revision }))
    }

    /// Returns the request that undoes this claim, whichever of the two reaches the cluster first.
    /// It either returns the item uncounted, or deletes the ticket that the claim needs.
    pub(super) fn withdrawal(&self) -> Request {
        let Self { queue, id, lease } = self;
        let taken = queue.key("taken/", id);
        let compares = vec![equals(taken.clone(), Target::Lease(Some(*lease)))];
        let then = vec![uncount(queue, id), delete(taken)];
        Request::Txn(Txn { compares, then, otherwise: vec![delete(ticket(queue, *lease))] })
    }
}

/// Does what `request` does to an item with `value`, except that the item's lease stays. Each step
/// is retried for at least `ttl`.
pub(super) async fn finish(
    driver: &mut impl Driver,
    request: &QueueFinish,
    value: &Value,
    ttl: Duration,
) -> Result<(), Error> {
    let QueueFinish { queue, item, outcome, .. } = request;
    let key = |part| queue.key(part, item);
    let mut then = Vec::new();
    if let Some(failed) = &request.move_to {
        let allocation = Request::Incr(Incr::new(failed.last().clone()));
        let count: Count = driver.conclude(allocation, ttl).await?;
        let id = QueueKeys::id_of(count.value);
        then.push(Request::put(failed.key("items/", &id), value.clone()));
    }
    if *outcome == ItemOutcome::Done || request.move_to.is_some() {
        then.extend(["items/", "taken/", "tries/"].map(|part| delete(key(part))));
        return if_still_ours(driver, request, then, ttl).await;
    }
    if *outcome == ItemOutcome::Returned {
        then.push(uncount(queue, item));
    }
    if let Some(delay_ms) = request.delay_ms {
        let grant = Request::LeaseGrant(LeaseGrant::new(delay_ms));
        let lease = Some(driver.conclude::<Lease>(grant, ttl).await?.lease);
        let delayed = Value::try_from(Vec::from(DELAYED)).expect("a short text");
        let marker = Request::Put(Put { lease, ..Put::new(key("taken/"), delayed) });
        match if_still_ours(driver, request, [&then[..], &[marker]].concat(), ttl).await {
            // The delay may have ended already.
            Err(error) if error.is_lease_over() => {}
            outcome => return outcome,
        }
    }
    then.push(delete(key("taken/")));
    if_still_ours(driver, request, then, ttl).await
}

/// Runs the operations `then` in a transaction, provided that no other worker has taken the item.
async fn if_still_ours(
    driver: &mut impl Driver,
    QueueFinish { queue, item, revision, .. }: &QueueFinish,
    then: Vec<Request>,
    ttl: Duration,
) -> Result<(), Error> {
    let compares = vec![equals(queue.key("tries/", item), Target::Mod(*revision))];
    let txn = Request::Txn(Txn { compares, then, ..Txn::new() });
    let done: TxnDone = driver.conclude(txn, ttl).await?;
    if done.succeeded { Ok(()) } else { Err(item_lost().into()) }
}

fn uncount(queue: &QueueKeys, id: &str) -> Request {
    Request::Incr(Incr { delta: -1, ..Incr::new(queue.key("tries/", id)) })
}

fn delete(key: Key) -> Request {
    Request::delete(Selection::Key(key))
}

fn equals(key: Key, target: Target) -> Compare {
    Compare { key, relation: Relation::Equal, target }
}
