//! The state of each connected peer, and how many of each node's writes have arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::identity::{Incarnation, NodeId, NodeName};

use crate::modes::broadcast::doubt::Doubt;
use crate::modes::broadcast::invariants::require;
use crate::modes::broadcast::message::{ComparisonReport, Heard};
use crate::modes::broadcast::repair::RepairBackoff;

/// A connected peer.
#[derive(Debug, Clone)]
pub(super) struct BroadcastPeer {
    pub(super) name: NodeName,
    pub(super) incarnation: Incarnation,
    /// Whether the peer serves clients, according to its last heartbeat.
    pub(super) ready: bool,
    /// The number of the peer's latest write when this connection began; all later writes arrive on
    /// the connection. `None` until the first heartbeat.
    pub(super) subscribed_at: Option<u64>,
    /// Whether the peer's last heartbeat had the same hash of the member list as this node.
    pub(super) same_members: bool,
    /// A hash of a set of nodes: the peer itself, and all that are connected to it. Taken from the
    /// peer's last heartbeat.
    pub(super) mesh: u64,
    pub(super) disk_full: bool,
    /// Set if the peer reports that it may lack keys.
    ///
    /// Suppose the peer restarts while the only member that has the keys is unreachable. It then
    /// begins to serve clients without them. Nodes that copy its keys inherit this value.
    pub(super) doubt: Option<Doubt>,
    /// Whether this node has already fetched the peer's keys to fill possible gaps in its own.
    ///
    /// It is reset when the field `doubt` changes, because the peer may then have gained keys that
    /// it lacked.
    pub(super) is_merged: bool,
    /// A hash of the peer's last heartbeat. This node sends the hash back as an acknowledgement.
    pub(super) digest: u64,
    /// The heartbeat hash that the peer last sent back as an acknowledgement. While it differs from
    /// the hash of this node's current heartbeat, the peer needs another heartbeat.
    pub(super) acknowledged: u64,
    pub(super) report: ComparisonReport,
    /// Whether the hash of the peer's keys, when the peer last reported it, differed from the hash
    /// of this node's keys.
    pub(super) had_other_hash: bool,
    /// The number of the last round of comparing keys in which this peer's hash was checked against
    /// this node's. It ensures that each round is evaluated only once.
    pub(super) evaluated_round: u64,
    pub(super) agreement: CopyAgreement,
    pub(super) backoff: RepairBackoff,
}

/// Whether a peer's copy of the keys is known to equal this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyAgreement {
    Unknown,
    Verified,
    Differs,
}

impl BroadcastPeer {
    /// Creates the state of a peer that has sent no heartbeat yet.
    pub(super) fn new(name: NodeName, incarnation: Incarnation) -> Self {
        Self {
            name,
            incarnation,
            ready: false,
            subscribed_at: None,
            same_members: false,
            mesh: 0,
            disk_full: false,
            doubt: None,
            is_merged: false,
            digest: 0,
            acknowledged: 0,
            report: ComparisonReport::default(),
            had_other_hash: false,
            evaluated_round: 0,
            agreement: CopyAgreement::Unknown,
            backoff: RepairBackoff::default(),
        }
    }

    pub(super) fn is_verified(&self) -> bool {
        self.agreement == CopyAgreement::Verified
    }

    /// Records that the peer's copy has proved equal to this node's, and resets the repair backoff.
    pub(super) fn verify(&mut self) {
        self.agreement = CopyAgreement::Verified;
        self.backoff = RepairBackoff::default();
    }
}

/// The connected peers of a broadcast-mode node (`links`), and how many writes it has received and
/// missed from each peer (`heard`). The counts are kept after a peer disconnects.
///
/// Invariants: `all` lists exactly the ids in `links`. In each entry of `heard`, `missed <=
/// number`.
#[derive(Debug, Default)]
pub(super) struct BroadcastPeers {
    links: BTreeMap<NodeId, BroadcastPeer>,
    all: Arc<[NodeId]>,
    heard: BTreeMap<NodeId, Heard>,
}

impl BroadcastPeers {
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        require(self.all.iter().eq(self.links.keys()), "writes go to exactly the connected peers")?;
        let are_counts_valid = self.heard.values().all(|heard| heard.missed <= heard.number);
        require(are_counts_valid, "no more writes of a peer are missed than it has made")
    }

    pub(super) fn connect(&mut self, peer: NodeId, link: BroadcastPeer) {
        self.links.insert(peer, link);
        self.all = self.links.keys().copied().collect();
    }

    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.links.remove(&peer);
        self.all = self.links.keys().copied().collect();
    }

    pub(super) fn get(&self, peer: NodeId) -> Option<&BroadcastPeer> {
        self.links.get(&peer)
    }

    pub(super) fn get_mut(&mut self, peer: NodeId) -> Option<&mut BroadcastPeer> {
        self.links.get_mut(&peer)
    }

    /// All connected peers: the receivers of each write.
    pub(super) fn all(&self) -> &Arc<[NodeId]> {
        &self.all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &BroadcastPeer)> {
        self.links.iter().map(|(peer, link)| (*peer, link))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut BroadcastPeer> {
        self.links.values_mut()
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = NodeId> {
        self.iter().filter(|(_, link)| link.ready).map(|(peer, _)| peer)
    }

    pub(super) fn heard(&self) -> &BTreeMap<NodeId, Heard> {
        &self.heard
    }

    /// The highest write number of `peer` that this node knows of; 0 if it knows none.
    pub(super) fn latest_write(&self, peer: NodeId) -> u64 {
        self.heard.get(&peer).map_or(0, |heard| heard.number)
    }

    /// How many writes of `peer` this node has missed, and has not yet repaired.
    pub(super) fn missed(&self, peer: NodeId) -> u64 {
        self.heard.get(&peer).map_or(0, |heard| heard.missed)
    }

    /// Records that the write with the sequence number `number` has arrived from `peer`. Returns
    /// how many writes were missed between the previous one and this one. Returns `None` if the
    /// write must be ignored: it is a duplicate, or arrived after a later write.
    pub(super) fn record_write(&mut self, peer: NodeId, number: u64) -> Option<u64> {
        let heard = self.counts_of_connected(peer)?;
        if number <= heard.number {
            return None;
        }
        let missed = number - heard.number - 1;
        heard.missed += missed;
        heard.number = number;
        Some(missed)
    }

    /// Records that `peer` has made `number` writes, as its heartbeat reports. Those writes were
    /// sent before the heartbeat, so any that have not arrived are lost. Returns how many writes
    /// were newly found to be lost.
    pub(super) fn record_write_count(&mut self, peer: NodeId, number: u64) -> u64 {
        let Some(heard) = self.counts_of_connected(peer) else { return 0 };
        let missed = number.saturating_sub(heard.number);
        heard.missed += missed;
        heard.number += missed;
        missed
    }

    /// Returns the counts of the writes received and missed from `peer`, or `None` if it is not
    /// connected. The counts start again at zero when the peer restarts.
    fn counts_of_connected(&mut self, peer: NodeId) -> Option<&mut Heard> {
        let incarnation = self.links.get(&peer)?.incarnation;
        let fresh = Heard { incarnation, number: 0, missed: 0 };
        let heard = self.heard.entry(peer).or_insert(fresh);
        if heard.incarnation != incarnation {
            *heard = fresh;
        }
        Some(heard)
    }

    /// Updates the count of writes that this node has missed from each peer, after it has merged
    /// another node's keys. Any write that this donor had is no longer missing.
    ///
    /// `before` has this node's counts when the transfer began, and `theirs` has the donor's.
    /// `was_cleared` says that this node emptied its store for the transfer.
    pub(super) fn deduct_supplied_writes(
        &mut self,
        before: &BTreeMap<NodeId, Heard>,
        theirs: &BTreeMap<NodeId, Heard>,
        was_cleared: bool,
    ) {
        for (peer, theirs) in theirs {
            let is_connected = self.links.contains_key(peer);
            let ours = self.heard.entry(*peer).or_insert(*theirs);
            // No writes arrive directly from a disconnected peer. So adopt the donor's counts for
            // it if they are newer, or if this node now has only the donor's keys.
            let is_later = (ours.incarnation, ours.number) < (theirs.incarnation, theirs.number)
                || was_cleared && ours.incarnation == theirs.incarnation;
            if !is_connected && is_later {
                *ours = *theirs;
                continue;
            }
            let Some(before) = before.get(peer) else { continue };
            if [theirs.incarnation, before.incarnation] == [ours.incarnation; 2] {
                let still_missed = theirs.missed + before.number.saturating_sub(theirs.number);
                // Split this node's missed writes in two. Those missed since the transfer began may
                // not be in it, so they all still count. Of the earlier ones, at most
                // `still_missed` remain: the donor lacked those too.
                //
                // The subtraction saturates, because a merge with another peer may have lowered
                // `ours.missed` meanwhile.
                let missed_since = ours.missed.saturating_sub(before.missed);
                ours.missed = missed_since + (ours.missed - missed_since).min(still_missed);
            }
        }
    }

    /// Records that no write of `peer` is missing, because its copy now equals this node's.
    pub(super) fn clear_missed_writes(&mut self, peer: NodeId) {
        if let Some(heard) = self.heard.get_mut(&peer) {
            heard.missed = 0;
        }
    }

    /// Forgets how many writes were received and missed from peers that are neither connected nor
    /// `known`. This limits memory.
    pub(super) fn forget_all_but(&mut self, known: impl Fn(NodeId) -> bool) {
        self.heard.retain(|peer, _| self.links.contains_key(peer) || known(*peer));
    }

    /// For each connected peer that has sent a heartbeat: how many writes it had made when the
    /// connection began. All its later writes are sent to this node directly.
    pub(super) fn subscribed(&self) -> BTreeMap<NodeId, Heard> {
        let heard = |(peer, link): (NodeId, &BroadcastPeer)| {
            let incarnation = link.incarnation;
            let number = link.subscribed_at?;
            Some((peer, Heard { incarnation, number, missed: 0 }))
        };
        self.iter().filter_map(heard).collect()
    }

    pub(super) fn connected(&self) -> BTreeMap<NodeId, Incarnation> {
        self.iter().map(|(peer, link)| (peer, link.incarnation)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(incarnation: u64) -> (BroadcastPeers, NodeId) {
        let peer = NodeId(7);
        let mut links = BroadcastPeers::default();
        links.connect(peer, link(incarnation));
        (links, peer)
    }

    fn link(incarnation: u64) -> BroadcastPeer {
        BroadcastPeer::new("b".parse().expect("a name"), Incarnation(incarnation))
    }

    /// S9: a reconnect neither repeats nor reorders what is applied.
    #[test]
    fn a_number_counts_once_and_a_gap_is_noted() {
        let (mut links, peer) = connected(1);
        assert_eq!(links.record_write(peer, 1), Some(0));
        assert_eq!(links.record_write(peer, 1), None);
        assert_eq!(links.record_write(peer, 4), Some(2));
        links.disconnect(peer);
        links.connect(peer, link(1));
        assert_eq!(links.record_write(peer, 3), None);
        assert_eq!(links.record_write_count(peer, 6), 2);
        assert_eq!(links.missed(peer), 4);
    }

    /// A donor that has heard less of an absent peer does not set this node back.
    #[test]
    fn a_repair_never_forgets_what_was_heard() {
        let (mut links, peer) = connected(1);
        links.record_write(peer, 5);
        links.disconnect(peer);
        let theirs = Heard { incarnation: Incarnation(1), number: 3, missed: 0 };
        let before = links.heard().clone();
        links.deduct_supplied_writes(&before, &BTreeMap::from([(peer, theirs)]), false);
        assert_eq!(
            links.heard()[&peer],
            Heard { incarnation: Incarnation(1), number: 5, missed: 2 }
        );
        links.deduct_supplied_writes(&before, &BTreeMap::from([(peer, theirs)]), true);
        assert_eq!(links.heard()[&peer], theirs);
    }

    /// Another sync may supply missed writes during a session: they are subtracted only once.
    #[test]
    fn what_two_donors_make_good_is_forgiven_once() {
        let (mut links, peer) = connected(1);
        links.record_write(peer, 5);
        let before = links.heard().clone();
        let theirs = Heard { incarnation: Incarnation(1), number: 5, missed: 0 };
        links.deduct_supplied_writes(&before, &BTreeMap::from([(peer, theirs)]), false);
        links.record_write(peer, 7);
        links.deduct_supplied_writes(&before, &BTreeMap::from([(peer, theirs)]), false);
        assert!(links.missed(peer) <= 1, "{}", links.missed(peer));
    }

    #[test]
    fn a_restarted_peer_counts_from_one_again() {
        let (mut links, peer) = connected(1);
        links.record_write(peer, 9);
        links.connect(peer, link(2));
        assert_eq!(links.record_write(peer, 1), Some(0));
        assert_eq!(links.missed(peer), 0);
    }
}
