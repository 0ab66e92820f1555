//! One round of an empty node: whom it has to ask, and what they have answered.

use std::collections::BTreeMap;

use crate::cluster::capacity::MEMBERS_MAX;
use crate::cluster::forming::{
    Acceptance, Contact, Intent, NodeInfo, Standing, Verdict, WaitReason,
};

/// The most addresses of a round. A machine may have several.
const ADDRESSES_MAX: usize = 4 * MEMBERS_MAX;

/// The answers at each address.
///
/// Invariant: an address that has not answered counts as unreachable.
#[derive(Debug)]
pub struct Round {
    own: NodeInfo,
    intent: Intent,
    sightings: BTreeMap<String, (Source, ProbeResult)>,
    unasked: Vec<String>,
}

/// Why an address is asked. The later, the more its silence matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    InitialMember,
    Seed,
    Candidate,
}

/// What was found at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// Another node that has proved the secret.
    Node(NodeInfo, Vec<Contact>),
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
        own: NodeInfo,
        intent: Intent,
        contacts: impl Iterator<Item = &'a Contact>,
    ) -> Self {
        let mut round = Self { own, intent, sightings: BTreeMap::new(), unasked: Vec::new() };
        contacts.for_each(|contact| round.add_contact(contact.clone()));
        round
    }

    /// The card that this node asks with.
    pub fn card(&self) -> &NodeInfo {
        &self.own
    }

    /// The number of its addresses.
    pub fn size(&self) -> usize {
        self.sightings.len()
    }

    /// Adds an address of `--join`.
    pub fn add_seed(&mut self, address: String) {
        self.add(address, Source::Seed);
    }

    /// Adds a name of `--join` that has no addresses.
    pub fn add_unresolved(&mut self, name: String, reason: String) {
        self.sightings.entry(name).or_insert((Source::Seed, ProbeResult::Unreachable(reason)));
    }

    /// The next address to ask. Answers may add more.
    pub fn take_unasked(&mut self) -> Option<String> {
        self.unasked.pop()
    }

    /// An address has answered, or failed to.
    pub fn record(&mut self, address: &str, mut sighting: ProbeResult) {
        if let ProbeResult::Node(_, contacts) = &mut sighting {
            std::mem::take(contacts).into_iter().for_each(|contact| self.add_contact(contact));
        }
        if let Some((_, known)) = self.sightings.get_mut(address) {
            *known = sighting;
        }
    }

    pub(super) fn intent(&self) -> Intent {
        self.intent
    }

    /// The other nodes, with the addresses at which they were asked.
    pub(super) fn cards(&self) -> impl Iterator<Item = (&String, &NodeInfo)> {
        self.sightings.iter().filter_map(|(address, (_, sighting))| {
            if let ProbeResult::Node(card, _) = sighting { Some((address, card)) } else { None }
        })
    }

    /// `None` if no node has a cluster. A stranger's word prevents a creation, but not a join.
    pub(super) fn about_clusters(&self) -> Option<Verdict> {
        let (mut clusters, mut accepting, mut is_removed) = (BTreeMap::new(), Vec::new(), false);
        for (address, card) in self.cards() {
            let Standing::Member(cluster, acceptance) = card.standing else { continue };
            clusters.entry(cluster).or_insert_with(|| format!("{cluster} at {address}"));
            accepting.extend((acceptance == Acceptance::Accepted).then(|| address.clone()));
            is_removed |= acceptance == Acceptance::Removed;
        }
        let Some(&cluster) = clusters.keys().next() else {
            let foreign = ProbeResult::Stranger { has_cluster: true };
            let (address, _) = self.sightings.iter().find(|(_, (_, it))| *it == foreign)?;
            return Some(Verdict::Wait(WaitReason::WrongSecret(address.clone())));
        };
        Some(Verdict::Wait(if clusters.len() > 1 {
            WaitReason::Clusters(clusters.into_values().collect::<Vec<_>>().join(", "))
        } else if is_removed {
            WaitReason::RemovedSecret
        } else if accepting.is_empty() {
            WaitReason::UnknownSecret(cluster)
        } else {
            return Some(Verdict::Join(cluster, accepting));
        }))
    }

    /// Describes a seed or a candidate that has shown no card, if there is one.
    pub(super) fn silent_seed(&self) -> Option<String> {
        self.silent(Source::Seed)
    }

    /// The same only for candidates, which may have created a cluster.
    pub(super) fn silent_candidate(&self) -> Option<String> {
        self.silent(Source::Candidate)
    }

    /// A wrong secret comes first, because waiting does not fix it.
    fn silent(&self, least: Source) -> Option<String> {
        let needed = self.sightings.iter().filter(|(_, (source, _))| *source >= least);
        let described = needed.filter_map(|(address, (_, sighting))| match sighting {
            ProbeResult::Node(..) | ProbeResult::Itself => None,
            ProbeResult::Stranger { .. } => Some((0, format!("{address} has a different secret"))),
            ProbeResult::Unreachable(why) => Some((1, format!("{address} is unreachable: {why}"))),
        });
        described.min().map(|(_, text)| text)
    }

    fn add_contact(&mut self, Contact { node, address, was_candidate }: Contact) {
        if node != self.own.node {
            self.add(
                address,
                if was_candidate { Source::Candidate } else { Source::InitialMember },
            );
        }
    }

    fn add(&mut self, address: String, source: Source) {
        if let Some((known, _)) = self.sightings.get_mut(&address) {
            *known = source.max(*known);
        } else if self.sightings.len() < ADDRESSES_MAX {
            let unanswered = ProbeResult::Unreachable("it has not answered".to_owned());
            self.sightings.insert(address.clone(), (source, unanswered));
            self.unasked.push(address);
        } else {
            let skipped = ProbeResult::Unreachable(format!("only {ADDRESSES_MAX} are asked"));
            self.sightings.insert("a further address".to_owned(), (Source::Candidate, skipped));
        }
    }
}
