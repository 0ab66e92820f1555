//! Answers to operations that only raft mode has.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::access::By;
use crate::ops::bytes::{Base64Bytes, TextBytes};
use crate::ops::reply::{Count, Delete, Get, List, Written};
use crate::ops::watching::EventKind;

/// The kept versions of a key, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub versions: Vec<Version>,
    /// Whether there are later versions than those on this page.
    pub more: bool,
    /// The revision to send as `from` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The compaction revision: the oldest revision that the history still has.
    pub floor: u64,
}

/// A change of a key: the value that it got, or its removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    #[serde(rename = "type")]
    pub kind: EventKind,
    pub revision: u64,
    /// The value that this change stored, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// The value that this change stored, in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// If this change is a put: the number of writes to the key since it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[serde(flatten)]
    pub by: Option<By>,
    /// The time of the change, in Unix milliseconds, by the leader's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
}

/// The kept changes of the keys with a prefix, the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixHistory {
    pub changes: Vec<KeyVersion>,
    /// Whether this page is full, so that there may be earlier changes.
    pub more: bool,
    /// The compaction revision: the oldest revision that the history still has.
    pub floor: u64,
}

/// A change, with its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "KeyVersionFields")]
pub struct KeyVersion {
    pub key: Key,
    #[serde(flatten)]
    pub version: Version,
}

/// The JSON fields of a [`KeyVersion`]. With `flatten`, serde would buffer each of them twice.
#[derive(Deserialize)]
struct KeyVersionFields {
    key: Key,
    #[serde(rename = "type")]
    kind: EventKind,
    revision: u64,
    value: Option<TextBytes>,
    value_b64: Option<Base64Bytes>,
    version: Option<u64>,
    node: Option<String>,
    user: Option<String>,
    agent_user: Option<String>,
    uid: Option<u32>,
    unix_ms: Option<u64>,
}

impl From<KeyVersionFields> for KeyVersion {
    fn from(fields: KeyVersionFields) -> Self {
        let KeyVersionFields { key, kind, revision, value, value_b64, version, unix_ms, .. } =
            fields;
        let author = fields.node.zip(fields.user).zip(fields.uid);
        let agent_user = fields.agent_user;
        let by = author.map(|((node, user), uid)| By { node, user, uid, agent_user });
        Self { key, version: Version { kind, revision, value, value_b64, version, by, unix_ms } }
    }
}

/// The keys that differ between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diff {
    /// The differing keys, in byte order.
    pub items: Vec<Difference>,
    /// Whether another page follows.
    pub more: bool,
    /// The key to send as `start` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
    /// The newer of the two revisions that were compared.
    pub to: u64,
}

/// A key that differs between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    pub key: Key,
    /// The old value, if the key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<TextBytes>,
    /// The key's value at the older revision, in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_b64: Option<Base64Bytes>,
    /// The new value, if the key exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<TextBytes>,
    /// The key's value at the newer revision, in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_b64: Option<Base64Bytes>,
}

/// The result of `compact`, which removes old history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compacted {
    /// The compaction revision: the oldest revision that the history still has.
    pub floor: u64,
}

/// The result of `txn`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TxnDone {
    /// Whether all conditions of the transaction held.
    pub succeeded: bool,
    /// The results of the operations that ran, in order.
    pub results: Vec<OpDone>,
    /// The revision of all the transaction's writes. If it wrote nothing, the latest revision.
    pub revision: u64,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The result of one operation in a `txn`. It has the same form as outside a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum OpDone {
    Put(Written),
    Delete(Delete),
    Get(Box<Get>),
    List(List),
    Incr(Count),
}

/// The state of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub lease: LeaseId,
    /// The lease's TTL.
    pub ttl_ms: u64,
    /// The time until the lease expires.
    pub remaining_ms: u64,
    /// The number of attached keys.
    pub keys_count: u64,
    /// The user who created the lease; only for `lease_show` and `lease_list`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A page of the attached keys; only for `lease_show`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<Key>>,
    /// Whether another page follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The key to send as `start` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// A page of leases, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    /// The leases, without their lists of keys.
    pub leases: Vec<Lease>,
    /// Whether another page follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The lease id to send as `start` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<LeaseId>,
}

/// The result of `lease_revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// The number of keys that were deleted with the lease.
    pub deleted: u64,
    /// The revision at which the keys were deleted. If there were none, the latest revision.
    pub revision: u64,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The result of `lock` or `elect`: the client now holds the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    /// The fencing token, which is the revision at which the client requested the lock.
    pub token: u64,
    /// The lease that holds the lock.
    pub lease: LeaseId,
}

/// The result of `unlock` or `resign`, which release a lock or withdraw a waiting claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unlocked {
    /// Whether the given token or lease belonged to a holder of the lock, or to a client waiting
    /// for it.
    pub released: bool,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// The holder of a lock, or the leader of an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Whether there is a holder.
    pub found: bool,
    /// The holder's fencing token, which is the revision at which it requested the lock. If the
    /// lock is shared, the token of the first holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// The value that the lock's holder gave with `lock` or `elect` to describe itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// The value that the lock's holder gave to describe itself, in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The lease with which the holder acquired the lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
    /// True if the first holder has asked for a shared lock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The number of slots that the first holder has asked for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// The number of holders.
    pub holders: u64,
    /// The number of clients that are waiting for the lock.
    pub waiting: u64,
}
