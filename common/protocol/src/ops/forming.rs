//! The operations that create a cluster and manage its secrets, with their answers.

use serde::{Deserialize, Serialize};

use crate::identity::{ClusterId, InvitationId};
use crate::invitation::Verifier;
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;
use crate::ops::keys::one_of;

request_struct! {
    /// Creates a cluster.
    #[derive(Default)]
    #[non_exhaustive]
    Init() {
        /// Creates the cluster even if some seeds (the nodes that this one is configured to join)
        /// are unreachable.
        force: bool = false,
    }
}

/// The answer to `init`: the node belongs to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Initialized {
    pub cluster: ClusterId,
    /// Whether this request has created the cluster.
    pub changed: bool,
}

impl Initialized {
    /// Builds the answer to `init`. Clients only parse answers, so only the server needs this.
    #[doc(hidden)]
    pub fn from_fields(cluster: ClusterId, changed: bool) -> Self {
        Self { cluster, changed }
    }
}

request_struct! {
    /// Lists, adds or removes the secrets with which nodes join the cluster.
    #[derive(Default)]
    #[non_exhaustive]
    Secrets() {
        /// Adds a secret for joining the cluster, given as its SHA-256 hash in hexadecimal. The
        /// first 16 digits of the hash become the secret's id.
        add: Option<String> = None,
        /// Removes the secret with this id.
        remove: Option<InvitationId> = None,
    }
}

impl Secrets {
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.add.is_some() && self.remove.is_some() {
            return Err(one_of("add", "remove"));
        }
        if self.add.is_some() && self.added().is_none() {
            return Err(Failure::bad_request("field `add`: expected 64 hexadecimal digits"));
        }
        Ok(())
    }

    pub(super) fn is_change(&self) -> bool {
        self.add.is_some() || self.remove.is_some()
    }

    /// Decodes the request's `add` field: the SHA-256 hash of a new secret for joining the cluster.
    /// Returns `None` if the field is missing or is not 64 hexadecimal digits.
    #[doc(hidden)]
    pub fn added(&self) -> Option<Verifier> {
        let digits = self.add.as_ref()?.chars().map(|digit| u8::try_from(digit.to_digit(16)?).ok());
        let digits: [u8; 64] = digits.collect::<Option<Vec<_>>>()?.try_into().ok()?;
        Some(Verifier(std::array::from_fn(|at| digits[2 * at] * 16 + digits[2 * at + 1])))
    }
}

/// The answer to `secrets`: the secrets with which nodes may join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SecretList {
    /// The ids of the secrets. The ids themselves are not secret.
    pub secrets: Vec<InvitationId>,
    /// Whether this request has added or removed a secret.
    pub changed: bool,
}

impl SecretList {
    /// Builds the answer to `secrets`. Clients only parse answers, so only the server needs this.
    #[doc(hidden)]
    pub fn from_fields(secrets: Vec<InvitationId>, changed: bool) -> Self {
        Self { secrets, changed }
    }
}
