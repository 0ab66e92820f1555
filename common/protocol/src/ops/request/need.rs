//! The kinds of permissions that the table of operations names.

/// The permissions that a user needs for an operation, if the cluster has access rules. Each
/// variant's doc comment is printed in the manual, after "Permission:".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// Needs no right: every user may run the operation.
    Nothing,
    /// Needs the `read` right for the keys.
    Read,
    /// Needs the `read` right. Keys that the user may not read are omitted from the answer, and
    /// its header says so.
    ReadSome,
    /// Needs the `write` right. A request that has conditions or asks for the `previous` value also
    /// needs `read`.
    Write,
    /// Needs both the `read` and the `write` right for the key.
    Change,
    /// Needs the `read` and `write` rights for the keys of each queue that it names.
    Queue,
    /// Needs the `lock` right for the lock's name.
    Lock,
    /// Needs the `lock` or the `read` right for the lock's name.
    Observe,
    /// Needs the `write` or `lock` right for at least one key. Users may use only their own leases.
    Lease,
    /// Needs the rights for each operation in the transaction, and `read` for all keys that it
    /// compares or lists.
    Parts,
    /// Needs the `admin` right, unless users ask about their own permissions.
    Oneself,
    /// Needs the `read` right for all keys, or on an agent, the `admin` right.
    Look,
    /// Needs the `admin` right. With `activity`, the `read` right for all keys is enough, except on
    /// an agent.
    Report,
    /// Needs the `admin` right.
    Admin,
    /// Setting a member's client URLs needs the `write` right for `distdb/client-urls`. Grant that
    /// right as if `distdb/client-urls` were a key.
    Urls,
    /// The right that a query about etcd's accounts needs depends on the query. Reading users and
    /// roles needs `admin`. Checking a login or token needs `read` or `write` for at least one key.
    Accounts,
}
