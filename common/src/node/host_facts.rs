//! The facts for `status` and `explain` that only the driver of a node has.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::greeting::StorageLimits;
use crate::identity::NodeName;
use crate::ops::cluster::{Explain, Fact};
use crate::ops::status::PeerStatus;

/// What the daemon knows of its files and links. By default, nothing is known.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct HostFacts {
    pub wal_bytes: u64,
    /// Whether the leader's last snapshot did not fit on the disk.
    pub lacks_space_for_snapshot: bool,
    /// The disks and links that need attention.
    pub warnings: Vec<Fact>,
    /// Why members are not connected.
    pub link_errors: BTreeMap<NodeName, String>,
    /// How long other members have been waiting for their disks.
    pub running_syncs: BTreeMap<NodeName, Duration>,
    /// A seed that claims to be in this cluster, and has a key that this node does not know.
    #[doc(hidden)]
    pub unknown_member: Option<String>,
    /// Why the node is not ready, whatever its core's state: it is stopping, or has fenced itself.
    #[doc(hidden)]
    pub out_of_service: Option<String>,
    /// The limits that the leader has announced; `None` if this node leads, or doesn't know them.
    #[doc(hidden)]
    pub leader_limits: Option<StorageLimits>,
}

impl HostFacts {
    /// An explanation with these `facts` first, and then those of the host.
    pub fn explanation(
        &self,
        ok: bool,
        verdict: String,
        mut facts: Vec<Fact>,
        mut next: Option<String>,
    ) -> Explain {
        if self.lacks_space_for_snapshot && !ok {
            let is = "the leader's latest snapshot did not fit on this node's disk".to_owned();
            facts.push(Fact { what: "snapshot".to_owned(), is, ok: false });
            let how =
                "free disk space on this node, or delete keys and run distdbctl compact --keep 1s";
            next = Some(how.to_owned());
        }
        facts.extend(self.warnings.iter().cloned());
        Explain { ok, verdict, facts, next }
    }

    /// The fact about a peer. If it is not well, that includes the error of its link.
    pub(super) fn about(&self, peer: &PeerStatus, (is, ok): (String, bool)) -> Fact {
        let is = match self.link_errors.get(&peer.name).filter(|_| !ok) {
            Some(error) => format!("{is}: {error}"),
            None => is,
        };
        Fact { what: format!("peer {}", peer.name), is, ok }
    }
}
