//! Transactions: several operations at once.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::compare::{Compare, Relation, Target};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Delete, Get, Incr, Put, Range, Selection};
use crate::ops::members::{Group, Member, Members, Object, members};
use crate::ops::number::Number;
use crate::ops::request::Request;

/// The most operations in both branches of a transaction together.
pub const TXN_OPS_MAX: usize = 256;

members! {
    /// Operations that are done together, at one revision, if all conditions hold; if not, the
    /// other ones are done. Each operation sees the effects of those before it.
    #[derive(Default)]
    Txn() {
        /// The conditions.
        compares as "if": Vec<Compare> = Vec::new(),
        /// Run if all conditions hold.
        #[serde(with = "in_log")]
        then: Vec<Request> = Vec::new(),
        /// Run otherwise.
        #[serde(with = "in_log")]
        otherwise as "else": Vec<Request> = Vec::new(),
    }
}

impl Txn {
    /// The operations of both branches.
    pub fn ops(&self) -> impl Iterator<Item = &Request> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Checks its length, that its operations are allowed in transactions, and that neither branch
    /// stores a key twice.
    ///
    /// # Errors
    ///
    /// `too_large`; or `bad_request`, naming the key or the operation.
    pub fn check(&self) -> Result<(), Failure> {
        if self.compares.len().max(self.ops().count()) > TXN_OPS_MAX {
            let message =
                format!("a txn is limited to {TXN_OPS_MAX} conditions and as many operations");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        self.ops().try_for_each(check_member)?;
        for ops in [&self.then, &self.otherwise] {
            let mut stored = BTreeSet::new();
            for op in ops {
                if let Request::Put(Put { key, .. }) | Request::Incr(Incr { key, .. }) = op
                    && !stored.insert(key)
                {
                    let message =
                        format!("{key} is written twice; a txn may write each key only once");
                    return Err(Failure::bad_request(message));
                }
            }
        }
        Ok(())
    }
}

/// Checks one operation. It can't have conditions, `acks`, a context or a freshness of its own.
#[expect(clippy::wildcard_enum_match_arm, reason = "a txn takes no others")]
pub(super) fn check_member(op: &Request) -> Result<(), Failure> {
    let (takes, plain) = match op.clone() {
        Request::Put(Put { key, value, lease, previous, .. }) => {
            let plain = Put { lease, previous, ..Put::new(key, value) };
            ("`key`, `value`, `lease` and `previous`", Request::Put(plain))
        }
        Request::Delete(Delete { selection, previous, .. }) => {
            let previous = previous && matches!(selection, Selection::Key(_));
            let plain = Delete { previous, ..Delete::new(selection) };
            ("`key` and `previous`, or `prefix`", Request::Delete(plain))
        }
        Request::Get(Get { key, .. }) => ("`key`", Request::Get(Get::new(key))),
        Request::List(Range { prefix, limit, .. }) => {
            ("`prefix` and `limit`", Request::List(Range { prefix, limit, ..Range::new() }))
        }
        Request::Incr(Incr { key, delta, .. }) => {
            ("`key` and `delta`", Request::Incr(Incr { delta, ..Incr::new(key) }))
        }
        other => {
            let message = format!(
                "{} is not allowed in a txn; expected put, delete, get, list or incr",
                other.name()
            );
            return Err(Failure::bad_request(message));
        }
    };
    if plain == *op {
        return Ok(());
    }
    Err(Failure::bad_request(format!("in a txn, {} accepts only {takes}", op.name())))
}

/// - `key` (string): The key to look at.
/// - `target` (string): `value` (byte by byte), `number` (the value as a number; it needs cluster version 2), `version`, `create`, `mod` or `lease`.
/// - `is` (string): `=`, `!=`, `<` or `>`; from cluster version 2 also `<=` or `>=`.
/// - `to` (bytes or number): What to compare it with. For `number`, an integer or a string such as `"9.95"`.
impl Group for Compare {
    fn read(from: &mut Members<'_>) -> Result<Self, Failure> {
        let key: Key = from.require("key")?;
        let relation: Relation = from.require("is")?;
        Ok(Self { key, relation, target: read_target(from)? })
    }

    fn write(&self, to: &mut Object) {
        self.key.put("key", to);
        write_target(&self.target, to);
        self.relation.put("is", to);
    }
}

pub(super) fn read_target(from: &mut Members<'_>) -> Result<Target, Failure> {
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
            return Err(from.wrong("target", &why));
        }
    })
}

pub(super) fn write_target(target: &Target, to: &mut Object) {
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

/// The number to compare with. JSON numbers other than integers arrive rounded, so they are refused.
fn number(from: &mut Members<'_>) -> Result<Number, Failure> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a 64-bit integer, or a string such as \"9.95\"")]
    enum Operand {
        Unsigned(u64),
        Signed(i64),
        Text(String),
    }
    let text = match from.read("to")?.ok_or_else(|| from.missing("to"))? {
        Operand::Unsigned(number) => number.to_string(),
        Operand::Signed(number) => number.to_string(),
        Operand::Text(text) => text,
    };
    Number::try_from(text).map_err(|error| from.wrong("to", &error.to_string()))
}

/// The lease to compare with; the empty text or 0 means no lease.
fn lease(from: &mut Members<'_>) -> Result<Option<LeaseId>, Failure> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a string")]
    enum Operand {
        Number(u64),
        Text(String),
    }
    let text = match from.read("to")?.ok_or_else(|| from.missing("to"))? {
        Operand::Number(0) => return Ok(None),
        Operand::Number(_) => return Err(from.wrong("to", "expected a lease id as a string")),
        Operand::Text(text) if text.is_empty() => return Ok(None),
        Operand::Text(text) => text,
    };
    let lease: Result<LeaseId, _> = text.parse();
    lease.map(LeaseId::or_none).map_err(|error| from.wrong("to", &error.to_string()))
}

/// The operations' form in the log. Whatever bytes come, no transaction contains another, and no
/// more operations are read than are allowed.
mod in_log {
    use std::fmt;

    use serde::de::{Error as _, SeqAccess, Visitor};
    use serde::ser::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::ops::keys::{Delete, Get, Incr, Put, Range};
    use crate::ops::request::Request;
    use crate::ops::txn::TXN_OPS_MAX;

    macro_rules! operations {
        ($($name:ident($type:ident)),*) => {
            #[derive(Serialize, Deserialize)]
            enum Operation {
                $($name($type),)*
            }

            impl From<Operation> for Request {
                fn from(operation: Operation) -> Self {
                    match operation {
                        $(Operation::$name(it) => Self::$name(it),)*
                    }
                }
            }

            fn in_txn(request: &Request) -> Option<Operation> {
                match request {
                    $(Request::$name(it) => Some(Operation::$name(it.clone())),)*
                    _ => None,
                }
            }
        };
    }

    operations! { Put(Put), Delete(Delete), Get(Get), List(Range), Incr(Incr) }

    pub(super) fn serialize<S: Serializer>(ops: &[Request], to: S) -> Result<S::Ok, S::Error> {
        let all: Option<Vec<Operation>> = ops.iter().map(in_txn).collect();
        all.ok_or_else(|| S::Error::custom("this operation is not allowed in a txn"))?.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Request>, D::Error> {
        from.deserialize_seq(OperationsVisitor)
    }

    struct OperationsVisitor;

    impl<'de> Visitor<'de> for OperationsVisitor {
        type Value = Vec<Request>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("the operations of a txn")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut ops: A) -> Result<Vec<Request>, A::Error> {
            let mut all = Vec::new();
            while let Some(operation) = ops.next_element::<Operation>()? {
                if all.len() == TXN_OPS_MAX {
                    return Err(A::Error::custom("too many operations"));
                }
                all.push(operation.into());
            }
            Ok(all)
        }
    }
}
