//! Operations on the users and roles of etcd's clients. These can only restrict the permissions of
//! the gateway's Unix user, never extend them.
//!
//! The gateway hashes passwords, so the daemon never sees a password. The daemon compares the
//! hashes and signs the tokens, so no gateway learns enough to log in at another gateway.

mod change;

pub use change::{AuthChange, AuthChanged, HASH_BYTES, NAME_BYTES_MAX, SALT_BYTES, SECRET_BYTES};
pub use change::{Binary, EtcdAccess, EtcdPermission};

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::ops::codec::{JsonField, JsonFieldReader, JsonObjectWriter, request_struct};
pub use crate::ops::failure::AuthRefusal;
use crate::ops::failure::Failure;
use crate::ops::keys::Read;

/// The feature name that a daemon lists in its `hello` answer if it accepts the field `etcd_user`.
pub const FEATURE: &str = "etcd_auth";

/// The name of the role that allows everything, and of the user who must have that role.
pub const ROOT: &str = "root";

/// The identity of an etcd client, as authenticated by the gateway that serves etcd's API. The
/// default is the anonymous user.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EtcdUser {
    pub name: SmolStr,
    /// Identifies the password that the client logged in with. Once the user's password changes,
    /// this no longer matches, so older login tokens stop working. `None` if the client sent no
    /// token.
    pub credential: Option<u64>,
}

impl EtcdUser {
    /// The placeholder user for an etcd client whose login token is invalid or has expired.
    pub const INVALID: Self = Self { name: SmolStr::new_inline(""), credential: Some(0) };
}

impl JsonField for EtcdUser {
    fn take(from: &mut JsonFieldReader<'_>, field: &str) -> Result<Option<Self>, Failure> {
        let Some(name) = from.read_text(field)? else { return Ok(None) };
        if name.len() > NAME_BYTES_MAX {
            return Err(from.invalid(field, "too long"));
        }
        Ok(Some(Self { name: name.into(), credential: from.take("etcd_credential")? }))
    }

    fn put(&self, field: &str, to: &mut JsonObjectWriter) {
        to.text(field, self.name.as_bytes());
        self.credential.put("etcd_credential", to);
    }
}

request_struct! {
    /// The `etcd_auth` request, which reads etcd's users and roles, or checks a login.
    AuthQuery(ask: AuthQuestion) {
        /// How fresh the answer must be; default: `linearizable`.
        read: Option<Read> = None,
    }
}

/// A query about etcd's users and roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AuthQuestion {
    /// Only checks that the etcd client is authenticated; reads no users or roles.
    Identity,
    /// Asks whether authentication is enabled. Only a user with the role `root` may ask.
    Status,
    Users,
    Roles,
    User(String),
    Role(String),
    /// Asks for the bcrypt salt and cost of this user's password. The etcd gateway needs them to
    /// hash the password that a client logs in with.
    Salt(String),
    Login {
        user: String,
        hash: String,
    },
    /// Asks which etcd user this login token belongs to.
    Token(String),
}

/// - `ask` (string or object): Required. What to read: `identity`, `status`, `users` or `roles`. Or
///   an object with one field: `user` or `role` (a name), `salt` (a user's name), `token` (a login
///   token), or `login` (an object with `user` and the password's `hash`).
impl JsonField for AuthQuestion {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        from.read_variant("ask")
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", self);
    }
}

/// The answer to `etcd_auth`, which reads etcd's users and roles or checks a login. Optional fields
/// are present only if the query asked for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthFacts {
    pub enabled: bool,
    /// A counter that increases with each change to etcd's users and roles.
    pub auth_revision: u64,
    /// The names of all users, of all roles, or of one user's roles, depending on the query.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permissions: Vec<EtcdPermission>,
    /// For a `salt` query: the start of the user's bcrypt hash (version, cost and salt). Absent if
    /// the user has no password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<String>,
    /// The login token and the user it belongs to. Present after a `login` query, and after a
    /// `token` query whose token is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<EtcdLogin>,
}

/// A valid login token of an etcd client, with the user that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdLogin {
    pub token: String,
    /// The name of the etcd user who logged in. The etcd gateway sends it as `etcd_user` in each
    /// request that it makes for that user.
    pub user: String,
    /// Identifies the password used for this login. The etcd gateway sends it as `etcd_credential`,
    /// so that the user's requests are refused once the password changes.
    pub credential: u64,
    /// The time since the login that issued the token, in milliseconds.
    pub age_ms: u64,
}
