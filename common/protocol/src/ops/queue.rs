//! The operations on queues, and the names of a queue's keys, which the manual's page on `queue`
//! lists.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::bytes::{Base64Bytes, TextBytes};
use crate::ops::codec::{field_via_serde, request_struct};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Range;
use crate::ops::locks::check_ttl;
use crate::ops::name;
use crate::value::Value;

/// The width to which item ids are padded with zeros, so that their keys sort in numeric order.
pub const ID_DIGITS: usize = 12;

/// The value of an item's key `taken/ID` while the item waits out its delay after a failure.
/// Otherwise that key names the worker that has the item.
pub const DELAYED: &str = "--retry-after";

/// The most idle workers that one `queue_take` removes from their line.
pub const WOKEN_MAX: usize = 128;

request_struct! {
    /// Adds an item at the end of a queue.
    #[non_exhaustive]
    QueuePush(queue: QueueKeys, value: Value) {}
}

request_struct! {
    /// Takes a free item of a queue.
    #[non_exhaustive]
    QueueTake(
        queue: QueueKeys,
        /// The TTL of the item's lease, which the worker must renew.
        ttl_ms: u64,
    ) {
        /// What the key `taken/ID` shows as the item's worker.
        worker: Value = Value::default(),
        /// Takes the item with the fewest tries, instead of the oldest.
        least_tried: bool = false,
        /// Up to 128 names of keys below `sleep/`, which are deleted if an item is taken.
        woken: Vec<String> = Vec::<String>::new(),
    }
}

request_struct! {
    /// Records what has become of an item that `queue_take` has returned.
    #[non_exhaustive]
    QueueFinish(
        queue: QueueKeys,
        /// The item's id.
        item: String,
        /// The item's lease, which ends.
        lease: LeaseId,
        /// The revision at which the item was taken.
        revision: u64,
    ) {
        /// The default, `done`, removes the item. The others free it, and `returned` does not count
        /// the try.
        outcome: ItemOutcome = ItemOutcome::Done,
        /// Frees the item only after this time.
        delay_ms: Option<u64> = None,
        /// Moves a failed item to the end of this queue, instead of freeing it.
        move_to: Option<QueueKeys> = None,
    }
}

/// How the work on an item has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemOutcome {
    Done,
    /// The worker gives the item back, through no fault of the item.
    Returned,
    Failed,
}

field_via_serde!(QueueKeys, ItemOutcome);

/// The result of `queue_push`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pushed {
    /// The item's id.
    pub id: String,
    pub revision: u64,
    /// Whether this is the stored answer to an earlier attempt of the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The result of `queue_take`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// Omitted if no item was free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<TakenItem>,
}

/// An item that a worker has taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenItem {
    pub id: String,
    /// The item's value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// The item's value in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The number of this try, counting from 1.
    pub attempt: i64,
    /// The lease under which the item is held. It can fence the worker's writes.
    pub lease: LeaseId,
    /// The revision at which the item was taken.
    pub revision: u64,
}

impl QueueTake {
    pub(in crate::ops) fn check(&self) -> Result<(), Failure> {
        if self.woken.len() > WOKEN_MAX {
            let message = format!("field `woken`: the limit is {WOKEN_MAX} names");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        if self.woken.iter().any(|worker| self.queue.try_key("sleep/", worker).is_none()) {
            return Err(Failure::bad_request("field `woken`: a name is not a part of a key"));
        }
        check_ttl(self.ttl_ms)
    }
}

impl QueueFinish {
    /// Returns this request with another `outcome` than `done`.
    #[must_use]
    pub fn with_outcome(self, outcome: ItemOutcome) -> Self {
        Self { outcome, ..self }
    }

    pub(in crate::ops) fn check(&self) -> Result<(), Failure> {
        if self.queue.try_key("items/", &self.item).is_none() {
            return Err(Failure::bad_request("field `item`: it is not a part of a key"));
        }
        if self.move_to.is_some() && self.outcome != ItemOutcome::Failed {
            return Err(Failure::bad_request("field `move_to`: only a failed item can move"));
        }
        let Some(delay_ms) = self.delay_ms else { return Ok(()) };
        if self.outcome == ItemOutcome::Done || self.move_to.is_some() {
            return Err(Failure::bad_request("field `delay_ms`: the item leaves its queue"));
        }
        // A delay is a lease.
        let message = "field `delay_ms`: expected 100 ms to one year";
        check_ttl(delay_ms).map_err(|_| Failure::bad_request(message))
    }
}

/// Fails if a push of `bytes` would take the `used` bytes beyond 90% of the `quota`, unless raft
/// mode, which has `raft_used` of them, stays within its half. So a queue leaves space for the
/// writes of its workers.
pub fn check_quota_for_push(
    bytes: u64,
    used: u64,
    raft_used: u64,
    quota: u64,
) -> Result<(), Failure> {
    if used + bytes <= quota / 10 * 9 || raft_used + bytes <= quota / 2 {
        return Ok(());
    }
    let message = "the queue accepts no items while 90% of the quota is in use";
    Err(Failure::new(ErrorCode::Quota, message)
        .with_hint("take items, delete keys, or raise --quota"))
}

/// Returns the failure of a worker whose item has passed to another.
pub fn item_lost() -> Failure {
    Failure::new(ErrorCode::LeaseLost, "another worker has taken over the item")
}

/// Builds and parses the names of one queue's keys, which are below `queue/NAME/`. It is encoded as
/// the queue's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct QueueKeys {
    /// The folder `queue/NAME/items/`.
    items: Arc<str>,
    last: Key,
}

impl QueueKeys {
    /// Returns the keys of the queue `name`. Fails if no queue can have that name.
    pub fn named(name: &str) -> Result<Self, Failure> {
        name::check(name)?;
        let last = Key::try_from(&*format!("queue/{name}/last")).expect("a name is short text");
        Ok(Self { items: format!("queue/{name}/items/").into(), last })
    }

    /// Returns the keys of the queue that gets the items that have used up their tries.
    pub fn failed(&self) -> Result<Self, Failure> {
        Self::named(&format!("{}.failed", self.name()))
    }

    /// Returns the queue's name.
    pub fn name(&self) -> &str {
        &self.prefix()["queue/".len()..self.prefix().len() - "/".len()]
    }

    /// Returns the folder of all the queue's keys.
    pub fn prefix(&self) -> &str {
        &self.items[..self.items.len() - "items/".len()]
    }

    /// Returns the folder of the queue's items.
    pub fn items(&self) -> &str {
        &self.items
    }

    /// Returns the key with the number of the last item that was pushed.
    pub fn last(&self) -> &Key {
        &self.last
    }

    /// Returns the range of the keys in the folder `part`, such as `items/`.
    pub fn range(&self, part: &str) -> Range {
        Range { prefix: [self.prefix(), part].concat(), ..Range::new() }
    }

    /// Returns the last part of a key below `items/`, `taken/`, `tries/`, `ready/` or `sleep/`. This
    /// relies on these folder names having the same length.
    pub fn id<'a>(&self, key: &'a Key) -> &'a str {
        &key.as_str()[self.items.len()..]
    }

    /// Returns `ID` if `key` has the form `queue/NAME/PART/ID`.
    #[inline]
    pub fn id_in(key: &str) -> Option<&str> {
        key.strip_prefix("queue/")?.splitn(3, '/').nth(2)
    }

    /// Returns the key `id` in the folder `part`.
    ///
    /// # Panics
    ///
    /// Panics unless `id` is short, or comes from another key of this queue.
    pub fn key(&self, part: &str, id: &str) -> Key {
        self.try_key(part, id).expect("no part is longer than that of items")
    }

    /// Like [`Self::key`], for an `id` from a request. Returns `None` if that gives no text key.
    pub fn try_key(&self, part: &str, id: &str) -> Option<Key> {
        Key::try_from(&*[self.prefix(), part, id].concat()).ok()
    }

    /// Returns the folder of this queue that `key` is in, such as `items/` or `taken/`.
    pub fn part<'a>(&self, key: &'a Key) -> Option<&'a str> {
        key.as_str().strip_prefix(self.prefix())?.split_inclusive('/').next()
    }

    /// Returns the id of the item with `number`.
    pub fn id_of(number: i64) -> String {
        format!("{number:0ID_DIGITS$}")
    }
}

impl TryFrom<String> for QueueKeys {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::named(&name).map_err(|failure| failure.message)
    }
}

impl From<QueueKeys> for String {
    fn from(queue: QueueKeys) -> Self {
        queue.name().to_owned()
    }
}
