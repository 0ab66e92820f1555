//! The outcomes of commands, which are sent to clients, and remembered to answer their retries.
//!
//! Outcomes and their replies are in one long file, since they change together.

mod steps;

pub use steps::{Rows, StepOutcome};

use distdb_protocol::clock::Dot;
use distdb_protocol::identity::{InvitationId, LeaseId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::agents::AgentRevoked;
use distdb_protocol::ops::backup::BackedUp;
use distdb_protocol::ops::bytes;
use distdb_protocol::ops::etcd_auth::{AuthChanged, AuthRefusal};
use distdb_protocol::ops::forming::SecretList;
use distdb_protocol::ops::queue::{Pushed, QueueKeys, Taken, TakenItem};
use distdb_protocol::ops::reply::{
    self, Compacted, Lease, OpDone, Reply, Revoked, TxnDone, Written,
};
use distdb_protocol::ops::scan::RangeDeleted;
use distdb_protocol::ops::transaction::Transacted;
use distdb_protocol::ops::trust::Withdrawn;
use distdb_protocol::ops::urls::UrlsSet;
use distdb_protocol::sizes::{ANSWER_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX};
use distdb_protocol::value::Value;
use serde::{Deserialize, Serialize};

use crate::kv::command::encode_exactly;
use crate::kv::page::ITEM_LINE_BYTES;
use crate::kv::store::Item;

/// The largest result that a command may produce, in bytes: half the size limit of a message to a
/// client. A transaction that exceeds it can be refused, so all nodes must use the same value, or
/// their states would diverge.
pub const OUTCOME_BYTES_MAX: u64 = ANSWER_BYTES_MAX as u64 / 2;

const _: () = assert!(ANSWER_BYTES_MAX / 2 > RAFT_VALUE_JSON_BYTES_MAX + 64 * 1024);

/// The result of applying a command. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Put {
        revision: u64,
        /// The old value, if it was requested.
        previous: Option<Value>,
        /// The lease that was created for the key, if the put had `ttl_ms`.
        lease: Option<LeaseId>,
    },
    /// Keys were removed.
    Deleted {
        /// The number of keys that were removed.
        deleted: u64,
        /// The revision of the removal, or the latest revision if nothing was removed.
        revision: u64,
        /// The old value, if it was requested.
        previous: Option<Value>,
    },
    ModeSet,
    /// The command was refused, without any effect.
    Refused(Refused),
    /// A write request in causal mode was executed. `dot` identifies the request's last write, as
    /// (originating node, that node's write counter).
    Originated {
        dot: Dot,
        revision: u64,
        /// The number of keys or elements that were removed.
        deleted: u64,
    },
    /// A counter was changed.
    Counted {
        /// The counter's new value.
        value: i64,
        revision: u64,
    },
    /// A simple transaction (`txn`) was executed. Nested transactions (`transact`) have their own
    /// variant.
    Txn {
        /// Whether the transaction's conditions held.
        succeeded: bool,
        results: Vec<OpOutcome>,
        /// The revision of the transaction's writes, or the latest revision if it wrote nothing.
        revision: u64,
    },
    /// History was compacted.
    Compacted {
        /// The oldest revision that can still be read.
        floor: u64,
    },
    Leased {
        lease: LeaseId,
        /// The TTL of the lease, which starts anew with this command.
        ttl_ms: u64,
        /// The number of keys that are attached to the lease.
        keys: u64,
    },
    Revoked {
        /// The number of keys that were removed with the lease.
        deleted: u64,
        /// The revision at which the keys were removed, or the latest revision if there were none.
        revision: u64,
    },
    /// A lock request was granted or queued. `token` is its fencing token.
    Claimed {
        token: u64,
        /// Whether the client holds the lock now. If not, its claim is waiting.
        is_granted: bool,
    },
    Unlocked {
        /// Whether the claim existed, and so was released.
        released: bool,
    },
    /// An internal command that has no result was applied, such as a clock tick.
    Ticked,
    /// A request to change a prefix's replication mode was accepted, but is still pending. It takes
    /// effect once every member has confirmed that it stores no keys with that prefix.
    ModeAwaited {
        /// The index of the log entry that requested the mode change.
        change: u64,
    },
    /// An invitation for a new member or for agents was created: its id, and the index of the log
    /// entry that created it.
    Invited(InvitationId, u64),
    Withdrawn(InvitationId),
    /// The access rules were changed.
    RulesSet,
    /// A completed backup was recorded, at this time in milliseconds since 1970.
    BackedUp(u64),
    /// A general transaction (`transact`), which may be nested and use ranges, was executed.
    Transacted {
        /// Whether the transaction's conditions held.
        succeeded: bool,
        results: Vec<StepOutcome>,
        /// The revision of the transaction's writes, or the latest revision if it wrote nothing.
        revision: u64,
    },
    RangeDeleted {
        /// The number of keys that were removed.
        deleted: u64,
        /// The removed keys with their last values, if they were requested.
        previous: Option<Rows>,
        /// The revision of the removal, or the latest revision if nothing was removed.
        revision: u64,
    },
    /// A member's client URLs were set; `true` if that changed them.
    UrlsSet(bool),
    /// The result of a request to list, add or remove the secrets with which nodes join the
    /// cluster. The fields are the ids of the secrets that are valid now, and whether the request
    /// changed them.
    Secrets(Vec<InvitationId>, bool),
    /// An agent (a non-member node that relays clients' requests) was revoked. The `bool` says
    /// whether the agent existed. The id is that of the invitation it enrolled with, if that is
    /// still usable.
    AgentRevoked(bool, Option<InvitationId>),
    /// The users or roles of etcd's clients were changed. The number is the new auth revision.
    AuthChanged(u64),
    /// An item was added to a queue.
    Pushed {
        number: i64,
        revision: u64,
    },
    /// A worker has taken an item of a queue; `None` if no item was free.
    Taken(Option<ItemClaim>),
}

/// A worker's claim to an item of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemClaim {
    pub id: Box<str>,
    /// The number of this try, counting from 1.
    pub attempt: i64,
    pub lease: LeaseId,
    pub revision: u64,
    /// The item's value; `None` while the outcome is remembered for retries.
    pub value: Option<Value>,
}

impl ItemClaim {
    fn into_reply(self) -> TakenItem {
        let Self { id, attempt, lease, revision, value } = self;
        let (value, value_b64) = bytes::split(value.unwrap_or_default());
        TakenItem { id: id.into(), value, value_b64, attempt, lease, revision }
    }
}

/// The outcome of one operation in a simple transaction (`txn`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpOutcome {
    Put {
        /// The old value, if it was requested.
        previous: Option<Value>,
    },
    Delete {
        /// The number of keys that were removed.
        deleted: u64,
        /// The old value, if it was requested.
        previous: Option<Value>,
    },
    /// The value of a key.
    Get {
        key: Key,
        /// `None` if the key does not exist.
        item: Option<Item>,
    },
    /// The first keys of a range.
    List {
        /// The keys with their values, in byte order of the keys.
        items: Vec<(Key, Item)>,
        /// The key at which the range continues; `None` if `items` is complete.
        next: Option<Key>,
    },
    /// The new value of a counter.
    Incr { value: i64 },
}

impl Outcome {
    /// Converts the outcome into the client's reply. `duplicate` marks the reply as the answer to a
    /// retry. Returns `None` for the variants that the caller must handle itself, such as refusals
    /// and lock requests.
    pub fn into_reply(self, duplicate: bool) -> Option<Reply> {
        Some(match self {
            Self::Put { revision, previous, lease } => {
                Reply::Put(Written { duplicate, lease, ..written(revision, previous) })
            }
            Self::Deleted { deleted, revision, previous } => {
                let written = Written { duplicate, ..written(revision, previous) };
                Reply::Delete(reply::Delete { deleted, written })
            }
            Self::Counted { value, revision } => Reply::Count(reply::Count {
                value,
                written: Written { duplicate, ..Written::at(revision) },
            }),
            Self::Txn { succeeded, results, revision } => {
                let results =
                    results.into_iter().map(|result| result.into_reply(revision)).collect();
                Reply::Txn(TxnDone { succeeded, results, revision, duplicate })
            }
            Self::Transacted { succeeded, results, revision } => {
                let results = steps::nest(results);
                Reply::Transacted(Transacted::from_fields(succeeded, results, revision, duplicate))
            }
            Self::RangeDeleted { deleted, previous, revision } => {
                let previous = previous.map(Rows::into_page);
                Reply::RangeDeleted(RangeDeleted::from_fields(
                    deleted, previous, revision, duplicate,
                ))
            }
            Self::Pushed { number, revision } => {
                Reply::Pushed(Pushed { id: QueueKeys::id_of(number), revision, duplicate })
            }
            Self::Taken(claim) => Reply::Taken(Taken { item: claim.map(ItemClaim::into_reply) }),
            Self::Secrets(ids, changed) => Reply::Secrets(SecretList::from_fields(ids, changed)),
            Self::AuthChanged(auth_revision) => Reply::AuthChanged(AuthChanged { auth_revision }),
            Self::UrlsSet(changed) => Reply::UrlsSet(UrlsSet::from_fields(changed)),
            Self::Compacted { floor } => Reply::Compacted(Compacted { floor }),
            Self::Leased { lease, ttl_ms, keys } => Reply::Lease(Lease {
                lease,
                ttl_ms,
                remaining_ms: ttl_ms,
                keys_count: keys,
                keys: None,
                owner: None,
                more: false,
                next: None,
                duplicate,
            }),
            Self::Revoked { deleted, revision } => {
                Reply::Revoked(Revoked { deleted, revision, duplicate })
            }
            Self::AgentRevoked(changed, open) => {
                Reply::AgentRevoked(AgentRevoked::from_fields(changed, open))
            }
            Self::Withdrawn(invitation) => Reply::Withdrawn(Withdrawn { invitation }),
            Self::BackedUp(unix_ms) => Reply::BackedUp(BackedUp { unix_ms }),
            Self::ModeSet
            | Self::RulesSet
            | Self::ModeAwaited { .. }
            | Self::Refused(_)
            | Self::Originated { .. }
            | Self::Claimed { .. }
            | Self::Unlocked { .. }
            | Self::Invited(..)
            | Self::Ticked => return None,
        })
    }

    /// Finds the lists of keys in this outcome that were truncated to fit into the reply. Yields
    /// `(revision, is_empty)` for each: the client can read the missing keys at `revision`, and
    /// `is_empty` says that not even one key fitted.
    pub fn cut_at(&self) -> impl Iterator<Item = (u64, bool)> {
        let steps = if let Self::Transacted { results, .. } = self { &results[..] } else { &[] };
        let own =
            if let Self::RangeDeleted { previous, .. } = self { previous.as_ref() } else { None };
        steps
            .iter()
            .filter_map(StepOutcome::rows)
            .chain(own)
            .filter_map(|rows| Some((rows.revision?, rows.items.is_empty())))
    }

    /// Whether this outcome only says "already executed, but the result is gone". Results are
    /// cached to answer retries, and are replaced by this placeholder when memory is short.
    pub(crate) fn is_untold(&self) -> bool {
        matches!(self, Self::Refused(Refused::Untold | Refused::UntoldUnchanged))
    }

    /// Whether the command changed the state.
    pub fn has_changed(&self) -> bool {
        if let Self::Transacted { results, .. } = self {
            return results.iter().any(StepOutcome::has_changed);
        }
        !matches!(self, Self::Txn { results, .. } if !results.iter().any(OpOutcome::has_changed))
    }
}

/// An outcome that is remembered for retries. It is kept encoded, because the decoded outcome of a
/// transaction would take many times as much memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Outcome", into = "Outcome")]
pub(crate) struct Remembered(Box<[u8]>);

impl Remembered {
    /// The approximate size of the outcome, in bytes.
    pub(crate) fn weight(&self) -> u64 {
        const BASE: u64 = 48;
        BASE + self.0.len() as u64
    }

    /// Decodes the stored bytes into the outcome with which a retry is answered.
    pub(crate) fn outcome(&self) -> Outcome {
        postcard::from_bytes(&self.0).expect("it was made of an outcome")
    }
}

impl From<Outcome> for Remembered {
    fn from(mut outcome: Outcome) -> Self {
        if let Outcome::Taken(Some(claim)) = &mut outcome {
            claim.value = None;
        }
        Self(encode_exactly(&outcome).into_boxed_slice())
    }
}

impl From<Remembered> for Outcome {
    fn from(remembered: Remembered) -> Self {
        remembered.outcome()
    }
}

impl OpOutcome {
    /// Whether the operation changed the state.
    pub fn has_changed(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Incr { .. } => true,
            Self::Delete { deleted, .. } => *deleted > 0,
            Self::Get { .. } | Self::List { .. } => false,
        }
    }

    /// An upper bound on this operation's result size in the reply to the client, in bytes. It
    /// holds for both JSON and the binary encoding.
    pub fn line_bytes(&self) -> u64 {
        const BASE: u64 = ITEM_LINE_BYTES as u64;
        let value = |bytes: &[u8]| bytes::line_bytes(bytes) as u64;
        let key = |key: &Key| bytes::key_line_bytes(key) as u64;
        let item = |name: &Key, item: &Item| BASE + key(name) + value(item.bytes());
        BASE + match self {
            Self::Put { previous } | Self::Delete { previous, .. } => {
                previous.as_ref().map_or(0, |previous| value(previous.as_bytes()))
            }
            Self::Get { key: name, item: None } => key(name),
            Self::Get { key: name, item: Some(held) } => item(name, held),
            Self::List { items, next } => {
                let items = items.iter().map(|(key, held)| item(key, held));
                items.sum::<u64>() + next.as_ref().map_or(0, key)
            }
            Self::Incr { .. } => 0,
        }
    }

    fn into_reply(self, revision: u64) -> OpDone {
        let item = |key: &Key, item: &Item| reply::Item::from(item.row(key));
        match self {
            Self::Put { previous } => OpDone::Put(written(revision, previous)),
            Self::Delete { deleted, previous } => {
                OpDone::Delete(reply::Delete { deleted, written: written(revision, previous) })
            }
            Self::Get { key, item: held } => {
                OpDone::Get(Box::new(reply::Get::of(held.map(|held| item(&key, &held)))))
            }
            Self::List { items, next } => {
                let items: Vec<_> = items.iter().map(|(key, held)| item(key, held)).collect();
                let count = items.len() as u64;
                let more = next.is_some();
                OpDone::List(reply::List { items, count, more, next, context: None })
            }
            Self::Incr { value } => {
                OpDone::Incr(reply::Count { value, written: Written::at(revision) })
            }
        }
    }
}

fn written(revision: u64, previous: Option<Value>) -> Written {
    let (text, base64) = previous.map_or((None, None), bytes::split);
    Written { previous: text, previous_b64: base64, ..Written::at(revision) }
}

/// Why a command was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refused {
    /// The replication mode of a prefix can't be changed while keys with that prefix exist.
    HasKeys,
    /// The command needs a key in raft mode, but the key is in this other replication mode.
    OtherMode(Mode),
    /// The client has already used this request id for a different command.
    OtherCommand,
    /// The request id is too old to be remembered, so it is unknown whether the command has already
    /// been executed.
    Forgotten,
    /// Too many prefixes already have their own replication mode.
    TooManyModes,
    /// This version can't decode the command, or the command is invalid.
    Unreadable,
    /// A condition did not hold.
    Condition {
        /// The revision of the key's last write; 0 if it does not exist.
        mod_revision: u64,
    },
    /// The fencing token is stale: the lock has passed to a later holder.
    Fenced,
    /// The lease does not exist, or has ended.
    NoLease,
    /// There is already a lease with this id.
    LeaseExists,
    /// There are too many leases, or too many holders and waiters for one lock.
    TooMany,
    /// The key's value is not a number, so it can't be incremented or compared numerically.
    NotANumber,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The command's result is too large to send to the client. The limit is lower for a command
    /// with an idempotency key, whose result must be stored for a day.
    TooLarge,
    /// The lock is not free, and the client did not want to wait.
    Busy,
    /// The idempotency key (`once` id) was already used for a different command.
    OtherOnce,
    /// The table of idempotency keys (`once` ids) is full.
    TooManyOnce,
    /// The revision to compact to does not exist yet.
    Future,
    /// The session table, which detects retries, has no space for another client.
    TooManyClients,
    /// Another change of a prefix's replication mode is still in progress.
    OtherChange,
    /// The transaction would remove too many keys.
    TooManyKeys,
    /// This is a retry of a command that was already executed. Its original answer can't be
    /// repeated, because the values in it were dropped to save memory.
    Untold,
    /// The command is a retry, and its original answer was dropped to save memory. The original
    /// execution changed nothing.
    UntoldUnchanged,
    Trust(Distrust),
    /// The key does not exist, but the command needs its current value or lease.
    NoKey,
    /// The revision to read does not exist yet.
    FutureRevision {
        latest: u64,
    },
    /// The revision to read has been compacted.
    Compacted {
        floor: u64,
    },
    /// The requested revision does not exist here: restoring a backup made the revision counter
    /// jump over it.
    LostInRestore {
        /// The next revision that can be read.
        next: u64,
    },
    /// The transaction would examine too many keys.
    TooMuchWork,
    Auth(AuthRefusal),
    /// The lease in the write's `fences` has ended.
    FencedByLease,
    /// A queue's item has passed to another worker, or is gone.
    ItemLost,
}

/// Why a command was refused, if the reason concerns invitations, cluster secrets, access rules or
/// the ownership of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distrust {
    NoInvitation,
    TooManyInvitations,
    /// The lease belongs to another user.
    NotOwner,
    /// Adding the first access rule needs a confirmation, which the request lacks.
    FirstRule,
    /// The request would remove the last access rule, but lacks the confirmation that this needs.
    LastRule,
    NoRule,
    TooManyRules,
    NoSecret,
    RemovedSecret,
    TooManySecrets,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Remembered outcomes must stay small, or many transactions with deletions exceed the limit
    /// for a small disk.
    #[test]
    fn what_a_long_transaction_did_takes_little() {
        const OPS: usize = 128;
        let results = vec![OpOutcome::Delete { deleted: 1, previous: None }; OPS];
        let remembered = Remembered::from(Outcome::Txn { succeeded: true, results, revision: 1 });
        assert!(remembered.weight() < 4 * OPS as u64, "{}", remembered.weight());
    }
}
