//! The kinds of permissions that the table of operations names.

/// The permissions that a user needs for an operation, once there are access rules. The manual
/// prints each variant's comment after "Permission:".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// none.
    Nothing,
    /// `read`.
    Read,
    /// `read`; other keys are omitted.
    ReadSome,
    /// `write`, and `read` for conditions or `previous`.
    Write,
    /// `read` and `write`.
    Change,
    /// `lock`.
    Lock,
    /// `lock` or `read`.
    Observe,
    /// any `write` or `lock`; own leases only.
    Lease,
    /// those of its operations, and `read` for all keys that it compares or lists.
    Parts,
    /// `admin`, except to check oneself.
    Oneself,
    /// `admin`.
    Admin,
    /// `write` for the name `distdb/client-urls`.
    Urls,
    /// `admin` for users and roles; any `read` or `write` for logins and tokens.
    Accounts,
}
