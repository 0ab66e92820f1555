//! Many independent puts in one log entry, for a program that forwards the writes of its clients.

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::codec::request_struct;
use crate::ops::failure::{ErrorCode, Failure};
use crate::value::Value;

/// The maximum number of puts in one `put_many` request.
pub const PUTS_MAX: usize = 512;

request_struct! {
    /// Stores several values, all or none. Unlike in a transaction, each put gets a revision of its
    /// own.
    #[non_exhaustive]
    PutMany(
        /// The puts to apply, from 1 to 512. They get consecutive revisions, and the result reports
        /// the last put's revision.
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
    /// Checks that there are between 1 and [`PUTS_MAX`] puts.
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
