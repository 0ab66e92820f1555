//! A push is applied once. An item belongs to one worker at a time, and stays in its queue until a
//! worker that has taken it is done with it, or moves it to the failed queue.
//!
//! This keeps its own record of the queue [`QUEUE`], from the committed requests and their
//! outcomes. It catches the mutant `a_taken_item_counts_as_free`.

use std::collections::BTreeMap;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::queue::{ItemOutcome, QueueFinish, QueueKeys, QueueTake};
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use distdb_store::kv::command::Proposal;
use distdb_store::kv::outcome::{ItemClaim, Outcome};
use distdb_store::kv::state::{Applied, State};

/// The name of the queue that the simulated workers use.
pub const QUEUE: &str = "work";

/// What the client library has reported to its user.
#[derive(Debug)]
pub enum WorkerReport {
    Pushed { id: String, value: Value },
    Taken { id: String, value: Value },
}

/// The items of the queue, according to the committed entries.
#[derive(Debug, Default)]
pub(super) struct QueueItems {
    /// The value of each item that was ever pushed, by id. Clients push each value once.
    pushed: BTreeMap<String, Value>,
    /// The items that are still in the queue, each with the lease and revision of its latest claim.
    waiting: BTreeMap<String, Option<(LeaseId, u64)>>,
}

impl QueueItems {
    /// Records and checks a committed proposal. `state` is the state after it.
    pub(super) fn enter(
        &mut self,
        proposal: &Proposal<'_>,
        applied: &Applied,
        state: &State,
    ) -> Result<(), String> {
        let Some(request) = proposal.command.request().filter(|_| !applied.duplicate) else {
            return Ok(());
        };
        match (request, &applied.outcome) {
            (Request::QueuePush(push), Outcome::Pushed { number, .. }) if is_ours(&push.queue) => {
                self.push(QueueKeys::id_of(*number), &push.value)?;
            }
            (Request::QueueTake(take), Outcome::Taken(claim)) if is_ours(&take.queue) => {
                self.take(take, claim.as_ref(), state)?;
            }
            (Request::QueueFinish(finish), Outcome::Put { .. }) if is_ours(&finish.queue) => {
                self.finish(finish, state)?;
            }
            _ => return Ok(()),
        }
        let queue = QueueKeys::named(QUEUE).expect("a short name");
        let stored = state.store.range(queue.items(), None).map(|(key, _)| queue.id(key));
        if stored.eq(self.waiting.keys().map(String::as_str)) {
            return Ok(());
        }
        Err(format!("after {request:?}, the queue's items are not {:?}", self.waiting.keys()))
    }

    fn push(&mut self, id: String, value: &Value) -> Result<(), String> {
        if self.pushed.contains_key(&id) || self.pushed.values().any(|pushed| pushed == value) {
            return Err(format!("the item {id}, or its value {value:?}, is pushed twice"));
        }
        self.pushed.insert(id.clone(), value.clone());
        self.waiting.insert(id, None);
        Ok(())
    }

    fn take(
        &mut self,
        take: &QueueTake,
        claim: Option<&ItemClaim>,
        state: &State,
    ) -> Result<(), String> {
        let is_free = |id: &&String| state.store.get(&take.queue.key("taken/", id)).is_none();
        let passed_over = self.waiting.keys().find(is_free);
        let Some(claim) = claim else {
            return passed_over.map_or(Ok(()), |id| Err(format!("a take misses the item {id}")));
        };
        let id = &*claim.id;
        if !take.least_tried && passed_over.is_some_and(|older| older.as_str() < id) {
            return Err(format!("the item {id} is taken before {passed_over:?}"));
        }
        let holder =
            self.waiting.get_mut(id).ok_or(format!("the item {id} is not in the queue"))?;
        match holder.replace((claim.lease, claim.revision)) {
            Some((lease, _)) if state.leases.get(lease).is_some() => {
                Err(format!("the item {id} is taken while the lease {lease} holds it"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn finish(&mut self, finish: &QueueFinish, state: &State) -> Result<(), String> {
        let id = &finish.item;
        if self.waiting.get(id) != Some(&Some((finish.lease, finish.revision))) {
            return Err(format!("the item {id} is finished by a worker that has lost it"));
        }
        if state.leases.get(finish.lease).is_some() {
            return Err(format!("the lease of the item {id} outlasts its end"));
        }
        if finish.outcome == ItemOutcome::Done || finish.move_to.is_some() {
            self.waiting.remove(id);
        }
        let Some(failed) = &finish.move_to else { return Ok(()) };
        let last = state.store.range(failed.items(), None).last().map(|(_, item)| item.value());
        if last.as_ref() == self.pushed.get(id) {
            return Ok(());
        }
        Err(format!("the item {id} has not reached the failed queue"))
    }

    /// Checks that what a client was told is committed.
    pub(super) fn judge(&self, report: &WorkerReport) -> Result<(), String> {
        let (WorkerReport::Pushed { id, value } | WorkerReport::Taken { id, value }) = report;
        if self.pushed.get(id) == Some(value) {
            return Ok(());
        }
        Err(format!("{report:?}, but that item is {:?}", self.pushed.get(id)))
    }
}

fn is_ours(queue: &QueueKeys) -> bool {
    queue.name() == QUEUE
}
