//! Decides whether a cluster can move to a later version: all members must be connected, and
//! support it.

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};

use crate::cluster::hello::PROTOCOL;

/// The state of an upgrade, as one member sees it.
#[derive(Debug)]
pub(crate) struct UpgradeReadiness {
    /// The newest cluster version that any connected member supports.
    newest: u32,
    /// The members that block the upgrade to `newest`, because they don't support it or are down.
    /// Empty unless `newest` is later than the cluster's version.
    pub(crate) held_back_by: Vec<NodeName>,
}

impl UpgradeReadiness {
    /// Computes the readiness of a cluster at `version`. Each member comes with the newest version
    /// that it supports, or `None` if it is not connected.
    pub(crate) fn of<'a>(
        version: u32,
        members: impl Iterator<Item = (&'a NodeName, Option<u32>)>,
    ) -> Self {
        let members: Vec<_> = members.collect();
        let newest = members.iter().filter_map(|(_, known)| *known).max();
        let behind = members.iter().filter(|(_, known)| newest > Some(version) && *known < newest);
        let mut held_back_by: Vec<_> = behind.map(|(name, _)| (*name).clone()).collect();
        held_back_by.sort();
        Self { newest: newest.unwrap_or(PROTOCOL), held_back_by }
    }

    /// Returns the version to upgrade to, which may be the current one. Fails if members block the
    /// upgrade.
    pub(crate) fn target(&self) -> Result<u32, Failure> {
        if self.held_back_by.is_empty() {
            return Ok(self.newest);
        }
        let message = format!("version {} is held back by {}", self.newest, self.names());
        let hint = "upgrade these members, and start or remove those that are down";
        Err(Failure::new(ErrorCode::ConditionFailed, message).with_hint(hint))
    }

    /// Returns a message for the operator on what remains to be done in a cluster at `version`, if
    /// anything.
    pub(crate) fn advice(&self, version: u32) -> Option<String> {
        if !self.held_back_by.is_empty() {
            return Some(format!("held at version {version} by {}", self.names()));
        }
        (self.newest > version)
            .then(|| format!("at version {version} until distdbctl upgrade finalize"))
    }

    fn names(&self) -> String {
        self.held_back_by.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
    }
}
