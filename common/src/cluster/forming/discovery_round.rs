//! One discovery round of a node that has no cluster: which addresses it must contact, and what
//! they have answered.

use std::collections::BTreeMap;

use crate::cluster::capacity::MEMBERS_MAX;
use crate::cluster::forming::{
    BootstrapContact, BootstrapIntent, BootstrapWaitReason, ClusterFormationPhase,
    DiscoveryNodeInfo, SecretAcceptance, Verdict,
};

/// The most addresses that a node contacts in one attempt to discover its cluster. It exceeds the
/// member limit because a machine may have several addresses.
const ADDRESSES_MAX: usize = 4 * MEMBERS_MAX;

/// One discovery round, in which a node without a cluster asks other nodes about theirs. It holds
/// the addresses to contact, and the answer from each.
///
/// Invariant: an address that has not answered counts as unreachable.
#[derive(Debug)]
pub struct Round {
    own: DiscoveryNodeInfo,
    intent: BootstrapIntent,
    results: BTreeMap<String, (DiscoveryAddressSource, DiscoveryProbeResult)>,
    unasked: Vec<String>,
}

/// How this node learned of an address that it contacts during cluster discovery. The source
/// decides whether the node may create a cluster while that address does not answer. Later variants
/// are stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DiscoveryAddressSource {
    /// The address of a node in `--initial-members`. Creating the cluster automatically needs an
    /// answer from that node, but any of its addresses will do.
    InitialMember,
    /// An address from `--join`. If it does not answer, `init` requires `--force`.
    Seed,
    /// The address of a node that tries to create the cluster. If it does not answer, this node
    /// creates a cluster only on `init --force`.
    Candidate,
}

/// The result of contacting one address during discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoveryProbeResult {
    /// The address belongs to another node that knows the cluster secret. That node has described
    /// itself, and listed further nodes to contact.
    Node(DiscoveryNodeInfo, Vec<BootstrapContact>),
    Itself,
    /// The address belongs to a node that does not know this node's cluster secret.
    Stranger {
        has_cluster: bool,
    },
    /// No answer arrived, for this reason.
    Unreachable(String),
}

impl Round {
    pub(super) fn new<'a>(
        own: DiscoveryNodeInfo,
        intent: BootstrapIntent,
        contacts: impl Iterator<Item = &'a BootstrapContact>,
    ) -> Self {
        let mut round = Self { own, intent, results: BTreeMap::new(), unasked: Vec::new() };
        for contact in contacts {
            round.add_contact(contact.clone());
        }
        round
    }

    /// Returns the description of this node that it sends to other nodes in this discovery round.
    pub fn card(&self) -> &DiscoveryNodeInfo {
        &self.own
    }

    /// Returns how many addresses this discovery round has, whether or not they were contacted yet.
    pub fn size(&self) -> usize {
        self.results.len()
    }

    /// Adds a seed: an address from `--join`.
    pub fn add_seed(&mut self, address: String) {
        self.add(address, DiscoveryAddressSource::Seed);
    }

    /// Adds a host name from `--join` that could not be resolved. It counts as an unreachable seed.
    pub fn add_unresolved(&mut self, name: String, reason: String) {
        self.results
            .entry(name)
            .or_insert((DiscoveryAddressSource::Seed, DiscoveryProbeResult::Unreachable(reason)));
    }

    /// Takes the next address to contact in this discovery round. `None` is not final, because an
    /// answer that arrives later may add more addresses.
    pub fn take_unasked(&mut self) -> Option<String> {
        self.unasked.pop()
    }

    /// Records the result of contacting `address`. If the answer names further nodes, they are
    /// queued to be contacted in this discovery round.
    pub fn record(&mut self, address: &str, mut result: DiscoveryProbeResult) {
        if let DiscoveryProbeResult::Node(_, contacts) = &mut result {
            for contact in std::mem::take(contacts) {
                self.add_contact(contact);
            }
        }
        if let Some((_, known)) = self.results.get_mut(address) {
            *known = result;
        }
    }

    pub(super) fn intent(&self) -> BootstrapIntent {
        self.intent
    }

    /// Iterates over the other nodes that have answered, each with the address that was contacted.
    pub(super) fn node_infos(&self) -> impl Iterator<Item = (&String, &DiscoveryNodeInfo)> {
        self.results.iter().filter_map(|(address, (_, result))| {
            if let DiscoveryProbeResult::Node(info, _) = result {
                Some((address, info))
            } else {
                None
            }
        })
    }

    /// Decides whether to join or to wait, if this discovery round has found existing clusters.
    /// Returns `None` if it has found none.
    ///
    /// If the only clusters found use a different secret, this node waits instead of creating its
    /// own. Such clusters are ignored once a cluster with this node's secret is found.
    pub(super) fn about_clusters(&self) -> Option<Verdict> {
        let mut clusters = BTreeMap::new();
        let mut accepting = Vec::new();
        let mut is_removed = false;
        for (address, info) in self.node_infos() {
            let ClusterFormationPhase::Member(cluster, acceptance) = info.standing else {
                continue;
            };
            clusters.entry(cluster).or_insert_with(|| format!("{cluster} at {address}"));
            accepting.extend((acceptance == SecretAcceptance::Accepted).then(|| address.clone()));
            is_removed |= acceptance == SecretAcceptance::Removed;
        }
        let Some(&cluster) = clusters.keys().next() else {
            let foreign = DiscoveryProbeResult::Stranger { has_cluster: true };
            let (address, _) = self.results.iter().find(|(_, (_, result))| *result == foreign)?;
            return Some(Verdict::Wait(BootstrapWaitReason::WrongSecret(address.clone())));
        };
        Some(Verdict::Wait(if clusters.len() > 1 {
            BootstrapWaitReason::Clusters(clusters.into_values().collect::<Vec<_>>().join(", "))
        } else if is_removed {
            BootstrapWaitReason::RemovedSecret
        } else if accepting.is_empty() {
            BootstrapWaitReason::UnknownSecret(cluster)
        } else {
            return Some(Verdict::Join(cluster, accepting));
        }))
    }

    /// Describes one address that gave no valid answer in this discovery round, if any. Considers
    /// the addresses of `--join`, and those of nodes that are trying to create the cluster.
    pub(super) fn silent_seed(&self) -> Option<String> {
        self.silent(DiscoveryAddressSource::Seed)
    }

    /// Describes one node that was trying to create the cluster and gave no valid answer in this
    /// discovery round, if any. That node may have created a cluster by now.
    pub(super) fn silent_candidate(&self) -> Option<String> {
        self.silent(DiscoveryAddressSource::Candidate)
    }

    /// Returns a message for the operator about one address that gave no usable answer during
    /// cluster discovery.
    ///
    /// `least` selects the addresses to consider. `Candidate` means the nodes that try to create
    /// the cluster, and `Seed` adds the `--join` addresses.
    fn silent(&self, least: DiscoveryAddressSource) -> Option<String> {
        let needed = self.results.iter().filter(|(_, (source, _))| *source >= least);
        let described = needed.filter_map(|(address, (_, result))| match result {
            DiscoveryProbeResult::Node(..) | DiscoveryProbeResult::Itself => None,
            DiscoveryProbeResult::Stranger { .. } => {
                Some((0, format!("{address} has a different secret")))
            }
            DiscoveryProbeResult::Unreachable(why) => {
                Some((1, format!("{address} is unreachable: {why}")))
            }
        });
        // Report a node with a different secret before an unreachable one, because waiting does not
        // fix a wrong secret.
        described.min().map(|(_, text)| text)
    }

    fn add_contact(&mut self, BootstrapContact { node, address, was_candidate }: BootstrapContact) {
        if node != self.own.node {
            self.add(
                address,
                if was_candidate {
                    DiscoveryAddressSource::Candidate
                } else {
                    DiscoveryAddressSource::InitialMember
                },
            );
        }
    }

    fn add(&mut self, address: String, source: DiscoveryAddressSource) {
        if let Some((known, _)) = self.results.get_mut(&address) {
            *known = source.max(*known);
        } else if self.results.len() < ADDRESSES_MAX {
            let unanswered = DiscoveryProbeResult::Unreachable("it has not answered".to_owned());
            self.results.insert(address.clone(), (source, unanswered));
            self.unasked.push(address);
        } else {
            let skipped =
                DiscoveryProbeResult::Unreachable(format!("only {ADDRESSES_MAX} are asked"));
            self.results.insert(
                "a further address".to_owned(),
                (DiscoveryAddressSource::Candidate, skipped),
            );
        }
    }
}
