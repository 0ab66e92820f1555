//! An operation, with the cluster version that it needs.

use crate::ops::failure::{ErrorCode, Failure};

/// An operation that a request may use only from a certain cluster version on.
#[derive(Debug)]
pub struct VersionGatedFeature {
    pub(in crate::ops) version: u32,
    /// What to call the feature in the error that says the cluster version is too old.
    pub(in crate::ops) name: &'static str,
}

impl VersionGatedFeature {
    /// Returns whether a cluster at `version` supports the feature.
    pub fn is_in(&self, version: u32) -> bool {
        self.version <= version
    }

    /// Fails if a cluster at `version` does not support the feature yet.
    pub fn check(&self, version: u32) -> Result<(), Failure> {
        let Self { version: needed, name, .. } = *self;
        if self.is_in(version) {
            return Ok(());
        }
        let message = format!("{name} needs version {needed}, but the cluster is at {version}");
        let hint = "upgrade all members, then run distdbctl upgrade finalize";
        Err(Failure::new(ErrorCode::Version, message).with_hint(hint))
    }
}
