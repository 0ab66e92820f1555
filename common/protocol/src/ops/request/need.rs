//! The kinds of permissions that the table of operations names.

/// The permissions that a user needs for an operation, once there are access rules. The manual
/// prints each variant's comment after "Permission:".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// none; every user may run it.
    Nothing,
    /// the `read` right for the keys.
    Read,
    /// the `read` right; keys that the user may not read are omitted.
    ReadSome,
    /// the `write` right, and also `read` if the request has conditions or asks for the `previous`
    /// value.
    Write,
    /// both the `read` and the `write` right for the key.
    Change,
    /// the `lock` right for the lock's name.
    Lock,
    /// the `lock` or the `read` right for the lock's name.
    Observe,
    /// the `write` or `lock` right for at least one key; a user may use only their own leases.
    Lease,
    /// the rights for each operation in the transaction, and `read` for all keys that it compares
    /// or lists.
    Parts,
    /// the `admin` right, unless users ask about their own permissions.
    Oneself,
    /// the `admin` right.
    Admin,
    /// the `write` right for the name `distdb/client-urls`, which stands for the members' client
    /// URLs.
    Urls,
    /// the `admin` right to read etcd's users and roles; `read` or `write` for at least one key to
    /// check a login or token.
    Accounts,
}
