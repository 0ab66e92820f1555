//! The users and roles of etcd's clients. They only narrow what the gateway's Unix user may do.
//!
//! The gateway hashes passwords, so the daemon never sees one. The daemon compares the hashes and
//! signs the tokens, so no gateway learns enough to log in at another.

mod change;
mod refusal;

pub use change::{AuthChange, AuthChanged, HASH_BYTES, NAME_BYTES_MAX, SALT_BYTES, SECRET_BYTES};
pub use change::{Binary, EtcdAccess, EtcdPermission};
pub use refusal::AuthRefusal;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::ops::codec::{JsonField, JsonFieldReader, JsonObjectWriter, request_struct};
use crate::ops::failure::Failure;
use crate::ops::keys::Read;

/// What `hello` lists among the features if the daemon accepts `etcd_user`.
pub const FEATURE: &str = "etcd_auth";

/// The name of the role that allows everything, and of the user who must have it.
pub const ROOT: &str = "root";

/// Whom a gateway has found its client to be. By default, that is nobody.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdUser {
    pub name: SmolStr,
    /// For a token: stands for the password with which it was obtained, and ends with that.
    pub credential: Option<u64>,
}

impl EtcdUser {
    /// A client whose token is false or has expired.
    pub const INVALID: Self = Self { name: SmolStr::new_inline(""), credential: Some(0) };
}

impl JsonField for EtcdUser {
    fn take(from: &mut JsonFieldReader<'_>, field: &str) -> Result<Option<Self>, Failure> {
        let Some(name) = from.read_text(field)? else { return Ok(None) };
        if name.len() > NAME_BYTES_MAX {
            return Err(from.wrong(field, "too long"));
        }
        Ok(Some(Self { name: name.into(), credential: from.take("etcd_credential")? }))
    }

    fn put(&self, field: &str, to: &mut JsonObjectWriter) {
        to.text(field, self.name.as_bytes());
        self.credential.put("etcd_credential", to);
    }
}

request_struct! {
    /// Reads the users and roles.
    AuthQuery(ask: AuthQuestion) {
        /// Default: `linearizable`.
        read: Option<Read> = None,
    }
}

/// What can be asked about users and roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AuthQuestion {
    /// Only checks that the request names a user.
    Identity,
    /// Only root may ask.
    Status,
    Users,
    Roles,
    User(String),
    Role(String),
    /// How a user's password is hashed.
    Salt(String),
    Login {
        user: String,
        hash: String,
    },
    /// Whose token this is.
    Token(String),
}

/// - `ask` (string or object): Required. `identity`, `status`, `users` or `roles`; an object with a
///   name as `user`, `role` or `salt`; with a `token`; or with a `login` of `user` and `hash`.
impl JsonField for AuthQuestion {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        from.read_variant("ask")
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", self);
    }
}

/// The answer to a question. It has only the fields that were asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthFacts {
    pub enabled: bool,
    /// Counts the changes of users and roles.
    pub auth_revision: u64,
    /// Users or roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permissions: Vec<EtcdPermission>,
    /// The start of the bcrypt hash, if the user has a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<String>,
    /// For a login, and for a valid token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<EtcdLogin>,
}

/// A valid token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdLogin {
    pub token: String,
    /// For `etcd_user`.
    pub user: String,
    /// For `etcd_credential`.
    pub credential: u64,
    /// The time since the login.
    pub age_ms: u64,
}
