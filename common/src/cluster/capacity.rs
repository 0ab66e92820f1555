//! How many members a cluster can have.

use distdb_protocol::ops::urls::{URL_BYTES_MAX, URLS_MAX};
use distdb_protocol::sizes::ANSWER_BYTES_MAX;

use crate::cluster::joining::Refusal;

/// The maximum number of members in a cluster. Each member has a connection to every other member.
pub const MEMBERS_MAX: usize = 256;

// The reply to a `members` request must fit in `ANSWER_BYTES_MAX`, even for the largest cluster.
// Each member takes its client URLs, doubled for JSON escaping, plus 3 KiB for its other fields.
const _: () =
    assert!(MEMBERS_MAX * (2 * URLS_MAX * (URL_BYTES_MAX + 2) + 3 * 1_024) < ANSWER_BYTES_MAX);

/// The member limit of a cluster that has a Raft log and is still at cluster version 1. Such a
/// cluster may have daemons of release 0.2.0, which refuse more members than this.
const LOGGED_MEMBERS_MAX_AT_1: usize = 64;

/// The member limit of a cluster that has no Raft log and is still at cluster version 1. Such a
/// cluster may have daemons of release 0.2.0, which ignore members beyond this number.
const UNLOGGED_MEMBERS_MAX_AT_1: usize = 128;

/// Checks that a cluster at `version` with `members` members can admit one more. A refusal is not
/// final, so the joining node keeps retrying.
pub(crate) fn check(members: usize, version: u32, has_log: bool) -> Result<(), Refusal> {
    let at_1 = if has_log { LOGGED_MEMBERS_MAX_AT_1 } else { UNLOGGED_MEMBERS_MAX_AT_1 };
    if version < 2 && members >= at_1 {
        return Err(Refusal::for_now(format!(
            "a cluster at version 1 can have {at_1} members; for up to {MEMBERS_MAX}, upgrade all \
             members, then run distdbctl upgrade finalize"
        )));
    }
    if members >= MEMBERS_MAX {
        return Err(Refusal::for_now(format!(
            "the cluster already has the maximum number of members, {MEMBERS_MAX}; remove one with \
             distdbctl member remove"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_depends_on_the_version_and_the_refusal_names_the_next_step() {
        for (limit, version, has_log, step) in [
            (64, 1, true, "upgrade finalize"),
            (128, 1, false, "upgrade finalize"),
            (256, 2, true, "member remove"),
            (256, 2, false, "member remove"),
        ] {
            assert_eq!(check(limit - 1, version, has_log), Ok(()));
            let Refusal { reason, is_final } = check(limit, version, has_log).expect_err("full");
            assert!(reason.contains(step) && !is_final, "{reason}");
        }
    }
}
