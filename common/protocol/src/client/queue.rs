//! Queues, whose items workers take one by one. The manual's page on `queue` lists their keys.
//!
//! [`push`] adds an item. [`Take`] waits for one and claims it, and the resulting [`Job`] stores
//! the outcome of the work. An item's tries are counted before the work, so that a crash counts.
//! [`WorkLoop`] takes one item after the other.
//!
//! A busy worker writes three log entries for an item: its ticket, the claim and the removal. A
//! worker that was idle writes three more: it gets a lease, ends it, and rejoins the idle workers.

mod assignment;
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

pub use job::{DELAY_MIN, DELAYED, Job, JobOptions, Retry};
pub use kept_places::{KeptPlaces, LEAVE_MAX, Place};
pub use take::{Notice, Take, TakeDriver};
pub use work_loop::{WorkDriver, WorkLoop};

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::client::driver::Driver;
use crate::client::{Error, decode, name, pages};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::compare::Conditions;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::keys::{Incr, Put, Range};
use crate::ops::reply::{Count, Item, List};
use crate::ops::request::{Call, OnceId, Request};
use crate::value::Value;

/// The width to which item ids are padded with zeros, so that their keys sort in numeric order.
const ID_DIGITS: usize = 12;

/// Builds and parses the names of one queue's keys, which are below `queue/NAME/`.
#[derive(Debug, Clone)]
pub struct QueueKeys {
    prefix: String,
}

impl QueueKeys {
    /// Returns the keys of the queue `name`. Fails if no queue can have that name.
    pub fn named(name: &str) -> Result<Self, Error> {
        name::check(name).map(|()| Self { prefix: format!("queue/{name}/") })
    }

    /// Returns the range of the keys in the folder `part`, such as `items/`.
    pub fn range(&self, part: &str) -> Range {
        Range { prefix: format!("{}{part}", self.prefix), ..Range::new() }
    }

    /// Returns the id in a key below `items/`, `taken/` or `tries/`. This relies on the three
    /// folder names having the same length.
    pub fn id<'a>(&self, key: &'a Key) -> &'a str {
        &key.as_str()[self.prefix.len() + "items/".len()..]
    }

    /// Returns the keys of the queue that gets the items that have used up their tries.
    fn failed(&self) -> Self {
        Self { prefix: format!("{}.failed/", self.prefix.trim_end_matches('/')) }
    }

    fn key(&self, part: &str, id: &str) -> Key {
        let key = format!("{}{part}{id}", self.prefix);
        Key::try_from(&*key).expect("a name is short, and no part is longer than that of items")
    }

    fn ticket(&self, lease: LeaseId) -> Key {
        self.key("ready/", &lease.to_string())
    }

    /// Returns the folder of this queue that `key` is in, such as `items/` or `taken/`.
    fn part<'a>(&self, key: &'a Key) -> Option<&'a str> {
        key.as_str().strip_prefix(&self.prefix)?.split_inclusive('/').next()
    }

    /// Returns the request that allocates an item id which sorts after all earlier ones.
    fn id_allocation(&self) -> Request {
        Request::Incr(Incr::new(self.key("last", "")))
    }

    /// Allocates an item id. A repeat with the same `once` gets the same id.
    async fn next_id(
        &self,
        driver: &mut impl Driver,
        once: Option<OnceId>,
    ) -> Result<String, Error> {
        let incr = Call { once, ..Call::new(self.id_allocation()) };
        Ok(Self::id_of(decode::result::<Count>(&driver.send(incr).await?)?.value))
    }

    fn id_of(number: i64) -> String {
        format!("{number:0ID_DIGITS$}")
    }
}

/// Adds an item at the end of `queue`, and returns its id. For a day, a repeat with the same `once`
/// adds nothing, and returns the same id.
pub async fn push(
    driver: &mut impl Driver,
    queue: &QueueKeys,
    value: Value,
    once: Option<OnceId>,
) -> Result<String, Error> {
    // Keep 10% of the quota free. Taking an item needs space too, so a queue that filled the quota
    // could never be emptied.
    let raft = driver.status().await?.raft;
    let used = raft.and_then(|raft| Some((raft.quota_used_bytes, raft.quota_bytes?)));
    if used.is_some_and(|(used, quota)| used + value.as_bytes().len() as u64 > quota / 10 * 9) {
        let failure = Failure::new(
            ErrorCode::Quota,
            "the queue accepts no items while 90% of the quota is in use",
        );
        let remedy = "take items, delete keys, or raise --quota";
        let repeat = once.map(|_| "; then repeat the ID, which may already have added the item");
        return Err(failure.with_hint(format!("{remedy}{}", repeat.unwrap_or_default())).into());
    }
    // If allocating the id fails, tell the user that this attempt surely had no effect. The id
    // counter may have advanced, but a skipped id does no harm.
    let id = queue.next_id(driver, once.as_ref().map(allocation_once)).await;
    let id = id.map_err(|error| error.with_applied(Applied::No))?;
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
