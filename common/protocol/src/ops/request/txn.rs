//! The one request that contains requests.

use crate::ops::codec::request_struct;
use crate::ops::compare::Compare;
use crate::ops::request::Request;

/// The most operations in both branches of a transaction together.
pub const TXN_OPS_MAX: usize = 256;

request_struct! {
    /// Operations that are done together, at one revision, if all conditions hold; if not, the
    /// other ones are done. Each operation sees the effects of those before it.
    #[derive(Default)]
    Txn() {
        /// The conditions.
        compares as "if": Vec<Compare> = Vec::new(),
        /// Run if all conditions hold.
        #[serde(with = "log_encoding")]
        then: Vec<Request> = Vec::new(),
        /// Run otherwise.
        #[serde(with = "log_encoding")]
        otherwise as "else": Vec<Request> = Vec::new(),
    }
}

/// The operations' form in the log. Whatever bytes come, no transaction contains another, and no
/// more operations are read than are allowed.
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
                        $(LoggedTxnOp::$name(it) => Self::$name(it),)*
                    }
                }
            }

            fn in_txn(request: &Request) -> Option<LoggedTxnOp> {
                match request {
                    $(Request::$name(it) => Some(LoggedTxnOp::$name(it.clone())),)*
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
