//! Queues, whose items workers take one by one. The manual's page on `queue` lists their keys.
//!
//! [`push`] adds an item. [`Take`] waits for one and claims it, and the resulting [`Job`] stores
//! the outcome of the work. An item's tries are counted before the work, so that a crash counts.
//! [`WorkLoop`] takes one item after the other.
//!
//! A push is one log entry. A busy worker writes two for an item: its take and its outcome. A worker
//! that was idle writes one more, to rejoin the idle workers.

mod assignment;
mod before_finalize;
mod followed_queue;
mod free_items;
mod idle_worker;
mod job;
mod kept_places;
mod position;
mod take;
#[cfg(test)]
mod tests;
mod work_loop;

pub use job::{DELAY_MIN, Job, JobOptions, Retry};
pub use kept_places::{KeptPlaces, LEAVE_MAX, Place};
pub use take::{Notice, Take, TakeDriver, return_of_item};
pub use work_loop::{WorkDriver, WorkLoop};

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::client::driver::Driver;
use crate::client::{Error, decode, pages};
use crate::modes::Mode;
use crate::ops::compare::Conditions;
use crate::ops::failure::Applied;
use crate::ops::keys::{Incr, Put, Range};
use crate::ops::permission::Permission;
pub use crate::ops::queue::{DELAYED, QueueKeys};
use crate::ops::queue::{Pushed, QueuePush, check_quota_for_push};
use crate::ops::reply::{Count, Item, List};
use crate::ops::request::{Call, OnceId, Request};
use crate::value::Value;

/// Returns all permissions for adding items to `queue`.
pub fn push_needs(queue: &QueueKeys) -> Vec<Permission> {
    let keys = [queue.last().as_str(), queue.items()];
    keys.map(|key| Permission::to_change(key).in_folder(queue.prefix())).into()
}

/// Returns all permissions of a worker of `queue`, who also moves items to the queue `NAME.failed`.
pub fn take_needs(queue: &QueueKeys) -> Vec<Permission> {
    let queues = [queue.clone()].into_iter().chain(queue.failed());
    queues.map(|queue| Permission::to_change(queue.prefix())).collect()
}

/// Adds an item at the end of `queue`, and returns its id. For a day, a repeat with the same `once`
/// adds nothing, and returns the same id.
pub async fn push(
    driver: &mut impl Driver,
    queue: &QueueKeys,
    value: Value,
    once: Option<OnceId>,
) -> Result<String, Error> {
    // An idempotency key is bound to the hash of its command. So a push with `once` always takes
    // two writes, or it could not repeat one of release 0.8.0.
    if once.is_none() {
        let push = Request::QueuePush(QueuePush::new(queue.clone(), value.clone()));
        let pushed = driver.send(Call::new(push).needing(push_needs(queue))).await;
        match pushed.and_then(|line| decode::result::<Pushed>(&line)) {
            Err(error) if before_finalize::is_needed_after(&error) => {}
            outcome => return outcome.map(|pushed| pushed.id),
        }
    }
    push_in_two_writes(driver, queue, value, once).await
}

async fn push_in_two_writes(
    driver: &mut impl Driver,
    queue: &QueueKeys,
    value: Value,
    once: Option<OnceId>,
) -> Result<String, Error> {
    let status = driver.status().await?;
    let bytes = value.as_bytes().len() as u64;
    if let Some(raft) = &status.raft
        && let Some(quota) = raft.quota_bytes
        && let Err(failure) =
            check_quota_for_push(bytes, raft.quota_used_bytes, status.raft_used_bytes(), quota)
    {
        let remedy = failure.hint.as_deref().unwrap_or_default();
        let repeat = once.map(|_| "; then repeat the ID, which may already have added the item");
        let hint = format!("{remedy}{}", repeat.unwrap_or_default());
        return Err(failure.with_hint(hint).into());
    }
    // If allocating the id fails, tell the user that this attempt surely had no effect. The id
    // counter may have advanced, but a skipped id does no harm.
    let incr = Call::new(Request::Incr(Incr::new(queue.last().clone()))).needing(push_needs(queue));
    let counted = driver.send(Call { once: once.as_ref().map(allocation_once), ..incr });
    let count = counted.await.and_then(|line| decode::result::<Count>(&line));
    let id = QueueKeys::id_of(count.map_err(|error| error.with_applied(Applied::No))?.value);
    let conditions = Conditions { if_absent: true, ..Conditions::default() };
    let put = Request::Put(Put { conditions, ..Put::new(queue.key("items/", &id), value) });
    driver.send(Call { once, ..Call::new(put) }).await.map(|_| id)
}

/// Derives the idempotency key that allocates an item's id from the one that stores the item. It
/// is a hash, because `push_once` may already have the maximum length.
fn allocation_once(push_once: &OnceId) -> OnceId {
    let hash = BASE64_STANDARD.encode(hmac_sha256::Hash::hash(push_once.as_str().as_bytes()));
    OnceId::new(format!("queue-id:{hash}").into()).expect("a hash is short")
}

/// Reads all pages of `range`. Also returns their revision, if the keys are in raft mode.
async fn list(driver: &mut impl Driver, range: Range) -> Result<(Vec<Item>, Option<u64>), Error> {
    let mut request = Request::List(range);
    let mut items = Vec::new();
    let mut revision = None;
    loop {
        let line = driver.send(Call::new(request.clone())).await?;
        let reply = decode::reply::<List>(&line)?;
        let is_raft = reply.header.mode == Some(Mode::Raft);
        revision = revision.or(reply.header.revision.filter(|_| is_raft));
        items.extend(reply.result.expect("a success has a result").items);
        if !pages::go_on(&mut request, &line)? {
            return Ok((items, revision));
        }
    }
}
