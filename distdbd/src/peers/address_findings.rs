//! The advertised addresses that can't be reached, for `health` and `explain`: this node's own, and
//! those of other members. [`crate::connect::address_monitor`] describes the checks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use common::cluster::members::Member;
use distdb_protocol::identity::NodeId;
use tokio::time::Instant;

/// An address is reported as unreachable after this many failures. A single one may be due to lost
/// packets.
const REPORTED_FAILURES: u32 = 2;

/// How long a failure to reach a member's advertised address is remembered.
///
/// A running member with a bad address causes new failures, which renew the record. If none comes
/// in this time, the member has probably just stopped, so its address is no longer reported.
const KEPT_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(crate) struct AddressFindings(Arc<Mutex<Findings>>);

#[derive(Debug, Default)]
struct Findings {
    own: Option<String>,
    unchecked: Option<IpAddr>,
    better: Option<BetterAddress>,
    members: BTreeMap<NodeId, FailedAddress>,
}

/// An address that this node would rather advertise than its current one. It switches only once all
/// members have been able to reach it there for some time.
#[derive(Debug, Clone)]
pub(crate) struct BetterAddress {
    /// Alternative addresses to list in join tokens. The first is the address that this node wants
    /// to switch to, once all members have reached it there. The rest are its `--join` addresses,
    /// which are probably in the same network.
    pub(crate) addresses: Vec<String>,
    /// Why the node does not advertise its preferred address, as a sentence for the operator.
    pub(crate) obstacle: String,
}

/// An address at which this node has failed to reach a running member.
#[derive(Debug)]
struct FailedAddress {
    address: String,
    /// The member's epoch when it announced `address`. The epoch counts a member's starts and
    /// address changes, so it shows whether this address is newer than the one in this node's
    /// member list.
    epoch: u64,
    failures: u32,
    failed_at: Instant,
}

impl AddressFindings {
    /// Describes the problem with this node's advertised address, for `health` and `explain`.
    /// `None` if no problem is known.
    pub(crate) fn own(&self) -> Option<String> {
        self.lock().own.clone()
    }

    pub(crate) fn set_own(&self, finding: Option<String>) {
        let before = std::mem::replace(&mut self.lock().own, finding.clone());
        if let Some(finding) = finding.filter(|text| Some(text) != before.as_ref()) {
            tracing::warn!("{finding}");
        }
    }

    /// This node's automatically detected address, as long as no peer has confirmed that it can
    /// reach it.
    pub(crate) fn unchecked(&self) -> Option<IpAddr> {
        self.lock().unchecked
    }

    pub(crate) fn set_unchecked(&self, address: Option<IpAddr>) {
        self.lock().unchecked = address;
    }

    pub(crate) fn better(&self) -> Option<BetterAddress> {
        self.lock().better.clone()
    }

    pub(crate) fn set_better(&self, better: Option<BetterAddress>) {
        self.lock().better = better;
    }

    pub(crate) fn on_reached(&self, node: NodeId, address: &str) {
        self.lock().members.retain(|id, failed| *id != node || failed.address != address);
    }

    pub(crate) fn on_failed(&self, node: NodeId, address: &str, epoch: u64) {
        let members = &mut self.lock().members;
        let earlier = members.get(&node).filter(|failed| failed.address == address);
        let failures = earlier.map_or(1, |failed| failed.failures.saturating_add(1));
        let address = address.to_owned();
        let failed_at = Instant::now();
        members.insert(node, FailedAddress { address, epoch, failures, failed_at });
    }

    /// Whether the last attempt to reach a member at this address has failed.
    pub(crate) fn has_failed(&self, node: NodeId, address: &str) -> bool {
        self.lock().members.get(&node).is_some_and(|failed| failed.address == address)
    }

    /// The address that `member` advertises, if this node has repeatedly failed to reach it there.
    pub(crate) fn unreachable(&self, member: &Member) -> Option<String> {
        let findings = self.lock();
        let failed = findings.members.get(&member.id)?;
        let is_current = failed.address == member.address || failed.epoch > member.epoch;
        (is_current && failed.failures >= REPORTED_FAILURES).then(|| failed.address.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Findings> {
        let mut findings = self.0.lock().expect("no holder panics");
        findings.members.retain(|_, failed| failed.failed_at.elapsed() < KEPT_FOR);
        findings
    }
}
