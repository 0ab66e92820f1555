//! Many independent puts in one log entry, for a program that forwards the writes of its clients.

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::codec::request_struct;
use crate::ops::failure::{ErrorCode, Failure};
use crate::value::Value;

/// The most puts of one request.
pub const PUTS_MAX: usize = 512;

request_struct! {
    /// Stores all values or none. Unlike in a transaction, each gets a revision of its own.
    #[non_exhaustive]
    PutMany(
        /// From 1 to 512. They get consecutive revisions, and the result has the last.
        puts: Vec<PlainPut>,
    ) {}
}

request_struct! {
    /// A put without conditions.
    #[non_exhaustive]
    PlainPut(key: Key, value: Value) {
        /// The key is deleted when this lease ends.
        lease: Option<LeaseId> = None,
    }
}

impl PutMany {
    /// Checks the number of puts.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Failure> {
        match self.puts.len() {
            0 => Err(Failure::bad_request("field `puts`: it is empty")),
            1..=PUTS_MAX => Ok(()),
            count => {
                let message = format!("field `puts`: it has {count}; the limit is {PUTS_MAX}");
                Err(Failure::new(ErrorCode::TooLarge, message))
            }
        }
    }
}
