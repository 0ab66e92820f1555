//! Which requests need which cluster version. The table in [`super::request`] marks the operations
//! that a supported cluster may lack.

use crate::access::{AGENT_USERS_VERSION, split_agent_user};
use crate::ops::failure::Failure;
use crate::ops::fences;
use crate::ops::request::Request;
pub use crate::ops::request::feature::VersionGatedFeature;

/// The cluster version that a write with `fences` needs.
#[doc(hidden)]
pub const FENCES: VersionGatedFeature = VersionGatedFeature { version: 7, name: fences::FEATURE };

const AGENT_USER_RULES: VersionGatedFeature =
    VersionGatedFeature { version: AGENT_USERS_VERSION, name: "a rule for a user on agents" };

/// The cluster version from which [brief clients](crate::ops::brief_client) shrink.
pub const BRIEF_CLIENTS: VersionGatedFeature =
    VersionGatedFeature { version: 7, name: "brief clients" };

impl Request {
    /// Returns the cluster version that this request needs, or `None` if every supported cluster
    /// accepts it.
    #[doc(hidden)]
    pub fn feature(&self) -> Option<&'static VersionGatedFeature> {
        if matches!(self, Self::AccessAllow(allow) if split_agent_user(&allow.who).is_some()) {
            return Some(&AGENT_USER_RULES);
        }
        self.operation_feature()
    }

    /// Checks that a cluster at `version` supports the request.
    ///
    /// # Errors
    ///
    /// The error `version`, with a hint on how to raise the cluster version.
    pub fn check_version(&self, version: u32) -> Result<(), Failure> {
        self.feature().map_or(Ok(()), |feature| feature.check(version))
    }

    /// Converts a lease grant or keep-alive to its *unlogged* form, for which renewals are kept in
    /// memory instead of the Raft log. Returns `None` for other requests.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have one form")]
    pub fn to_unlogged(&self) -> Option<Self> {
        match self {
            Self::LeaseGrant(grant) => Some(Self::LeaseGrantUnlogged(grant.clone())),
            Self::LeaseKeepAlive(lease) => Some(Self::LeaseKeepAliveUnlogged(lease.clone())),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::failure::ErrorCode;
    use crate::ops::request::{Call, OPERATION_NAMES, examples};

    /// The last row of the table that the previous release has in its log.
    const LAST_RELEASED: &str = "etcd_auth_change";

    /// Without a new version, members of the previous release would refuse the new operation's log
    /// entries, which newer members apply.
    #[test]
    fn a_new_operation_in_the_log_needs_a_new_version() {
        let last = OPERATION_NAMES.iter().position(|name| *name == LAST_RELEASED).expect("a row");
        for line in examples() {
            let request = Call::parse(line.as_bytes()).expect("a valid line").request;
            let is_new = OPERATION_NAMES[last + 1..].contains(&request.name());
            let is_logged = postcard::to_stdvec(&request).is_ok();
            assert!(!is_new || !is_logged || request.feature().is_some(), "{line}");
        }
    }

    #[test]
    fn a_refusal_names_both_versions_and_the_next_step() {
        let feature = VersionGatedFeature { version: 9, name: "stamp" };
        assert_eq!(feature.check(9), Ok(()));
        let Failure { code, message, hint, .. } = feature.check(8).expect_err("too early");
        assert_eq!(code, ErrorCode::Version);
        assert_eq!(message, "stamp needs version 9, but the cluster is at 8");
        assert!(hint.is_some_and(|hint| hint.contains("upgrade finalize")));
    }
}
