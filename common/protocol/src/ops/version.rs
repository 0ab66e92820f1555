//! Which requests need which cluster version.
//!
//! The `since` column of the table in [`super::request`] has the version of each operation.
//! `FEATURES` has the arguments that need a later version than their operation.

use crate::access::ROLE;
use crate::ops::compare::{Compare, Relation, Target};
use crate::ops::failure::Failure;
use crate::ops::request::Request;
pub use crate::ops::request::feature::VersionGatedFeature;
use crate::ops::transaction::STEPS_MAX;

/// An entry in the table of request arguments that were introduced in a later cluster version than
/// their operation. `is_used_by` tests whether a request uses the argument.
struct VersionGatedArgument {
    feature: VersionGatedFeature,
    is_used_by: fn(&Request) -> bool,
}

/// The arguments that need a later cluster version than their operation, newest version first.
const FEATURES: &[VersionGatedArgument] = &[
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 4, name: "a transaction of more than 512 steps" },
        is_used_by: |request| request.view().results() > STEPS_MAX,
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a cluster secret" },
        is_used_by: |request| matches!(request, Request::Secrets(secrets) if secrets.is_change()),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "an agent or its role" },
        is_used_by: grants_to_role,
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a fenced transaction" },
        is_used_by: |request| matches!(request, Request::TransactFenced(_)) && request.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a binary key" },
        is_used_by: |request| request.is_binary() && request.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a general transaction" },
        is_used_by: |request| matches!(request, Request::Transact(txn) if txn.writes()),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a value of more than 1 MiB" },
        is_used_by: |request| request.has_long_value() && request.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a numeric comparison" },
        is_used_by: |request| {
            compares(request).iter().any(|compare| matches!(compare.target, Target::Number(_)))
        },
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a comparison with <= or >=" },
        is_used_by: |request| {
            let is_new = |compare: &Compare| {
                matches!(compare.relation, Relation::AtMost | Relation::AtLeast)
            };
            compares(request).iter().any(is_new)
        },
    },
];

fn grants_to_role(request: &Request) -> bool {
    matches!(request, Request::AccessAllow(allow) if allow.who.starts_with(ROLE))
}

fn compares(request: &Request) -> &[Compare] {
    if let Request::Txn(txn) = request { &txn.compares } else { &[] }
}

impl Request {
    /// Returns the cluster version that the request needs.
    pub fn version(&self) -> u32 {
        self.newest_feature().map_or(1, |feature| feature.version)
    }

    /// Checks that a cluster at `version` supports the request.
    ///
    /// # Errors
    ///
    /// The error `version`, with a hint on how to raise the cluster version.
    pub fn check_version(&self, version: u32) -> Result<(), Failure> {
        self.newest_feature().map_or(Ok(()), |feature| feature.check(version))
    }

    /// Converts a lease grant or keep-alive to its *unlogged* form, for which renewals are kept in
    /// memory instead of the Raft log. That form needs cluster version 3. Returns `None` for other
    /// requests.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have one form")]
    pub fn to_unlogged(&self) -> Option<Self> {
        match self {
            Self::LeaseGrant(grant) => Some(Self::LeaseGrantUnlogged(grant.clone())),
            Self::LeaseKeepAlive(lease) => Some(Self::LeaseKeepAliveUnlogged(lease.clone())),
            _ => None,
        }
    }

    /// Returns the feature of the request that needs the highest cluster version, or `None` if
    /// version 1 is enough.
    #[doc(hidden)]
    pub fn newest_feature(&self) -> Option<&'static VersionGatedFeature> {
        let request = self.unwrapped();
        let operation = self.operation_feature();
        // Skip the arguments that need no higher cluster version than the operation itself. Blaming
        // one of them in an error would mislead: the request would fail without it too.
        let mut newer =
            FEATURES.iter().take_while(|gated| gated.feature.version > operation.version);
        let newest = newer
            .find(|gated| (gated.is_used_by)(request))
            .map_or(operation, |gated| &gated.feature);
        (newest.version > 1).then_some(newest)
    }
}

#[cfg(test)]
mod tests;
