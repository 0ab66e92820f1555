//! Changes to etcd's users and roles. The log stores each variant by its index, so add new variants
//! only at the end.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ops::codec::{FieldGroup, JsonFieldReader, JsonObjectWriter};
use crate::ops::failure::Failure;

/// The longest name of a user or a role.
pub const NAME_BYTES_MAX: usize = 255;

/// The length of a bcrypt hash.
pub const HASH_BYTES: usize = 60;

/// The length of the leading part of a bcrypt hash, which holds the version, cost and salt.
pub const SALT_BYTES: usize = 29;

/// The length of the secret key that signs the login tokens of etcd clients.
pub const SECRET_BYTES: usize = 32;

/// One call of etcd's Auth service that changes something.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AuthChange {
    Enable {
        secret: Binary,
    },
    Disable,
    /// Adds a user. If `hash` is `None`, the user is created as one without a password.
    AddUser {
        user: String,
        hash: Option<String>,
    },
    DeleteUser {
        user: String,
    },
    /// Sets a user's password to the bcrypt `hash`; `None` disables login by password. A user who
    /// was created without a password gets one only if `force` is set.
    SetPassword {
        user: String,
        hash: Option<String>,
        force: bool,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    DeleteRole {
        role: String,
    },
    GrantPermission {
        role: String,
        permission: EtcdPermission,
    },
    RevokePermission {
        role: String,
        key: Binary,
        range_end: Binary,
    },
}

impl AuthChange {
    /// Returns whether the change adds a user, a role or a grant, and so needs more storage. All
    /// other changes are accepted even when the storage quota is used up, so that access can still
    /// be revoked.
    pub(crate) fn grows(&self) -> bool {
        use AuthChange::{AddRole, AddUser, GrantPermission, GrantRole};
        matches!(self, AddUser { .. } | AddRole { .. } | GrantRole { .. } | GrantPermission { .. })
    }

    /// Returns a copy without password hashes and signing key, for the audit log.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        if let Self::Enable { secret } = &mut shown {
            secret.0.clear();
        } else if let Self::AddUser { hash, .. } | Self::SetPassword { hash, .. } = &mut shown
            && let Some(hash) = hash
        {
            hash.clear();
        }
        shown
    }
}

/// - `change` (string or object): Required. The change to etcd's users and roles. The string
///   `disable` turns authentication off. Any other change is an object such as
///   `{"add_role":{"role":"web"}}`. `enable` takes a `secret` of 32 random bytes in base64.
///   `add_user` takes `user` and a bcrypt `hash`. `set_password` takes `user`, `hash` and `force`.
///   `delete_user` takes `user`. `grant_role` and `revoke_role` take `user` and `role`. `add_role`
///   and `delete_role` take `role`. `grant_permission` takes `role` and `permission`.
///   `revoke_permission` takes `role`, `key` and `range_end`.
impl FieldGroup for AuthChange {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        from.read_variant("change")?.ok_or_else(|| from.missing("change"))
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        to.json("change", "", self);
    }
}

/// The answer to `etcd_auth_change`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthChanged {
    /// A counter that increases with each change to etcd's users and roles.
    pub auth_revision: u64,
}

/// What a role may do with a range of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdPermission {
    pub access: EtcdAccess,
    /// The key, or the start of the range, in base64.
    pub key: Binary,
    /// The exclusive end of the range, in base64: empty for a single key, or a zero byte for no
    /// end.
    pub range_end: Binary,
}

/// The kind of access to a range of keys that an etcd role grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EtcdAccess {
    Read,
    Write,
    ReadWrite,
}

/// Arbitrary bytes, which JSON represents as a base64 string.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binary(pub Bytes);

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            to.serialize_str(&STANDARD.encode(&self.0))
        } else {
            to.serialize_bytes(&self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Binary {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if !from.is_human_readable() {
            return Bytes::deserialize(from).map(Self);
        }
        let bytes = STANDARD.decode(String::deserialize(from)?);
        bytes.map(|bytes| Self(bytes.into())).map_err(|_| D::Error::custom("expected base64"))
    }
}
