//! The connected peers, and the heartbeats that keep them connected until probes take over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::hello::Hello;
use crate::cluster::membership::{Membership, MembershipAction, MembershipEvent, MembershipGossip};
use crate::cluster::probing::PeerTiming;
use crate::identity::NodeId;
use crate::observe::Event;
use crate::time::Time;

/// For so many election timeouts, a node whose messages wait for its disk keeps its links.
const SAVING_TIMEOUTS_MAX: u32 = 10;

/// A connected peer.
#[derive(Debug)]
pub(super) struct MemberLink {
    /// Where the peer can be dialled.
    address: String,
    /// The newest version that the peer knows.
    pub(super) version: u32,
    pace: PeerTiming,
    /// Whether its last heartbeat showed that it has saved the members that this node knows.
    pub(super) same_members: bool,
}

/// The connected peers, and when earlier ones were last heard.
///
/// Invariant: `all` has the keys of `links`.
#[derive(Debug, Default)]
pub(super) struct MemberLinks {
    links: BTreeMap<NodeId, MemberLink>,
    all: Arc<[NodeId]>,
    contact: BTreeMap<NodeId, Time>,
    /// When the last link to each member ended, or else when this node heard of it.
    unlinked: BTreeMap<NodeId, Time>,
    /// The number of links that have ended.
    ended: u64,
}

impl MemberLinks {
    fn connect(&mut self, now: Time, peer: NodeId, link: MemberLink) {
        self.links.insert(peer, link);
        self.contact.insert(peer, now);
        self.all = self.links.keys().copied().collect();
    }

    /// Returns whether it was connected.
    fn disconnect(&mut self, peer: NodeId) -> bool {
        let was_connected = self.links.remove(&peer).is_some();
        if was_connected {
            self.all = self.links.keys().copied().collect();
            self.ended += 1;
        }
        was_connected
    }

    pub(super) fn get(&self, peer: NodeId) -> Option<&MemberLink> {
        self.links.get(&peer)
    }

    pub(super) fn all(&self) -> &Arc<[NodeId]> {
        &self.all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &MemberLink)> {
        self.links.iter().map(|(peer, link)| (*peer, link))
    }

    /// The members have changed, and no peer is known to have the change.
    pub(super) fn mark_members_stale(&mut self) {
        for link in self.links.values_mut() {
            link.same_members = false;
        }
    }

    /// Forgets peers that are neither connected nor `known`, to limit the memory they take.
    pub(super) fn forget_all_but(&mut self, known: impl Fn(NodeId) -> bool) {
        self.contact.retain(|peer, _| self.links.contains_key(peer) || known(*peer));
        self.unlinked.retain(|peer, _| known(*peer));
    }
}

impl Membership {
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(peer).is_some()
    }

    /// Where a connected peer can be dialled.
    pub(crate) fn address_of(&self, peer: NodeId) -> Option<&str> {
        self.links.get(peer).map(|link| link.address.as_str())
    }

    /// The connected peers.
    pub(crate) fn peers(&self) -> &[NodeId] {
        self.links.all()
    }

    /// The number of links that have ended. While it stays the same, no peer has left.
    pub(crate) fn links_ended(&self) -> u64 {
        self.links.ended
    }

    /// Records a sign of life of a peer, in whatever mode its message was.
    pub(crate) fn touch(&mut self, now: Time, peer: NodeId) {
        self.links.contact.insert(peer, now);
    }

    /// How long `peer` has been silent.
    pub(crate) fn silence(&self, now: Time, peer: NodeId) -> Option<Duration> {
        self.links.contact.get(&peer).map(|last| now.since(*last))
    }

    /// For how long this node has been without a link to a member that is not connected.
    pub(crate) fn absence(&mut self, now: Time, member: NodeId) -> Duration {
        now.since(*self.links.unlinked.entry(member).or_insert(now))
    }

    /// Starts the clocks of [`Self::absence`] for new members.
    pub(super) fn note_absent(&mut self, now: Time) {
        for member in self.members.iter() {
            self.links.unlinked.entry(member.id).or_insert(now);
        }
    }

    /// A peer is connected. First of all it is sent the members: a node that joins must know whom
    /// to connect to before it syncs. Returns whether the link is kept. Spec: Link.
    pub(crate) fn on_peer_up(&mut self, now: Time, hello: &Hello) -> bool {
        let peer = hello.node;
        let name = hello.name.clone();
        if self.is_name_in_use(hello) {
            self.observe(Event::NameTaken { id: peer, name });
            self.actions.push(MembershipAction::Disconnect(peer));
            return false;
        }
        self.observe(Event::Link { peer, name, incarnation: hello.incarnation });
        let link = MemberLink {
            address: hello.address.clone(),
            version: hello.protocol_max,
            pace: self.pace_of(hello),
            same_members: false,
        };
        self.links.connect(now, peer, link);
        self.send_version(hello);
        self.greet(hello.clone());
        self.send(peer, MembershipGossip::Members(self.members.clone()));
        true
    }

    /// A peer was disconnected. Spec: Unlink.
    pub(crate) fn on_peer_down(&mut self, now: Time, peer: NodeId, reason: &'static str) {
        if self.links.disconnect(peer) {
            self.links.unlinked.insert(peer, now);
            self.observe(Event::Unlink { peer, reason });
            self.actions.push(MembershipAction::Notify(now, MembershipEvent::Unlinked(peer)));
        }
    }

    /// Ends a link.
    pub(crate) fn close(&mut self, now: Time, peer: NodeId, reason: &'static str) {
        self.actions.push(MembershipAction::Disconnect(peer));
        self.on_peer_down(now, peer, reason);
    }

    /// A heartbeat has the hash of the members that its sender knows.
    pub(crate) fn on_heartbeat(&mut self, from: NodeId, members: u64) {
        let Some(link) = self.links.links.get_mut(&from) else { return };
        link.same_members = members == self.members.hash();
        if !link.same_members {
            self.send(from, MembershipGossip::Members(self.members.clone()));
        }
    }

    pub(crate) fn on_tick(&mut self, now: Time) {
        if self.beat_due.is_none_or(|due| now < due) {
            return;
        }
        self.beat_due = Some(now.next_beat(self.config.heartbeat_interval));
        self.close_silent(now);
        self.on_round(now);
        let waited = now.since(self.sent_at);
        if (self.is_syncing || self.is_unsaved)
            && waited >= self.config.heartbeat_interval
            && !self.is_stalled(now)
        {
            self.actions.push(MembershipAction::KeepAlive(self.links.all().clone()));
        }
    }

    /// The periodic work, at each heartbeat or at each round of the prober.
    pub(crate) fn on_round(&mut self, now: Time) {
        self.consider_rotation();
        self.actions.push(MembershipAction::Notify(now, MembershipEvent::Beat));
    }

    /// Whether its messages have waited for the disk for so long that peers should give it up.
    pub(crate) fn is_stalled(&self, now: Time) -> bool {
        (self.is_syncing || self.is_unsaved)
            && now.since(self.sent_at) >= self.config.election_timeout * SAVING_TIMEOUTS_MAX
    }

    /// Ends the heartbeats for good. Returns the connected peers.
    pub(crate) fn begin_probing(&mut self) -> Vec<(NodeId, PeerTiming)> {
        self.is_probed = true;
        self.is_roster_due = true;
        self.beat_due = None;
        self.links.iter().map(|(peer, link)| (peer, link.pace)).collect()
    }

    pub(crate) fn pace_of(&self, hello: &Hello) -> PeerTiming {
        let silence_max = hello.patience(self.config.election_timeout);
        PeerTiming { interval: hello.heartbeat.min(silence_max), silence_max }
    }

    /// Whether a connected peer is known to have the members that this node has.
    pub(crate) fn is_settled(&self, peer: NodeId) -> bool {
        self.links.get(peer).is_some_and(|link| link.same_members)
    }

    /// Whether the program of a connected peer knows this version.
    pub(crate) fn knows_version(&self, peer: NodeId, version: u32) -> bool {
        self.links.get(peer).is_some_and(|link| link.version >= version)
    }

    fn close_silent(&mut self, now: Time) {
        // If this node was paused, messages that peers sent meanwhile are still unread.
        let was_stopped = now.since(self.looked_at) > self.config.election_timeout / 2;
        self.looked_at = now;
        let is_silent = |(peer, link): &(NodeId, &MemberLink)| {
            !was_stopped
                && self.silence(now, *peer).is_some_and(|silence| silence > link.pace.silence_max)
        };
        let dead: Vec<_> = self.links.iter().filter(is_silent).map(|(peer, _)| peer).collect();
        self.give_up(now, &dead);
    }

    /// Ends the links of peers that have been silent for too long.
    pub(crate) fn give_up(&mut self, now: Time, silent: &[NodeId]) {
        for peer in silent {
            self.close(now, *peer, "no contact for an election timeout");
        }
    }
}
