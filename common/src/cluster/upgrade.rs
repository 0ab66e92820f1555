//! Decides whether a cluster can move to a later version: all members must be connected, and
//! support it.

use std::collections::BTreeSet;

use distdb_protocol::access::is_who;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_store::kv::state::State;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::PROTOCOL;
use crate::config::SocketAudience;

/// The clients of one member that cluster version 6 could lock out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    pub socket: SocketAudience,
    /// Whether a gateway is connected that has neither client certificates nor `--insecure`.
    pub has_guarded_gateway: bool,
}

/// Decides whether the cluster can reach version 6 without locking anybody out. Returns the groups
/// that must then become administrators.
pub(crate) fn admins_to_keep(
    members: &[(&NodeName, &Exposure)],
    state: &State,
) -> Result<Vec<String>, Failure> {
    let names = |is_meant: fn(&Exposure) -> bool| {
        let meant = members.iter().filter(|(_, exposure)| is_meant(exposure));
        meant.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let gateways = names(|exposure| exposure.has_guarded_gateway);
    if !gateways.is_empty() && !state.accounts.is_enabled() {
        let message = format!("version 6 would close the port of the etcd gateway of {gateways}");
        let hint = "restart the gateway with --client-ca or --insecure, or stop it";
        return Err(Failure::new(ErrorCode::ConditionFailed, message).with_hint(hint));
    }
    let open = names(|exposure| exposure.socket.is_open);
    if !open.is_empty() && !state.rules.has_local() {
        let message = format!(
            "version 6 would lock out the users of the socket of {open}, which all can open"
        );
        let hint = "restart these members with --socket-mode 0660; after the raise, add rules with \
                    distdbctl access allow, and open the sockets again";
        return Err(Failure::new(ErrorCode::ConditionFailed, message).with_hint(hint));
    }
    let groups = members.iter().filter_map(|(_, exposure)| exposure.socket.group.clone());
    Ok(Vec::from_iter(groups.filter(|group| is_who(group)).collect::<BTreeSet<_>>()))
}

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
