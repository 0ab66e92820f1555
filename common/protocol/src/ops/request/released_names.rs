//! Items that programs written against 0.2.0 use, and whose types must not change.

/// The names of the operations in release 0.2.0. This array can't grow without breaking programs,
/// because its length is part of its type. For all current operations, use
/// [`OPERATION_NAMES`](crate::ops::request::OPERATION_NAMES).
pub const OPERATIONS: [&str; 56] = [
    "put",
    "delete",
    "incr",
    "txn",
    "get",
    "list",
    "add",
    "remove",
    "resolve",
    "compact",
    "lease_grant",
    "lease_revoke",
    "lease_keep_alive",
    "lock",
    "elect",
    "unlock",
    "resign",
    "mode_set",
    "member_remove",
    "member_promote",
    "transfer_leader",
    "member_invite",
    "member_withdraw",
    "access_allow",
    "access_remove",
    "backup_done",
    "member_seats",
    "upgrade_finalize",
    "backup",
    "backup_more",
    "access_list",
    "access_check",
    "invitations",
    "member_rotate_key",
    "history",
    "diff",
    "lease_show",
    "lease_list",
    "leader",
    "conflicts",
    "watch",
    "cancel",
    "wait",
    "hello",
    "status",
    "metrics",
    "members",
    "modes",
    "live",
    "ready",
    "health",
    "explain",
    "sync",
    "fault",
    "trace",
    "inspect",
];

#[cfg(test)]
mod tests {
    use crate::ops::request::{OPERATION_NAMES, OPERATIONS};

    #[test]
    fn each_released_operation_still_exists() {
        let released: [&str; 56] = OPERATIONS;
        let missing: Vec<_> = released.iter().filter(|op| !OPERATION_NAMES.contains(op)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
