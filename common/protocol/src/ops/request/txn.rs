//! The `txn` request. It is defined next to [`Request`] because it contains other requests.

use crate::ops::codec::request_struct;
use crate::ops::compare::Compare;
use crate::ops::request::Request;

/// The maximum number of operations in both branches of a `txn` together.
pub const TXN_OPS_MAX: usize = 256;

request_struct! {
    /// A transaction: runs the `then` operations if all conditions hold, and the `else` operations
    /// otherwise. They run atomically, at one revision, and each sees the effects of those before
    /// it.
    #[derive(Default)]
    Txn() {
        /// The conditions that must all hold for the `then` operations to run.
        compares as "if": Vec<Compare> = Vec::new(),
        /// The operations to run if all conditions hold.
        #[serde(with = "log_encoding")]
        then: Vec<Request> = Vec::new(),
        /// The operations to run if a condition is false.
        #[serde(with = "log_encoding")]
        otherwise as "else": Vec<Request> = Vec::new(),
    }
}

/// Serializes the operations of a `txn` for the Raft log. Decoding never yields a nested
/// transaction or more than `TXN_OPS_MAX` operations, even from corrupt or hostile bytes.
mod log_encoding {
    use std::fmt;

    use serde::de::{Error as _, SeqAccess, Visitor};
    use serde::ser::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::ops::keys::{Delete, Get, Incr, Put, Range};
    use crate::ops::request::Request;
    use crate::ops::request::txn::TXN_OPS_MAX;

    macro_rules! operations {
        ($($name:ident($type:ident)),*) => {
            #[derive(Serialize, Deserialize)]
            enum LoggedTxnOp {
                $($name($type),)*
            }

            impl From<LoggedTxnOp> for Request {
                fn from(operation: LoggedTxnOp) -> Self {
                    match operation {
                        $(LoggedTxnOp::$name(arguments) => Self::$name(arguments),)*
                    }
                }
            }

            fn in_txn(request: &Request) -> Option<LoggedTxnOp> {
                match request {
                    $(Request::$name(arguments) => Some(LoggedTxnOp::$name(arguments.clone())),)*
                    _ => None,
                }
            }
        };
    }

    operations! { Put(Put), Delete(Delete), Get(Get), List(Range), Incr(Incr) }

    pub(super) fn serialize<S: Serializer>(ops: &[Request], to: S) -> Result<S::Ok, S::Error> {
        let all: Option<Vec<LoggedTxnOp>> = ops.iter().map(in_txn).collect();
        all.ok_or_else(|| S::Error::custom("this operation is not allowed in a txn"))?.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Request>, D::Error> {
        from.deserialize_seq(TxnOpsVisitor)
    }

    struct TxnOpsVisitor;

    impl<'de> Visitor<'de> for TxnOpsVisitor {
        type Value = Vec<Request>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("the operations of a txn")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut ops: A) -> Result<Vec<Request>, A::Error> {
            let mut all = Vec::new();
            while let Some(operation) = ops.next_element::<LoggedTxnOp>()? {
                if all.len() == TXN_OPS_MAX {
                    return Err(A::Error::custom("too many operations"));
                }
                all.push(operation.into());
            }
            Ok(all)
        }
    }
}
