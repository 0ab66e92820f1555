//! The status that causal mode reports to operators.

use crate::causal::Causal;
use crate::causal::peer::CausalPeer;
use crate::causal::store::Store;
use crate::clock::VectorClock;
use crate::cluster::detector::Detector;
use crate::identity::{NodeId, NodeName};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::status::{CausalStatus, Suspicion};
use crate::time::{Time, millis};

impl Causal {
    /// Fails until the node is ready: an incomplete state is never served (S8).
    pub fn check_ready(&self) -> Result<(), Failure> {
        if self.ready {
            return Ok(());
        }
        let why = format!("{} is not ready yet: {}", self.config.name, self.unready_reason());
        Err(Failure::new(ErrorCode::NotReady, why)
            .retry_after_ms(100)
            .with_hint("run distdbctl wait synced"))
    }

    fn unready_reason(&self) -> String {
        match self.donor().and_then(|donor| self.members.get(&donor)) {
            Some(donor) => format!("it is copying the causal keys from {donor}"),
            None => "no ready member is connected to copy the causal keys from".to_owned(),
        }
    }

    /// Whether the node serves keys in causal mode.
    pub fn is_ready(&self) -> bool {
        self.ready
    }

    /// The state of this node in causal mode.
    pub fn status(&self) -> CausalStatus {
        let donor = self.donor().and_then(|donor| self.members.get(&donor));
        CausalStatus {
            clock: self.durable.clock.to_string(),
            lamport: self.lamport,
            keys: self.store.keys(),
            conflicts: self.count_conflicts(),
            log_writes: self.log.len() as u64,
            log_bytes: self.log.bytes() as u64,
            waiting: self.incoming.len() as u64,
            syncing: donor.cloned(),
        }
    }

    /// The failure detector's view of a member; `None` if it was never heard.
    pub fn suspicion_of(&self, now: Time, member: NodeId) -> Option<Suspicion> {
        let detector = self.detectors.get(&member)?;
        let since = detector.since().map(|since| now.since(since));
        let hears_us = self.peers.get(&member).and_then(CausalPeer::hears_us);
        Some(Suspicion {
            level: detector.level(now),
            suspected: detector.is_suspected(),
            since_ms: since.map(millis),
            // A one-way link is soon given up, but must still be reported as one-way.
            hears_us: hears_us.or_else(|| self.deaf.contains(&member).then_some(false)),
        })
    }

    /// Whether a member did not hear this node when its link ended.
    pub(crate) fn was_deaf(&self, member: NodeId) -> bool {
        self.deaf.contains(&member)
    }

    /// Whether a member is suspected, connected or not.
    pub fn is_suspected(&self, member: NodeId) -> bool {
        self.detectors.get(&member).is_some_and(Detector::is_suspected)
    }

    /// A connected member that has seen the same writes but has a different state: one of the two
    /// has lost something.
    pub fn differing_peer(&self) -> Option<&NodeName> {
        let differing = self.peers.iter().find(|(_, peer)| peer.differs > 2);
        differing.and_then(|(id, _)| self.members.get(id))
    }

    /// The keys.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The writes that this node has seen.
    pub fn clock(&self) -> &VectorClock {
        &self.clock
    }

    /// The Lamport clock, which serves as the revision.
    pub fn revision(&self) -> u64 {
        self.lamport
    }
}
