//! Conditions of writes and transactions.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::members::members;
use crate::ops::number::Number;
use crate::value::Value;

members! {
    /// Conditions for writing one key; all must hold.
    #[derive(Default)]
    Conditions() {
        if_absent: bool = false,
        if_exists: bool = false,
        /// The revision of the key's last write; 0 if it must not exist.
        if_revision: Option<u64> = None,
        /// The key's current value.
        if_value: Option<Value> = None,
        /// A fencing token: the write fails if the lock has had a later holder.
        fence: Option<u64> = None,
    }
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub key: Key,
    /// How the key's property must relate to the value in `target`.
    pub relation: Relation,
    /// The property to compare, with the value to compare it with.
    pub target: Target,
}

/// How two values relate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    /// The key's is less than the given one.
    #[serde(rename = "<")]
    Less,
    /// The key's is greater than the given one.
    #[serde(rename = ">")]
    Greater,
    /// It needs cluster version 2.
    #[serde(rename = "<=")]
    AtMost,
    /// It needs cluster version 2.
    #[serde(rename = ">=")]
    AtLeast,
}

impl Relation {
    /// Whether `left` relates to `right` like this.
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
            Self::AtMost => left <= right,
            Self::AtLeast => left >= right,
        }
    }
}

/// A property of a key, and the value to compare it with. For a key that does not exist the numbers
/// are 0, there is no lease, and no comparison of values holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// Compared byte by byte.
    Value(Value),
    /// How often the key was written since it was created.
    Version(u64),
    /// The revision that created the key.
    Create(u64),
    /// The revision of the key's last write.
    Mod(u64),
    /// `None` is less than any lease.
    Lease(Option<LeaseId>),
    /// The value as a number. If it is none, the transaction is refused. It needs cluster version 2.
    Number(Number),
}

impl Conditions {
    /// Whether there are no conditions.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether `fence` is the only condition, so that the key's own state does not matter.
    pub fn is_fence(&self) -> bool {
        *self == Self { fence: self.fence, ..Self::default() }
    }
}
