//! The field `fences` of a call, with which any write of keys depends on a lock or a lease.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::ops::codec::field_via_serde;

/// The name under which `hello` reports that the cluster's version accepts `fences`.
pub const FEATURE: &str = "fences";

/// What must still hold when a write of keys in raft mode is applied. Other requests ignore it.
///
/// The fences are not part of the hash by which the cluster recognizes a retry. So a lock's next
/// holder can repeat a write with `once`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Fences {
    /// The fencing token of a lock, which must not have passed to a later holder.
    pub token: Option<u64>,
    /// A lease that must still exist, whoever owns it, such as that of a queue's item.
    pub lease: Option<LeaseId>,
}

impl Fences {
    /// Creates the fences of a write under the lock with `token`.
    pub fn of_token(token: u64) -> Self {
        Self { token: Some(token), lease: None }
    }

    /// Creates the fences of a write for the queue item that is held under `lease`.
    pub fn of_lease(lease: LeaseId) -> Self {
        Self { token: None, lease: Some(lease) }
    }

    /// Returns whether there is neither a token nor a lease.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the fences of an `inner` job, whose token or lease replaces that of the outer job.
    #[must_use]
    pub fn around(self, inner: Self) -> Self {
        Self { token: inner.token.or(self.token), lease: inner.lease.or(self.lease) }
    }
}

field_via_serde!(Fences);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::request::Call;

    fn parse(fences: &str) -> Option<Call> {
        Call::parse(format!(r#"{{"op":"incr","key":"n","fences":{fences}}}"#).as_bytes()).ok()
    }

    #[test]
    fn fences_read_as_they_were_written() {
        let lock = Fences::of_token(7);
        let item = Fences::of_lease(LeaseId(0x1a));
        for (json, fences) in [
            ("{}", Fences::default()),
            (r#"{"token":7}"#, lock),
            (r#"{"lease":"1a"}"#, item),
            (r#"{"token":7,"lease":"1a"}"#, lock.around(item)),
        ] {
            let call = parse(json).unwrap();
            assert_eq!(call.fences, fences);
            assert_eq!(Call::parse(&call.to_line()), Ok(call));
        }
    }

    #[test]
    fn a_misspelled_fence_is_refused() {
        assert_eq!(parse(r#"{"tokn":7}"#), None);
    }
}
