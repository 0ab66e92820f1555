//! The outcomes of commands, as clients get them and sessions remember them.
//!
//! Outcomes and their replies are in one long file, since they change together.

mod steps;

pub use steps::{Rows, StepOutcome};

use serde::{Deserialize, Serialize};

use crate::clock::Dot;
use crate::identity::{InvitationId, LeaseId};
use crate::key::Key;
use crate::kv::page::ITEM_LINE_BYTES;
use crate::kv::store::Item;
use crate::modes::Mode;
use crate::ops::agents::AgentRevoked;
use crate::ops::backup::BackedUp;
use crate::ops::bytes;
use crate::ops::etcd_auth::{AuthChanged, AuthRefusal};
use crate::ops::forming::SecretList;
use crate::ops::reply::{self, Compacted, Lease, OpDone, Reply, Revoked, TxnDone, Written};
use crate::ops::scan::RangeDeleted;
use crate::ops::transaction::Transacted;
use crate::ops::trust::Withdrawn;
use crate::ops::urls::UrlsSet;
use crate::sizes::{ANSWER_BYTES_MAX, RAFT_VALUE_JSON_BYTES_MAX};
use crate::value::Value;

/// The longest outcome, in bytes: half of an answer. It decides what a transaction does, so it must
/// be the same on all nodes.
pub const OUTCOME_BYTES_MAX: u64 = ANSWER_BYTES_MAX as u64 / 2;

const _: () = assert!(ANSWER_BYTES_MAX / 2 > RAFT_VALUE_JSON_BYTES_MAX + 64 * 1024);

/// The outcome of a command; the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Put {
        revision: u64,
        /// The old value, if it was requested.
        previous: Option<Value>,
        /// The lease that the key got with `ttl_ms`.
        lease: Option<LeaseId>,
    },
    /// Keys were removed.
    Deleted {
        /// The number of keys.
        deleted: u64,
        /// The revision of the removal; if nothing was removed, the latest.
        revision: u64,
        /// The old value, if it was requested.
        previous: Option<Value>,
    },
    ModeSet,
    /// The command was refused, without any effect.
    Refused(Refused),
    /// In causal mode: the last write made for the request.
    Originated {
        dot: Dot,
        revision: u64,
        /// The number of keys or elements that were removed.
        deleted: u64,
    },
    /// A counter was changed.
    Counted {
        /// The new value.
        value: i64,
        revision: u64,
    },
    /// The transaction was done.
    Txn {
        /// Whether its conditions held.
        succeeded: bool,
        results: Vec<OpOutcome>,
        /// The revision of all its writes; if it wrote nothing, the latest.
        revision: u64,
    },
    /// Old history was removed.
    Compacted {
        /// The first revision that can still be read.
        floor: u64,
    },
    Leased {
        lease: LeaseId,
        /// How long it lasts from now on.
        ttl_ms: u64,
        /// The number of keys that it removes at its end.
        keys: u64,
    },
    Revoked {
        /// The number of keys that were removed with it.
        deleted: u64,
        /// The revision of their removal; if there were none, the latest.
        revision: u64,
    },
    /// A claim to a lock was added.
    Claimed {
        token: u64,
        /// Whether the client has the lock now.
        is_granted: bool,
    },
    Unlocked {
        /// Whether there was such a claim.
        released: bool,
    },
    /// The time was updated, or a member's report was recorded.
    Ticked,
    /// The members are asked whether they hold keys with the prefix. If none does, the mode
    /// changes.
    ModeAwaited {
        /// The log entry that asked for the change.
        change: u64,
    },
    /// An invitation was made by the entry at this index.
    Invited(InvitationId, u64),
    Withdrawn(InvitationId),
    /// The access rules were changed.
    RulesSet,
    /// A backup was reported at this time.
    BackedUp(u64),
    /// A general transaction was done.
    Transacted {
        /// Whether its conditions held.
        succeeded: bool,
        results: Vec<StepOutcome>,
        /// The revision of all its writes; if it wrote nothing, the latest.
        revision: u64,
    },
    RangeDeleted {
        /// The number of keys.
        deleted: u64,
        /// The keys as they were, if that was requested.
        previous: Option<Rows>,
        /// The revision of the removal; if nothing was removed, the latest.
        revision: u64,
    },
    /// A member's client URLs were set; `true` if they were different before.
    UrlsSet(bool),
    /// The secrets that the cluster accepts, and whether they have changed.
    Secrets(Vec<InvitationId>, bool),
    /// Whether there was such an agent, and its invitation if that is still open.
    AgentRevoked(bool, Option<InvitationId>),
    /// The users and roles of etcd's clients have this revision.
    #[doc(hidden)]
    AuthChanged(u64),
}

/// The outcome of an operation in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpOutcome {
    Put {
        /// The old value, if it was requested.
        previous: Option<Value>,
    },
    Delete {
        /// The number of keys.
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
        /// In the order of the keys' bytes.
        items: Vec<(Key, Item)>,
        /// The first key after these.
        next: Option<Key>,
    },
    /// The new value of a counter.
    Incr { value: i64 },
}

impl Outcome {
    /// The reply to the client, if the outcome alone decides it.
    pub(crate) fn into_reply(self, duplicate: bool) -> Option<Reply> {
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

    /// The revisions at which its client reads the rest of the pages that were cut, and whether
    /// those are empty.
    pub(crate) fn cut_at(&self) -> impl Iterator<Item = (u64, bool)> {
        let steps = if let Self::Transacted { results, .. } = self { &results[..] } else { &[] };
        let own =
            if let Self::RangeDeleted { previous, .. } = self { previous.as_ref() } else { None };
        steps
            .iter()
            .filter_map(StepOutcome::rows)
            .chain(own)
            .filter_map(|rows| Some((rows.revision?, rows.items.is_empty())))
    }

    /// Whether only the fact of its execution is still known.
    pub fn is_untold(&self) -> bool {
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

/// A remembered outcome in its encoded form: the outcome of a transaction would take many times as
/// much memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Outcome", into = "Outcome")]
pub struct Remembered(Box<[u8]>);

impl Remembered {
    /// The approximate size of the outcome, in bytes.
    pub fn weight(&self) -> u64 {
        const BASE: u64 = 48;
        BASE + self.0.len() as u64
    }

    /// Decodes the outcome.
    pub fn outcome(&self) -> Outcome {
        postcard::from_bytes(&self.0).expect("it was made of an outcome")
    }
}

impl From<Outcome> for Remembered {
    fn from(outcome: Outcome) -> Self {
        let bytes = postcard::to_stdvec(&outcome).expect("an outcome has no open end");
        Self(bytes.into_boxed_slice())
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

    /// The most bytes that it takes in the line of an answer, and so in a frame.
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
    /// The prefix has keys.
    HasKeys,
    /// The key is now in another mode.
    OtherMode(Mode),
    /// The client has already used this number for a different command.
    OtherCommand,
    /// The number is so old that it is unknown whether the command was executed.
    Forgotten,
    /// The mode table is full.
    TooManyModes,
    /// This version can't read the command.
    Unreadable,
    /// A condition did not hold.
    Condition {
        /// The revision of the key's last write; 0 if it does not exist.
        mod_revision: u64,
    },
    /// Somebody has got the lock since the holder with this token.
    Fenced,
    /// The lease does not exist, or has ended.
    NoLease,
    /// There is already a lease with this id.
    LeaseExists,
    /// There are too many leases, or claims to the lock.
    TooMany,
    /// The value is not a number.
    NotANumber,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The answer would be too long to send, or to remember for a day.
    TooLarge,
    /// The lock is not free.
    Busy,
    /// The `once` id was already used for a different command.
    OtherOnce,
    /// Too many `once` ids are remembered.
    TooManyOnce,
    /// The revision does not exist yet.
    Future,
    /// Too many clients are remembered.
    TooManyClients,
    /// Another change of modes is under way.
    OtherChange,
    /// The transaction would remove too many keys.
    TooManyKeys,
    /// The command was already executed, and the values in its answer were forgotten.
    Untold,
    /// Like `Untold`, for a command that changed nothing.
    UntoldUnchanged,
    Trust(Distrust),
    /// The key does not exist, but its value or its lease is needed.
    NoKey,
    /// The revision to read does not exist yet.
    FutureRevision {
        latest: u64,
    },
    /// The revision to read is no longer kept.
    Compacted {
        floor: u64,
    },
    /// Only the cluster before a restore had the revision to read.
    LostInRestore {
        /// The next revision that can be read.
        next: u64,
    },
    /// The transaction would look at too many keys.
    TooMuchWork,
    #[doc(hidden)]
    Auth(AuthRefusal),
}

/// The reasons that concern invitations, access rules and owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distrust {
    NoInvitation,
    TooManyInvitations,
    /// The lease belongs to another user.
    NotOwner,
    /// The first access rule, or the removal of the last, was not confirmed.
    FirstRule,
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

    /// The limit for a small disk was once exceeded by many transactions with deletions.
    #[test]
    fn what_a_long_transaction_did_takes_little() {
        const OPS: usize = 128;
        let results = vec![OpOutcome::Delete { deleted: 1, previous: None }; OPS];
        let remembered = Remembered::from(Outcome::Txn { succeeded: true, results, revision: 1 });
        assert!(remembered.weight() < 4 * OPS as u64, "{}", remembered.weight());
    }
}
