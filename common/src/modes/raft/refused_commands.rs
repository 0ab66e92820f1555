//! Converts the reasons for which the state refuses a command into failures for the client.

use std::collections::BTreeSet;

use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::queue::item_lost;
use distdb_store::kv::command::Proposal;
use distdb_store::kv::history::compacted;
use distdb_store::kv::outcome::{Distrust, Refused};
use distdb_store::kv::session::{forgotten, too_many_clients};

use crate::modes::raft::failures::{RETRY_AFTER_MS, has_keys};

/// Builds the failure for a transaction that compared a value that is not a number, naming the keys
/// that may hold it. Returns `None` if the transaction has no numeric comparison.
pub(super) fn incomparable(command: &[u8]) -> Option<Failure> {
    const NAMED_MAX: usize = 8;
    let request = Proposal::read(command)?.command.into_request()?;
    let mut keys = BTreeSet::new();
    let mut counted = Vec::new();
    request.view().each(|access| {
        let name = || match access.keys.cover() {
            Selection::Key(key) => key.to_string(),
            Selection::Prefix(prefix) => format!("a key with the prefix {prefix:?}"),
        };
        match (access.is_numeric, access.writes()) {
            (true, true) => counted.push(name()),
            (true, false) => keys.extend([name()]),
            (false, _) => {}
        }
    });
    keys.first()?;
    let integer = if counted.is_empty() { "" } else { " (for incr, a 64-bit integer)" };
    keys.extend(counted);
    let mut names: Vec<_> = keys.iter().take(NAMED_MAX).map(String::as_str).collect();
    names.extend((keys.len() > NAMED_MAX).then_some("another key"));
    let message = format!("the value of {} is not a number{integer}", names.join(" or "));
    Some(Failure::bad_request(message).with_hint("the transaction has changed nothing"))
}

/// Converts the reason for which the state refused a command into a failure for the client.
pub(crate) fn refused(why: Refused) -> Failure {
    let condition_failed = |message: &str| Failure::new(ErrorCode::ConditionFailed, message);
    match why {
        Refused::HasKeys => has_keys("the cluster"),
        Refused::OtherMode(mode) => {
            // This node routed the request to Raft by an outdated table of replication modes, so
            // the client should retry.
            let message = format!("the key has just changed to {} mode", mode.as_str());
            Failure::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS)
        }
        Refused::OtherCommand => Failure::bad_request(
            "field `request`: that client and seq were already used for a different request",
        ),
        Refused::Forgotten => forgotten(),
        Refused::Untold => reply_not_stored(Applied::Yes),
        Refused::UntoldUnchanged => reply_not_stored(Applied::No),
        Refused::TooManyModes => Failure::new(ErrorCode::TooLarge, "the mode table is full"),
        Refused::Unreadable => {
            Failure::new(ErrorCode::Version, "the cluster does not support this operation")
        }
        Refused::Condition { mod_revision: 0 } => {
            condition_failed("the condition is false: the key does not exist")
        }
        Refused::Condition { mod_revision } => condition_failed(&format!(
            "the condition is false: the key was last modified at revision {mod_revision}"
        )),
        Refused::Fenced => Failure::fenced(),
        Refused::FencedByLease => Failure::fenced_by_lease(),
        Refused::ItemLost => item_lost(),
        Refused::NoLease => {
            let message = "no such lease; it may have expired or been revoked";
            Failure::new(ErrorCode::LeaseLost, message)
        }
        Refused::LeaseExists => condition_failed("a lease with that id already exists"),
        Refused::TooMany => Failure::new(
            ErrorCode::Overloaded,
            "the cluster has reached its limit on leases or lock requests",
        ),
        Refused::NotANumber => Failure::bad_request("the value is not a 64-bit integer"),
        Refused::Overflow => Failure::bad_request("the result would overflow a 64-bit integer"),
        Refused::TooLarge => {
            let message = "the reply would exceed 2.5 MiB (64 KiB with `once`)";
            Failure::new(ErrorCode::TooLarge, message)
        }
        Refused::Busy => Failure::new(ErrorCode::Busy, "the lock is not available"),
        Refused::OtherOnce => {
            Failure::bad_request("field `once`: that id was already used for a different operation")
        }
        Refused::TooManyOnce => {
            Failure::new(ErrorCode::Quota, "too many `once` ids were used in the last 24 hours")
        }
        Refused::Future => Failure::bad_request("that revision does not exist yet"),
        Refused::TooManyClients => too_many_clients(),
        Refused::TooManyKeys => {
            let message = "a transaction can delete at most 10,000 keys by prefix";
            Failure::new(ErrorCode::TooLarge, message)
                .with_hint("delete the prefix outside the transaction")
        }
        Refused::Trust(why) => distrusted(why),
        Refused::Auth(why) => why.into(),
        Refused::NoKey => Failure::new(ErrorCode::NotFound, "the key does not exist"),
        Refused::FutureRevision { latest } => future(latest),
        Refused::Compacted { floor } => compacted(floor),
        Refused::LostInRestore { next } => lost_in_restore(next),
        Refused::TooMuchWork => Failure::new(ErrorCode::TooLarge, TOO_MUCH_WORK),
        Refused::OtherChange => {
            let message = "a mode change of another prefix is in progress";
            Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS)
        }
    }
}

const TOO_MUCH_WORK: &str = "the transaction reads the same keys too many times";

fn reply_not_stored(applied: Applied) -> Failure {
    let message = "field `request`: already executed, but its reply is no longer stored";
    Failure { applied: Some(applied), ..Failure::new(ErrorCode::Timeout, message) }
}

fn future(latest: u64) -> Failure {
    let message = format!("that revision does not exist yet; the latest is {latest}");
    Failure::new(ErrorCode::Future, message)
}

fn lost_in_restore(next: u64) -> Failure {
    let message = format!(
        "the cluster was restored from a backup before that revision; history continues at {next}"
    );
    Failure { message, ..compacted(next) }
}

fn distrusted(why: Distrust) -> Failure {
    let (code, message, hint) = match why {
        Distrust::NoInvitation => {
            (ErrorCode::NotFound, "no such invitation", "see distdbctl member invitations")
        }
        Distrust::TooManyInvitations => {
            (ErrorCode::Quota, "too many invitations are open", "see distdbctl member withdraw")
        }
        Distrust::NoSecret => (ErrorCode::NotFound, "no such secret", "see distdbctl secret list"),
        Distrust::RemovedSecret => (
            ErrorCode::ConditionFailed,
            "this secret was removed, and can't be added again",
            "distdbctl secret prints a new one",
        ),
        Distrust::TooManySecrets => {
            (ErrorCode::Quota, "the cluster has too many secrets", "see distdbctl secret remove")
        }
        Distrust::NotOwner => (
            ErrorCode::Denied,
            "the lease belongs to another user",
            "this requires the admin permission",
        ),
        Distrust::FirstRule => (
            ErrorCode::ConditionFailed,
            "the first rule locks out all other users of the sockets, except root and the daemon's \
             own user",
            "add --yes to confirm",
        ),
        Distrust::LastRule => (
            ErrorCode::ConditionFailed,
            "without any rule, every user with access to a socket is an administrator",
            "add --yes to confirm, or first run: distdbctl access allow root admin",
        ),
        Distrust::NoRule => (ErrorCode::NotFound, "no such rule", "see distdbctl access list"),
        Distrust::TooManyRules => (
            ErrorCode::Quota,
            "too many access rules",
            "grant permissions to groups instead of single users",
        ),
    };
    Failure::new(code, message).with_hint(hint)
}
