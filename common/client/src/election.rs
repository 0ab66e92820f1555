//! The leader of an election, as an observer reports it.

use distdb_protocol::ops::reply::Holder;

use crate::key_value::value_bytes;

/// The leader of an election, or the holder of a lock. If several clients share the lock, this is
/// the first of them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader has published with [`Lock::election`](crate::Lock::election).
    pub value: Vec<u8>,
    /// The leader's fencing token; each later leader has a higher one.
    pub token: u64,
}

impl Leader {
    /// Returns the value as a string, or `None` if it is not valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.value).ok()
    }

    /// Returns the leader in a node's answer, or `None` if nobody leads.
    pub(crate) fn of(Holder { token, value, value_b64, .. }: Holder) -> Option<Self> {
        Some(Self { value: value_bytes(value, value_b64).unwrap_or_default(), token: token? })
    }
}
