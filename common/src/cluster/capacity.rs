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

/// Checks that a cluster with `members` members can admit one more. A refusal is not final, so the
/// joining node keeps retrying.
pub(crate) fn check(members: usize) -> Result<(), Refusal> {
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
    fn the_refusal_names_the_next_step() {
        assert_eq!(check(255), Ok(()));
        let Refusal { reason, is_final } = check(256).expect_err("full");
        assert!(reason.contains("member remove") && !is_final, "{reason}");
    }
}
