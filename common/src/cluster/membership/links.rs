//! The connected peers, and the heartbeats that keep them connected until probes take over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::cluster::hello::Hello;
use crate::cluster::membership::{Membership, MembershipAction, MembershipEvent, MembershipGossip};
use crate::cluster::probing::PeerTiming;
use crate::observe::Event;

/// How many election timeouts a node may wait for its disk before it lets its peers treat it as
/// failed. While it saves the membership, it holds back its messages and sends only keep-alives.
/// After this limit, it stops those too.
const SAVING_TIMEOUTS_MAX: u32 = 10;

/// A connected peer.
#[derive(Debug)]
pub(super) struct MemberLink {
    /// Where the peer can be dialled.
    address: String,
    /// The newest cluster version that the peer supports.
    pub(super) version: u32,
    pace: PeerTiming,
    /// Whether the peer's last heartbeat showed that it has saved the same member list as this
    /// node.
    pub(super) same_members: bool,
}

/// The connected peers, and when each peer was last heard from.
///
/// Invariant: `all` lists exactly the keys of `links`.
#[derive(Debug, Default)]
pub(super) struct MemberLinks {
    links: BTreeMap<NodeId, MemberLink>,
    all: Arc<[NodeId]>,
    contact: BTreeMap<NodeId, Time>,
    /// When the last link to each member ended. For a member that was never connected, when this
    /// node learned of it.
    unlinked: BTreeMap<NodeId, Time>,
    /// How many links have ended since this node started.
    ended: u64,
}

impl MemberLinks {
    fn connect(&mut self, now: Time, peer: NodeId, link: MemberLink) {
        self.links.insert(peer, link);
        self.contact.insert(peer, now);
        self.all = self.links.keys().copied().collect();
    }

    /// Removes the link to `peer`. Returns whether the peer was connected.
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

    /// Marks every peer as possibly lacking this node's member list. Call this when the list has
    /// changed.
    pub(super) fn mark_members_stale(&mut self) {
        for link in self.links.values_mut() {
            link.same_members = false;
        }
    }

    /// Forgets peers that are neither connected nor `known`, to bound the memory use.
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

    /// Returns how many connections to peers have ended so far. Callers compare two readings to
    /// find out whether a peer has disconnected in between.
    pub(crate) fn links_ended(&self) -> u64 {
        self.links.ended
    }

    /// Records that a message of any kind has arrived from `peer`, which shows that the peer is
    /// alive.
    pub(crate) fn touch(&mut self, now: Time, peer: NodeId) {
        self.links.contact.insert(peer, now);
    }

    /// Returns how long `peer` has been silent, or `None` if this node has not heard from it.
    pub(crate) fn silence(&self, now: Time, peer: NodeId) -> Option<Duration> {
        self.links.contact.get(&peer).map(|last| now.since(*last))
    }

    /// Returns how long this node has had no link to `member`, which must not be connected.
    pub(crate) fn absence(&mut self, now: Time, member: NodeId) -> Duration {
        now.since(*self.links.unlinked.entry(member).or_insert(now))
    }

    /// Starts measuring the [`Self::absence`] of newly learned members.
    pub(super) fn start_absence_timers(&mut self, now: Time) {
        for member in self.members.iter() {
            self.links.unlinked.entry(member.id).or_insert(now);
        }
    }

    /// Handles a new connection to a peer. Returns `false` if the connection must be closed,
    /// because another connected member has the peer's name.
    ///
    /// Sends the member list before any replicated data: a joining node must know whom to connect
    /// to before it starts to catch up. Spec: Link.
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
            version: hello.newest(),
            pace: self.pace_of(hello),
            same_members: false,
        };
        self.links.connect(now, peer, link);
        self.send_version(hello);
        self.merge_hello(hello.clone());
        self.send(peer, MembershipGossip::Members(self.members.clone()));
        true
    }

    /// Handles the loss of the connection to `peer`. Spec: Unlink.
    pub(crate) fn on_peer_down(&mut self, now: Time, peer: NodeId, reason: &'static str) {
        if self.links.disconnect(peer) {
            self.links.unlinked.insert(peer, now);
            self.observe(Event::Unlink { peer, reason });
            self.actions.push(MembershipAction::Notify(now, MembershipEvent::Unlinked(peer)));
        }
    }

    /// Closes the link to `peer`.
    pub(crate) fn close(&mut self, now: Time, peer: NodeId, reason: &'static str) {
        self.actions.push(MembershipAction::Disconnect(peer));
        self.on_peer_down(now, peer, reason);
    }

    /// Handles a peer's heartbeat. `members` is the hash of the peer's member list; if it differs
    /// from this node's, the peer is sent this node's list.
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

    /// Does the periodic membership work: finishes a pending key rotation if possible, and tells
    /// the replication modes to send their heartbeats.
    ///
    /// At first, the heartbeat timer calls this. Once the node has switched to SWIM-style failure
    /// detection, each round of probes calls it instead.
    pub(crate) fn on_round(&mut self, now: Time) {
        self.finish_key_rotation_if_ready();
        self.actions.push(MembershipAction::Notify(now, MembershipEvent::Beat));
    }

    /// Returns whether this node's messages have waited for its disk for so long that its peers
    /// should treat it as failed.
    pub(crate) fn is_stalled(&self, now: Time) -> bool {
        (self.is_syncing || self.is_unsaved)
            && now.since(self.sent_at) >= self.config.election_timeout * SAVING_TIMEOUTS_MAX
    }

    /// Stops the regular heartbeats for good, because SWIM-style probes now detect failures.
    /// Returns the connected peers, each with its heartbeat interval and timeout.
    pub(crate) fn begin_probing(&mut self) -> Vec<(NodeId, PeerTiming)> {
        self.is_probed = true;
        self.is_view_stale = true;
        self.beat_due = None;
        self.links.iter().map(|(peer, link)| (peer, link.pace)).collect()
    }

    pub(crate) fn pace_of(&self, hello: &Hello) -> PeerTiming {
        let silence_max = hello.patience(self.config.election_timeout);
        PeerTiming { interval: hello.heartbeat.min(silence_max), silence_max }
    }

    /// Returns whether `peer` is connected, and known to have the same member list as this node.
    pub(crate) fn is_settled(&self, peer: NodeId) -> bool {
        self.links.get(peer).is_some_and(|link| link.same_members)
    }

    fn close_silent(&mut self, now: Time) {
        // If this node was paused, the messages that peers sent meanwhile are still unread, so
        // don't count their silence yet.
        let was_stopped = now.since(self.silence_checked_at) > self.config.election_timeout / 2;
        self.silence_checked_at = now;
        let is_silent = |(peer, link): &(NodeId, &MemberLink)| {
            !was_stopped
                && self.silence(now, *peer).is_some_and(|silence| silence > link.pace.silence_max)
        };
        let dead: Vec<_> = self.links.iter().filter(is_silent).map(|(peer, _)| peer).collect();
        self.give_up(now, &dead);
    }

    /// Closes the links to the `silent` peers, which have not been heard from for too long.
    pub(crate) fn give_up(&mut self, now: Time, silent: &[NodeId]) {
        for peer in silent {
            self.close(now, *peer, "no contact for an election timeout");
        }
    }
}
