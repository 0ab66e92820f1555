//! Operations on leases, and on the locks that expire with them.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::{Base64Key, Key};
use crate::ops::codec::{FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, request_struct};
use crate::ops::failure::Failure;
use crate::ops::keys::{Read, one_of};
use crate::value::Value;

/// The minimum TTL of a lease. A shorter lease would expire before its holder could renew it.
const TTL_MS_MIN: u64 = 100;

/// The maximum TTL of a lease: one year.
const TTL_MS_MAX: u64 = 366 * 24 * 3_600 * 1_000;

request_struct! {
    /// Creates a lease.
    LeaseGrant(ttl_ms: u64) {
        /// The lease's id; by default, the cluster chooses one.
        lease: Option<LeaseId> = None,
    }
}

request_struct! {
    /// Renews or ends a lease.
    NamedLease(lease: LeaseId) {}
}

/// Reads how long a lease still lasts, and which keys it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseShow {
    pub lease: LeaseId,
    /// The key at which the listing of the lease's keys starts; `None` for the first page.
    pub start: Option<String>,
}

/// Marks the string in `LeaseShow::start` as base64, so that it can hold a binary key. No text key
/// begins with this prefix. A separate field would be simpler, but would break programs that build
/// [`LeaseShow`] with a struct literal.
const BYTES_MARK: &str = "\0b64:";

impl LeaseShow {
    /// Creates the request for the first page of the lease's text keys.
    pub fn new(lease: LeaseId) -> Self {
        Self { lease, start: None }
    }

    /// Creates a `lease_show` request that lists the lease's keys from `start` on, including binary
    /// (non-text) keys.
    pub fn from_bytes(lease: LeaseId, start: &[u8]) -> Self {
        Self { lease, start: Some(format!("{BYTES_MARK}{}", Base64Key::of(start).b64)) }
    }

    /// Returns the key at which the listing starts, if the request gave it as base64 bytes. Returns
    /// `None` if `start` is missing or is plain text.
    #[doc(hidden)]
    pub fn start_bytes(&self) -> Option<Vec<u8>> {
        Base64Key { b64: self.start.as_ref()?.strip_prefix(BYTES_MARK)?.to_owned() }.decode().ok()
    }

    /// Returns the request for the next page of the lease's keys, which begins with the key `next`.
    #[doc(hidden)]
    pub fn rest(&self, next: &Key) -> Self {
        match self.start_bytes() {
            Some(_) => Self::from_bytes(self.lease, next.as_bytes()),
            None => Self { lease: self.lease, start: Some(next.to_string()) },
        }
    }
}

/// - `lease` (string): Required. The id of the lease that this `lease_show` request asks about.
/// - `start` (string): The reply lists the keys that are attached to the lease, from this key on.
impl FieldGroup for LeaseShow {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let lease = from.require("lease")?;
        Ok(match from.read_encoded("start")? {
            Some(start) => Self::from_bytes(lease, &start),
            None => Self { lease, start: from.take("start")? },
        })
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        self.lease.put("lease", to);
        match self.start_bytes() {
            Some(start) => to.json("start", "", &Base64Key::of(&start)),
            None => self.start.put("start", to),
        }
    }
}

request_struct! {
    /// Lists the leases, beginning at the id `start`.
    #[derive(Default)]
    LeaseList() {
        read: Option<Read> = None,
        start: Option<LeaseId> = None,
        /// Also lists the leases of other users. That needs the permission of `access_list`.
        all: bool = false,
    }
}

request_struct! {
    /// Acquires a lock, waiting until it is free. `elect` takes the same arguments: an election is
    /// a lock whose holder is the leader.
    Lock(name: Key, lease: LeaseId) {
        /// Whether other clients may hold the lock at the same time.
        sharing: Sharing = Sharing::Exclusive,
        /// A value that describes the lock's holder, such as its address. Other clients can read it
        /// with `leader`.
        value: Value = Value::default(),
        /// Fails instead of waiting if the lock is taken.
        no_wait: bool = false,
    }
}

request_struct! {
    /// Releases a lock, or stops waiting for it.
    Unlock(name: Key, by: Claimant) {}
}

request_struct! {
    /// Reads who holds a lock, or who leads an election.
    Leader(name: Key) {
        /// Makes the request wait until the lock's holder changes. Give the holder's fencing token
        /// from an earlier answer; the reply comes once the current token differs.
        after as "token": Option<u64> = None,
        read: Option<Read> = None,
    }
}

/// How many clients may hold a lock at the same time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sharing {
    #[default]
    Exclusive,
    Shared,
    /// At most this many holders at a time.
    Slots(u32),
}

/// - `shared` (boolean): Shares the lock with other shared holders.
/// - `slots` (number): Allows up to this many holders.
impl JsonField for Sharing {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        match (from.take("shared")?.unwrap_or(false), from.take("slots")?) {
            (true, Some(_)) => Err(one_of("shared", "slots")),
            (true, None) => Ok(Some(Self::Shared)),
            (false, Some(0)) => Err(from.invalid("slots", "expected 1 or more")),
            (false, slots) => Ok(slots.map(Self::Slots)),
        }
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Exclusive => {}
            Self::Shared => true.put("shared", to),
            Self::Slots(slots) => slots.put("slots", to),
        }
    }
}

/// Identifies a client that holds a lock or waits for it, by its fencing token or by its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claimant {
    /// Identifies the lock's holder or waiter by its fencing token.
    Token(u64),
    /// Identifies the lock's holder or waiter by the lease with which it requested the lock.
    Lease(LeaseId),
}

/// - `token` (number): The fencing token of the lock's holder or waiter. This or `lease` is
///   required.
/// - `lease` (string): The lease with which the lock was requested.
impl JsonField for Claimant {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        match (from.take("token")?, from.take("lease")?) {
            (Some(_), Some(_)) => Err(one_of("token", "lease")),
            (Some(token), None) => Ok(Some(Self::Token(token))),
            (None, Some(lease)) => Ok(Some(Self::Lease(lease))),
            (None, None) => Err(from.missing("token` or `lease")),
        }
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Token(token) => token.put("token", to),
            Self::Lease(lease) => lease.put("lease", to),
        }
    }
}

/// Checks that a lease's TTL is within the limits.
pub fn check_ttl(ttl_ms: u64) -> Result<(), Failure> {
    if (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) {
        return Ok(());
    }
    let message = format!("field `ttl_ms`: expected {TTL_MS_MIN} ms to one year, found {ttl_ms}");
    Err(Failure::bad_request(message))
}
