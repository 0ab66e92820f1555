//! Hashes passwords with bcrypt, as etcd does. Each hash takes about 60 ms of CPU time.

use std::ops::RangeInclusive;

use bcrypt::{HashParts, Version};
use distdb_protocol::ops::etcd_auth::{AuthChange, Binary, HASH_BYTES, SECRET_BYTES};

use crate::status::{Code, Status};

/// The bcrypt cost of new hashes, which is etcd's default.
const COST: u32 = 10;

/// The bcrypt costs that are accepted in existing hashes. With a higher cost, one login would delay
/// the others for seconds.
const COSTS: RangeInclusive<u32> = 4..=14;

/// The longest password that can be set. bcrypt ignores any further bytes.
const BYTES_MAX: usize = 72;

/// Hashes a new password with a random salt. Fails if the password is too long for bcrypt.
pub(crate) fn hash(password: &str) -> Result<String, Status> {
    if password.len() > BYTES_MAX {
        return Err(Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    }
    Ok(hash_like(password, None))
}

/// Hashes `password` with the salt of a stored bcrypt hash, so that the two hashes can be compared.
/// Returns `None` if the password exceeds bcrypt's length limit.
pub(crate) fn hash_again(password: &str, salt: &str) -> Option<String> {
    (password.len() <= BYTES_MAX).then(|| hash_like(password, Some(salt)))
}

/// Hashes a password with the same cost and salt as a stored bcrypt hash. `start` is the prefix of
/// that hash, which holds both.
///
/// If `start` is `None` or invalid, as for an unknown user, the password is still hashed, with the
/// default cost and a random salt. So the duration of a login does not reveal whether the user
/// exists.
pub(crate) fn hash_like(password: &str, start: Option<&str>) -> String {
    let known = start.and_then(|start| parse(&format!("{start:.<HASH_BYTES$}")));
    let (cost, salt) =
        known.map_or_else(|| (COST, random()), |parts| (parts.get_cost(), parts.get_salt_raw()));
    let parts = bcrypt::hash_with_salt(password, cost, salt).expect("the cost is allowed");
    parts.format_for_version(Version::TwoB)
}

/// Converts a client's bcrypt hash to the `$2b$` format, so that it equals the hash that a login
/// computes. Returns `None` if the hash is malformed, or its cost is not allowed.
pub(crate) fn adopt(hash: &[u8]) -> Option<String> {
    Some(parse(str::from_utf8(hash).ok()?)?.format_for_version(Version::TwoB))
}

/// Builds the change that enables authentication, with a new random key for signing tokens.
pub(crate) fn enabling() -> AuthChange {
    AuthChange::Enable { secret: Binary(random::<SECRET_BYTES>().to_vec().into()) }
}

fn parse(hash: &str) -> Option<HashParts> {
    hash.parse().ok().filter(|parts: &HashParts| COSTS.contains(&parts.get_cost()))
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}
