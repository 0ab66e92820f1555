//! The state of heartbeats and failure detection. It does not know the rest of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::cluster::detector::{Detector, Transition};

/// The sequence numbers of this node's heartbeats, and the failure detectors for the other members.
///
/// Invariant: `last_sent` is at most `last_number`.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct Heartbeats {
    /// The sequence number of this node's newest heartbeat. That heartbeat may be unsent, because
    /// it must wait until the writes that it acknowledges are synced.
    last_number: u64,
    /// The number of the newest heartbeat that has left this node. A heartbeat acknowledges writes,
    /// so it leaves only once they are synced.
    last_sent: u64,
    /// Set if heartbeats are sent only along with failure-detection probes. Records this node's
    /// last change, to find the peers that have not heard of it. `None` if all peers get a
    /// heartbeat at every interval.
    probing: Option<AnnouncedState>,
    detectors: BTreeMap<NodeId, Detector>,
    /// The members whose last connection was one-way when it ended: they were not receiving this
    /// node's messages.
    deaf_members: BTreeSet<NodeId>,
}

/// Records which heartbeat first reported this node's current state. A peer that has confirmed that
/// heartbeat is up to date, so heartbeats to it can pause.
///
/// Not used in a cluster that sends heartbeats at every interval.
#[derive(Debug, Default)]
struct AnnouncedState {
    /// A fingerprint of the node's state: its next WAL position, and whether its disk is full.
    /// `None` until `announce` is first called.
    state: Option<(u64, bool)>,
    /// The number of the first heartbeat that reports the current `state`. A peer that confirms
    /// this or a later heartbeat is up to date.
    since_beat: u64,
}

impl Heartbeats {
    /// Allocates the number of a new heartbeat.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(in crate::modes::causal) fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(in crate::modes::causal) fn last_sent(&self) -> u64 {
        self.last_sent
    }

    /// Records that the heartbeats up to `number` have been sent. A heartbeat is held back until
    /// the writes that it acknowledges are synced.
    pub(in crate::modes::causal) fn note_sent_up_to(&mut self, number: u64) {
        self.last_sent = number;
    }

    pub(super) fn begin_probing(&mut self) {
        self.probing = Some(AnnouncedState::default());
    }

    /// Whether heartbeats are sent only together with the failure detector's probes of single
    /// peers, rather than to all peers at each interval.
    pub(in crate::modes::causal) fn is_probing(&self) -> bool {
        self.probing.is_some()
    }

    /// Records a fingerprint of this node's `state`, and returns whether it has changed, so that
    /// peers need a new heartbeat. Does nothing and returns `false` if heartbeats are periodic
    /// anyway.
    pub(super) fn announce(&mut self, state: (u64, bool)) -> bool {
        let Some(announced) = &mut self.probing else { return false };
        if announced.state == Some(state) {
            return false;
        }
        *announced = AnnouncedState { state: Some(state), since_beat: self.last_number + 1 };
        true
    }

    /// Whether this node's heartbeat `number` reported its current state, as last passed to
    /// [`Self::announce`].
    ///
    /// Always `false` in a cluster that sends heartbeats at every interval, where state changes are
    /// not tracked.
    pub(super) fn is_announced_by(&self, number: u64) -> bool {
        self.probing.as_ref().is_some_and(|announced| number >= announced.since_beat)
    }

    /// Starts a failure detector for `member`, unless it has one.
    pub(super) fn monitor(&mut self, now: Time, member: NodeId, interval: Duration) {
        self.detectors.entry(member).or_insert_with(|| Detector::new(now, interval));
    }

    pub(in crate::modes::causal) fn detector(&self, member: NodeId) -> Option<&Detector> {
        self.detectors.get(&member)
    }

    /// Records a sign of life from `peer`. Returns whether that ends a suspicion.
    pub(super) fn hear(&mut self, now: Time, peer: NodeId) -> bool {
        let Some(detector) = self.detectors.get_mut(&peer) else { return false };
        // With probing, a healthy peer is contacted only occasionally. Don't feed its messages to
        // the failure detector, which would learn the long gaps as the usual heartbeat interval. A
        // suspected peer is contacted at every interval, so its messages count.
        if self.probing.is_some() && !detector.is_suspected() {
            return false;
        }
        detector.hear(now) == Some(Transition::Trust)
    }

    /// Tells each failure detector how long its peer has been unresponsive to probes, as given by
    /// `silence`. Skips peers that are already suspected.
    pub(super) fn set_silences(&mut self, now: Time, silence: impl Fn(NodeId) -> Option<Duration>) {
        for (id, detector) in &mut self.detectors {
            if let Some(silence) = silence(*id).filter(|_| !detector.is_suspected()) {
                detector.set_silence(now, silence);
            }
        }
    }

    /// Evaluates all failure detectors. Returns the members that have just become suspected.
    pub(super) fn detect_failures(&mut self, now: Time) -> Vec<NodeId> {
        let mut suspects = Vec::new();
        for (id, detector) in &mut self.detectors {
            if detector.look(now) == Some(Transition::Suspect) {
                suspects.push(*id);
            }
        }
        suspects
    }

    /// The members that the failure detectors consider alive. This can include disconnected
    /// members.
    pub(super) fn trusted_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.detectors.iter().filter(|(_, detector)| !detector.is_suspected()).map(|(id, _)| *id)
    }

    /// Records that the connection to `member` was one-way when it ended: the member was not
    /// receiving this node's messages.
    pub(in crate::modes::causal) fn mark_deaf(&mut self, member: NodeId) {
        self.deaf_members.insert(member);
    }

    pub(super) fn clear_deaf(&mut self, member: NodeId) {
        self.deaf_members.remove(&member);
    }

    /// Whether the last connection to `member` was one-way when it ended: the member was not
    /// receiving this node's messages. The member's next heartbeat resets this.
    pub(in crate::modes::causal) fn was_deaf(&self, member: NodeId) -> bool {
        self.deaf_members.contains(&member)
    }

    /// Forgets the nodes for which `is_kept` is false.
    pub(in crate::modes::causal) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.detectors.retain(|id, _| is_kept(id));
        self.deaf_members.retain(is_kept);
    }
}
