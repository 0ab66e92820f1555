//! Conditions of writes and transactions.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::codec::{
    FieldGroup, JsonField as _, JsonFieldReader, JsonObjectWriter, field_via_serde, request_struct,
};
use crate::ops::failure::Failure;
use crate::ops::number::Number;
use crate::value::Value;

request_struct! {
    /// Conditions for writing one key; all must hold.
    #[derive(Default)]
    Conditions() {
        if_absent: bool = false,
        if_exists: bool = false,
        /// Writes only if the key was last written at this revision; 0 means that the key must not
        /// exist.
        if_revision: Option<u64> = None,
        /// Writes only if the key currently has this value.
        if_value: Option<Value> = None,
        /// The fencing token that the client got with a lock. The write fails if the lock has since
        /// passed from that client to another holder.
        fence: Option<u64> = None,
    }
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub key: Key,
    /// The comparison operator, such as `=` or `<`, with the key's property on its left.
    pub relation: Relation,
    /// Which property of the key to compare, such as its value or version, and what to compare it
    /// with.
    pub target: Target,
}

/// How a key's property must compare with a given value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    /// The key's property is less than the given value.
    #[serde(rename = "<")]
    Less,
    /// The key's property is greater than the given value.
    #[serde(rename = ">")]
    Greater,
    /// The key's property is at most the given value.
    #[serde(rename = "<=")]
    AtMost,
    /// The key's property is at least the given value.
    #[serde(rename = ">=")]
    AtLeast,
}

field_via_serde!(Relation);

impl Relation {
    /// Returns whether the relation holds between `left` and `right`.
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

/// A property of a key, and the value to compare it with. A key that does not exist has version 0,
/// revisions 0 and no lease, and every comparison of its value is false.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The key's value, compared byte by byte.
    Value(Value),
    /// How often the key was written since it was created.
    Version(u64),
    /// The revision that created the key.
    Create(u64),
    /// The revision of the key's last write.
    Mod(u64),
    /// The key's lease. `None` is less than any lease id.
    Lease(Option<LeaseId>),
    /// The key's value, compared as a number. If the value is not a number, the transaction is
    /// refused.
    Number(Number),
}

impl Conditions {
    /// Returns whether no condition is set, so that the write is unconditional.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the fencing token (`fence`) is the only condition, or there is none at all.
    /// Either way, the write does not depend on the key's current state.
    pub fn is_fence(&self) -> bool {
        *self == Self { fence: self.fence, ..Self::default() }
    }
}

/// - `key` (string): The key to look at.
/// - `target` (string): `value` (byte by byte), `number` (the value as a number), `version`, `create`, `mod` or `lease`.
/// - `is` (string): `=`, `!=`, `<`, `>`, `<=` or `>=`.
/// - `to` (bytes or number): What to compare it with. For `number`, an integer or a string such as `"9.95"`.
impl FieldGroup for Compare {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let key: Key = from.require("key")?;
        let relation: Relation = from.require("is")?;
        Ok(Self { key, relation, target: read_target(from)? })
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        self.key.put("key", to);
        write_target(&self.target, to);
        self.relation.put("is", to);
    }
}

pub(super) fn read_target(from: &mut JsonFieldReader<'_>) -> Result<Target, Failure> {
    let target: String = from.require("target")?;
    Ok(match &*target {
        "value" => Target::Value(from.require("to")?),
        "version" => Target::Version(from.require("to")?),
        "create" => Target::Create(from.require("to")?),
        "mod" => Target::Mod(from.require("to")?),
        "lease" => Target::Lease(lease(from)?),
        "number" => Target::Number(number(from)?),
        other => {
            let why =
                format!("{other:?} is not one of: value, number, version, create, mod, lease");
            return Err(from.invalid("target", &why));
        }
    })
}

pub(super) fn write_target(target: &Target, to: &mut JsonObjectWriter) {
    let name = match target {
        Target::Value(value) => {
            value.put("to", to);
            "value"
        }
        Target::Version(version) => {
            version.put("to", to);
            "version"
        }
        Target::Create(revision) => {
            revision.put("to", to);
            "create"
        }
        Target::Mod(revision) => {
            revision.put("to", to);
            "mod"
        }
        Target::Lease(lease) => {
            lease.map_or(String::new(), |lease| lease.to_string()).put("to", to);
            "lease"
        }
        Target::Number(number) => {
            number.to_string().put("to", to);
            "number"
        }
    };
    name.to_owned().put("target", to);
}

/// Reads the field `to` as a number. JSON numbers other than integers are refused, because the
/// parser has already rounded them.
fn number(from: &mut JsonFieldReader<'_>) -> Result<Number, Failure> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a 64-bit integer, or a string such as \"9.95\"")]
    enum NumberOperand {
        Unsigned(u64),
        Signed(i64),
        Text(String),
    }
    let text = match from.read("to")?.ok_or_else(|| from.missing("to"))? {
        NumberOperand::Unsigned(number) => number.to_string(),
        NumberOperand::Signed(number) => number.to_string(),
        NumberOperand::Text(text) => text,
    };
    Number::try_from(text).map_err(|error| from.invalid("to", &error.to_string()))
}

/// Reads the field `to` as a lease id. An empty string or 0 means no lease.
fn lease(from: &mut JsonFieldReader<'_>) -> Result<Option<LeaseId>, Failure> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a string")]
    enum LeaseOperand {
        Number(u64),
        Text(String),
    }
    let text = match from.read("to")?.ok_or_else(|| from.missing("to"))? {
        LeaseOperand::Number(0) => return Ok(None),
        LeaseOperand::Number(_) => {
            return Err(from.invalid("to", "expected a lease id as a string"));
        }
        LeaseOperand::Text(text) if text.is_empty() => return Ok(None),
        LeaseOperand::Text(text) => text,
    };
    let lease: Result<LeaseId, _> = text.parse();
    lease.map(LeaseId::or_none).map_err(|error| from.invalid("to", &error.to_string()))
}
