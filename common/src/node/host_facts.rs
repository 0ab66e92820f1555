//! The facts for `status` and `explain` that only the driver of a node has.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::cluster::{Explain, Fact};
use distdb_protocol::ops::status::PeerStatus;

/// What the daemon knows about its files and network links. The default value reports nothing.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct HostFacts {
    pub wal_bytes: u64,
    /// Whether the leader's last snapshot did not fit on the disk.
    pub lacks_space_for_snapshot: bool,
    /// Warnings about disks and links, which `explain` appends to its facts.
    pub warnings: Vec<Fact>,
    /// The connection error for each member that is not connected.
    pub link_errors: BTreeMap<NodeName, String>,
    /// For other members, how long their current disk sync has been running.
    pub running_syncs: BTreeMap<NodeName, Duration>,
    /// The address of a seed node that claims to be in this cluster, but has a key that this node
    /// does not know.
    pub unknown_member: Option<String>,
    /// If set, the node is reported as not ready for this reason, whatever its protocols say. The
    /// daemon sets it while it is stopping, or has taken itself out of service (self-fencing).
    pub out_of_service: Option<String>,
}

impl HostFacts {
    /// Builds the answer to `explain` from the given parts, and adds this host's warnings. `next`
    /// is the advice for the operator.
    pub fn explanation(
        &self,
        ok: bool,
        verdict: String,
        mut facts: Vec<Fact>,
        mut next: Option<String>,
    ) -> Explain {
        // If requests fail and the leader's snapshot did not fit on this node's disk, advise
        // freeing space instead of `next`.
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

    /// Builds the `explain` fact for `peer` from its description `is`. If the peer is not `ok`, the
    /// error of its link is appended.
    pub(crate) fn peer_fact(&self, peer: &PeerStatus, (is, ok): (String, bool)) -> Fact {
        let is = match self.link_errors.get(&peer.name).filter(|_| !ok) {
            Some(error) => format!("{is}: {error}"),
            None => is,
        };
        Fact { what: format!("peer {}", peer.name), is, ok }
    }
}
