//! An operation or an argument, with the cluster version that it needs.

use crate::ops::failure::{ErrorCode, Failure};

/// Something that a request may use only if all members know a certain version.
#[derive(Debug)]
pub struct VersionGatedFeature {
    pub(in crate::ops) version: u32,
    /// What a refusal calls it.
    pub(in crate::ops) name: &'static str,
}

impl VersionGatedFeature {
    /// Checks that a cluster at `version` has it.
    pub fn check(&self, version: u32) -> Result<(), Failure> {
        let Self { version: needed, name, .. } = *self;
        if needed <= version {
            return Ok(());
        }
        let message = format!("{name} needs version {needed}, but the cluster is at {version}");
        let hint = "upgrade all members, then run distdbctl upgrade finalize";
        Err(Failure::new(ErrorCode::Version, message).with_hint(hint))
    }
}
