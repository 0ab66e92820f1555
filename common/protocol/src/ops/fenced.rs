//! Transactions with a fencing token, or with conditions on the number of keys.

use crate::ops::codec::{FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, request_struct};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::span::Span;
use crate::ops::transaction::{STEPS_MAX, Transaction};

request_struct! {
    /// The `transact_fenced` request: a transaction that can also check a lock's fencing token, and
    /// the number of keys in ranges.
    #[non_exhaustive]
    FencedTransaction(transaction: Transaction) {
        /// The fencing token that the client got when it acquired a lock. If the lock has since
        /// passed to another holder, the transaction fails without running `then` or `else`.
        fence: Option<u64> = None,
        /// Conditions that each require a range to hold an exact number of keys. They are checked
        /// before the transaction's other conditions (`if`).
        counts: Vec<KeyCount> = Vec::new(),
    }
}

request_struct! {
    /// A condition that holds if the range `span` has exactly `count` keys.
    #[non_exhaustive]
    KeyCount(span: Span, count: u64) {}
}

impl FencedTransaction {
    /// Validates the request: limits the number of key-count conditions (`counts`), then checks the
    /// inner transaction with [`Transaction::check`].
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
