//! Why a request of an etcd user, or a change of users and roles, is refused.

use serde::{Deserialize, Serialize};

use crate::ops::failure::{ErrorCode, Failure, Reason};

/// The start of the message of every failure that an [`AuthRefusal`] causes.
const PREFIX: &str = "etcd auth: ";

/// Defines [`AuthRefusal`] from a list of variants, each with its error code and message.
macro_rules! refusals {
    ($($name:ident: $code:ident $text:literal,)*) => {
        /// The reason why etcd authentication refuses a request. Don't reword or reorder the
        /// variants: gateways of 0.8.0 recognize them by their messages, and the log stores their
        /// indexes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        #[serde(rename_all = "snake_case")]
        pub enum AuthRefusal {
            $(#[error($text)] $name,)*
        }

        impl AuthRefusal {
            /// Parses the message of a `Failure` back into an authentication refusal. Returns
            /// `None` if the message describes some other error.
            pub(in crate::ops) fn of(message: &str) -> Option<Self> {
                match message.strip_prefix(PREFIX)? {
                    $($text => Some(Self::$name),)*
                    _ => None,
                }
            }
        }

        impl From<AuthRefusal> for Failure {
            fn from(refusal: AuthRefusal) -> Self {
                let code = match refusal {
                    $(AuthRefusal::$name => ErrorCode::$code,)*
                };
                Self::new(code, format!("{PREFIX}{refusal}")).because(Reason::EtcdAuth(refusal))
            }
        }
    };
}

refusals! {
    Anonymous: Denied "user name is empty",
    InvalidToken: Denied "invalid auth token",
    Denied: Denied "permission denied",
    WrongPassword: Denied "authentication failed, invalid user ID or password",
    Passwordless: Denied "authentication failed, password was given for no password user",
    NotEnabled: ConditionFailed "authentication is not enabled",
    UserExists: ConditionFailed "user name already exists",
    RoleExists: ConditionFailed "role name already exists",
    NoUser: NotFound "user name not found",
    NoRole: NotFound "role name not found",
    RoleNotGranted: NotFound "role is not granted to the user",
    PermissionNotGranted: NotFound "permission is not granted to the role",
    NoRootUser: ConditionFailed "root user does not exist",
    NoRootRole: ConditionFailed "root user does not have root role",
    EmptyRole: BadRequest "role name is empty",
    Invalid: BadRequest "invalid auth management",
    BadName: BadRequest "names of users and roles have up to 255 bytes, and no control characters",
    TooMany: TooLarge "the limits are 8,000 users, 8,000 roles, and 1 MiB of permissions in a role",
}
