//! Transactions with a fencing token, or with conditions on the number of keys. They need cluster
//! version 3, unless they only read.

use crate::ops::codec::{FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, request_struct};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::span::Span;
use crate::ops::transaction::{STEPS_MAX, Transaction};

request_struct! {
    /// The `transact_fenced` request: a transaction that can also check a lock's fencing token, and
    /// the number of keys in ranges.
    #[non_exhaustive]
    FencedTransaction(transaction: Transaction) {
        /// The fencing token that the client got with a lock. If the lock has had a later holder,
        /// the transaction fails, and runs neither branch.
        fence: Option<u64> = None,
        /// Conditions on the number of keys in a range. They are checked before the conditions in
        /// `if`.
        counts: Vec<KeyCount> = Vec::new(),
    }
}

request_struct! {
    /// A condition that holds if the range `span` has exactly `count` keys.
    #[non_exhaustive]
    KeyCount(span: Span, count: u64) {}
}

impl FencedTransaction {
    /// Checks that `counts` does not have too many conditions, and validates the transaction with
    /// [`Transaction::check`].
    ///
    /// # Errors
    ///
    /// `too_large` if a limit is exceeded, and `bad_request` if the transaction is invalid.
    pub fn check(&self) -> Result<(), Failure> {
        if self.counts.len() > STEPS_MAX {
            let message = format!("a transaction is limited to {STEPS_MAX} counts");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        self.transaction.check()
    }
}

impl JsonField for Transaction {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        Self::read(from).map(Some)
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        self.write(to);
    }
}
