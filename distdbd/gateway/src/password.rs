//! Hashes passwords with bcrypt, as etcd does. Each hash takes about 60 ms of CPU time.

use std::ops::RangeInclusive;

use bcrypt::{HashParts, Version};
use common::ops::etcd_auth::{AuthChange, Binary, HASH_BYTES, SECRET_BYTES};

use crate::status::{Code, Status};

/// etcd's default.
const COST: u32 = 10;

/// With a higher cost, one login would hold up the others for seconds.
const COSTS: RangeInclusive<u32> = 4..=14;

/// bcrypt ignores the rest.
const BYTES_MAX: usize = 72;

/// The hash of a new password.
pub(crate) fn hash(password: &str) -> Result<String, Status> {
    if password.len() > BYTES_MAX {
        return Err(Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    }
    Ok(hash_like(password, None))
}

/// The hash that a password has with this salt, if it is short enough to be set.
pub(crate) fn hash_again(password: &str, salt: &str) -> Option<String> {
    (password.len() <= BYTES_MAX).then(|| hash_like(password, Some(salt)))
}

/// The hash with the cost and salt that `start` has. Without those, it takes as long as usual, so
/// that the time of a login does not tell which users exist.
pub(crate) fn hash_like(password: &str, start: Option<&str>) -> String {
    let known = start.and_then(|start| parse(&format!("{start:.<HASH_BYTES$}")));
    let (cost, salt) =
        known.map_or_else(|| (COST, random()), |it| (it.get_cost(), it.get_salt_raw()));
    let parts = bcrypt::hash_with_salt(password, cost, salt).expect("the cost is allowed");
    parts.format_for_version(Version::TwoB)
}

/// A hash that a client has made, in the form that a login will have.
pub(crate) fn adopt(hash: &[u8]) -> Option<String> {
    Some(parse(str::from_utf8(hash).ok()?)?.format_for_version(Version::TwoB))
}

/// The change that enables authentication, with a new key for the tokens.
pub(crate) fn enabling() -> AuthChange {
    AuthChange::Enable { secret: Binary(random::<SECRET_BYTES>().to_vec().into()) }
}

fn parse(hash: &str) -> Option<HashParts> {
    hash.parse().ok().filter(|it: &HashParts| COSTS.contains(&it.get_cost()))
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}
