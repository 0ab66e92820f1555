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

/// A feature that a request uses only with certain arguments.
struct VersionGatedArgument {
    feature: VersionGatedFeature,
    is_used_by: fn(&Request) -> bool,
}

/// The conditions on arguments, the newest first.
const FEATURES: &[VersionGatedArgument] = &[
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 4, name: "a transaction of more than 512 steps" },
        is_used_by: |it| it.view().results() > STEPS_MAX,
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a cluster secret" },
        is_used_by: |it| matches!(it, Request::Secrets(it) if it.is_change()),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "an agent or its role" },
        is_used_by: |it| matches!(it, Request::AccessAllow(it) if it.who.starts_with(ROLE)),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a fenced transaction" },
        is_used_by: |it| matches!(it, Request::TransactFenced(_)) && it.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 3, name: "a binary key" },
        is_used_by: |it| it.is_binary() && it.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a general transaction" },
        is_used_by: |it| matches!(it, Request::Transact(it) if it.writes()),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a value of more than 1 MiB" },
        is_used_by: |it| it.has_long_value() && it.is_write(),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a numeric comparison" },
        is_used_by: |it| compares(it).iter().any(|it| matches!(it.target, Target::Number(_))),
    },
    VersionGatedArgument {
        feature: VersionGatedFeature { version: 2, name: "a comparison with <= or >=" },
        is_used_by: |it| {
            let is_new = |it: &Compare| matches!(it.relation, Relation::AtMost | Relation::AtLeast);
            compares(it).iter().any(is_new)
        },
    },
];

fn compares(request: &Request) -> &[Compare] {
    if let Request::Txn(txn) = request { &txn.compares } else { &[] }
}

impl Request {
    /// The version that all members must know before it is done.
    pub fn version(&self) -> u32 {
        self.newest_feature().map_or(1, |feature| feature.version)
    }

    /// Checks that a cluster at `version` can do it.
    ///
    /// # Errors
    ///
    /// `version`, with a hint that names the command that raises it.
    pub fn check_version(&self, version: u32) -> Result<(), Failure> {
        self.newest_feature().map_or(Ok(()), |feature| feature.check(version))
    }

    /// The form of a grant or a renewal that makes its lease unlogged, which needs version 3.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have one form")]
    pub fn to_unlogged(&self) -> Option<Self> {
        match self {
            Self::LeaseGrant(it) => Some(Self::LeaseGrantUnlogged(it.clone())),
            Self::LeaseKeepAlive(it) => Some(Self::LeaseKeepAliveUnlogged(it.clone())),
            _ => None,
        }
    }

    /// `None` if version 1 has all that it uses.
    #[doc(hidden)]
    pub fn newest_feature(&self) -> Option<&'static VersionGatedFeature> {
        let request = self.unwrapped();
        let operation = self.operation_feature();
        // If both need the same version, a refusal names the operation.
        let mut newer = FEATURES.iter().take_while(|it| it.feature.version > operation.version);
        let newest = newer.find(|it| (it.is_used_by)(request)).map_or(operation, |it| &it.feature);
        (newest.version > 1).then_some(newest)
    }
}

#[cfg(test)]
mod tests;
