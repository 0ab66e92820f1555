//! How long a request may take, and why it was not answered in that time.

use std::time::Duration;

use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::request::Request;

use crate::modes::raft::clients::pending::PendingRequest;
use crate::modes::raft::replica::Replica;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The default timeout of requests that wait without limit, such as a lock claim.
const FOREVER: Duration = Duration::from_secs(366 * 24 * 3_600);

/// The timeout for a request whose client has not set one.
pub(super) fn default_for(request: &Request) -> Duration {
    if request.is_long() { FOREVER } else { TIMEOUT }
}

/// Builds the failure for a request that has timed out. It names the likely cause, and says whether
/// the request may have taken effect.
pub(super) fn failure_for(
    replica: &Replica,
    pending: &PendingRequest,
    awaits_holder: bool,
) -> Failure {
    if pending.may_be_applied() {
        let message = "timed out waiting for the write to commit";
        let failure = Failure::new(ErrorCode::Timeout, message);
        return Failure { applied: Some(Applied::Unknown), ..failure };
    }
    if pending.is_cancelled {
        return Failure::new(ErrorCode::Timeout, "the request was cancelled");
    }
    if awaits_holder {
        return Failure::new(ErrorCode::Timeout, "timed out waiting for the holder to change");
    }
    if pending.action.changes() && replica.raft().leads() && replica.has_copy_backlog() {
        let message = "too many writes that copy long values are waiting";
        return Failure::new(ErrorCode::Overloaded, message);
    }
    let has_reason =
        replica.raft().free_space().is_full() || replica.raft().is_disk_stalled(replica.now());
    if pending.index.is_some() && replica.raft().leader().is_some() && !has_reason {
        let message =
            format!("{} has not caught up with the leader in time", replica.config().name);
        let hint = "try another node; distdbctl explain shows slow links";
        return Failure::new(ErrorCode::Behind, message).with_hint(hint);
    }
    match pending.session {
        Some(revision) => behind(replica, revision),
        None => unavailable(replica),
    }
}

/// The failure for a session read, if this node has not reached the session's `revision`.
fn behind(replica: &Replica, revision: u64) -> Failure {
    let name = &replica.config().name;
    let reached = replica.state().revision;
    let message = format!("{name} is at revision {reached}, but the session has seen {revision}");
    let hint = "try another node; distdbctl explain shows why this one is behind";
    Failure::new(ErrorCode::Behind, message).with_hint(hint)
}

/// The failure for a request that timed out because this node has no working leader or majority, or
/// can't keep up with the leader.
fn unavailable(replica: &Replica) -> Failure {
    let hint = "distdbctl explain shows why";
    if replica.raft().leads() {
        let message = "a majority of the voters did not respond in time";
        return Failure::new(ErrorCode::NoQuorum, message).with_hint(hint);
    }
    if !replica.raft().is_member() {
        let message = format!("{} has not been admitted to the cluster yet", replica.config().name);
        return Failure::new(ErrorCode::NotReady, message).with_hint(hint);
    }
    if replica.raft().free_space().is_full() && replica.raft().leader().is_some() {
        let name = &replica.config().name;
        let message = format!("the disk of {name} is full, so it is falling behind the leader");
        let hint = "free disk space, or try another node";
        return Failure::new(ErrorCode::Behind, message).with_hint(hint);
    }
    if replica.raft().is_disk_stalled(replica.now()) && replica.raft().leader().is_some() {
        let name = &replica.config().name;
        let message = format!("{name} is waiting for its disk, so it is falling behind the leader");
        return Failure::new(ErrorCode::Behind, message).with_hint("try another node");
    }
    let message = match replica.raft().leader() {
        Some(_) => "the leader did not answer in time",
        None => "no leader is known; a majority of the voters may be unreachable",
    };
    Failure::new(ErrorCode::NoLeader, message).with_hint(hint)
}
