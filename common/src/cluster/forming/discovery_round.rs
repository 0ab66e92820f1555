//! One round of an empty node: whom it has to ask, and what they have answered.

use std::collections::BTreeMap;

use crate::cluster::capacity::MEMBERS_MAX;
use crate::cluster::forming::{
    BootstrapContact, BootstrapIntent, BootstrapWaitReason, ClusterFormationPhase,
    DiscoveryNodeInfo, SecretAcceptance, Verdict,
};

/// The most addresses of a round. A machine may have several.
const ADDRESSES_MAX: usize = 4 * MEMBERS_MAX;

/// The answers at each address.
///
/// Invariant: an address that has not answered counts as unreachable.
#[derive(Debug)]
pub struct Round {
    own: DiscoveryNodeInfo,
    intent: BootstrapIntent,
    results: BTreeMap<String, (DiscoveryAddressSource, DiscoveryProbeResult)>,
    unasked: Vec<String>,
}

/// Why an address is asked. The later, the more its silence matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DiscoveryAddressSource {
    InitialMember,
    Seed,
    Candidate,
}

/// What was found at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoveryProbeResult {
    /// Another node that has proved the secret.
    Node(DiscoveryNodeInfo, Vec<BootstrapContact>),
    Itself,
    /// A node that does not know the secret.
    Stranger {
        has_cluster: bool,
    },
    /// With the reason.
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

    /// What this node says about itself in its requests.
    pub fn card(&self) -> &DiscoveryNodeInfo {
        &self.own
    }

    /// The number of its addresses.
    pub fn size(&self) -> usize {
        self.results.len()
    }

    /// Adds an address of `--join`.
    pub fn add_seed(&mut self, address: String) {
        self.add(address, DiscoveryAddressSource::Seed);
    }

    /// Adds a name of `--join` that has no addresses.
    pub fn add_unresolved(&mut self, name: String, reason: String) {
        self.results
            .entry(name)
            .or_insert((DiscoveryAddressSource::Seed, DiscoveryProbeResult::Unreachable(reason)));
    }

    /// The next address to ask. Answers may add more.
    pub fn take_unasked(&mut self) -> Option<String> {
        self.unasked.pop()
    }

    /// An address has answered, or failed to.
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

    /// The other nodes, with the addresses at which they were asked.
    pub(super) fn node_infos(&self) -> impl Iterator<Item = (&String, &DiscoveryNodeInfo)> {
        self.results.iter().filter_map(|(address, (_, result))| {
            if let DiscoveryProbeResult::Node(info, _) = result {
                Some((address, info))
            } else {
                None
            }
        })
    }

    /// `None` if no node has a cluster. A stranger's word prevents a creation, but not a join.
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
            let (address, _) = self.results.iter().find(|(_, (_, it))| *it == foreign)?;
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

    /// Describes a seed or a candidate that has sent no [`DiscoveryNodeInfo`], if there is one.
    pub(super) fn silent_seed(&self) -> Option<String> {
        self.silent(DiscoveryAddressSource::Seed)
    }

    /// Describes a candidate that has not answered, if there is one. It may have created a cluster.
    pub(super) fn silent_candidate(&self) -> Option<String> {
        self.silent(DiscoveryAddressSource::Candidate)
    }

    /// A wrong secret comes first, because waiting does not fix it.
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
