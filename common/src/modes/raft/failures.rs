//! The failures that several parts of raft mode return.

use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure, Reason};

/// How long a client is advised to wait before it retries a temporarily refused request.
pub(super) const RETRY_AFTER_MS: u64 = 100;

/// The failure for a write whose leader was lost before it answered, so the outcome is unknown.
pub(super) fn leader_lost() -> Failure {
    let message = "the leader was lost before it confirmed the write";
    let failure = Failure::new(ErrorCode::LeaderLost, message);
    Failure { applied: Some(Applied::Unknown), ..failure }
}

/// The failure for a request to change a prefix's replication mode, when keys with that prefix
/// already exist on `holder`.
pub fn has_keys(holder: &str) -> Failure {
    let message =
        format!("{holder} has keys with that prefix, and existing keys can't change mode");
    Failure::new(ErrorCode::ConditionFailed, message)
        .with_hint("delete them first: distdbctl delete --prefix PREFIX")
}

/// The failure for a change of the replication mode of `prefix` that timed out. `names` are the
/// members that did not confirm that they have no keys with the prefix.
pub fn awaits(prefix: &str, names: &[String]) -> Failure {
    if names.is_empty() {
        let message = "timed out waiting for the members to agree; nothing was changed";
        return Failure::new(ErrorCode::NotReady, message).retry_after_ms(100);
    }
    let names = names.join(", ");
    let message =
        format!("waiting for {names}: unreachable, and may hold keys with the prefix {prefix:?}");
    let hint = "start it, remove it from the cluster, or wait longer with --timeout";
    Failure::new(ErrorCode::NotReady, message).with_hint(hint).retry_after_ms(100)
}

pub(super) fn already_voter(member: &str) -> Failure {
    Failure::bad_request(format!("{member} is already a voter")).because(Reason::AlreadyVoter)
}
