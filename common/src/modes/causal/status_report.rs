//! The status that causal mode reports to operators.

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::status::{CausalStatus, Suspicion};
use distdb_protocol::time::{Time, millis};
use distdb_store::causal::store::Store;

use crate::cluster::detector::Detector;
use crate::modes::causal::Causal;
use crate::modes::causal::replication::peer::CausalPeer;

impl Causal {
    /// Fails until this node has a complete state, because an incomplete one is never served (S8 in
    /// `spec/PROPERTIES.md`).
    pub(crate) fn check_ready(&self) -> Result<(), Failure> {
        if self.ready {
            return Ok(());
        }
        let why = format!("{} is not ready yet: {}", self.config.name, self.unready_reason());
        Err(Failure::new(ErrorCode::NotReady, why)
            .retry_after_ms(100)
            .with_hint("run distdbctl wait synced"))
    }

    fn unready_reason(&self) -> String {
        match self.transfers.donor().and_then(|donor| self.members.get(&donor)) {
            Some(donor) => format!("it is copying the causal keys from {donor}"),
            None => "no ready member is connected to copy the causal keys from".to_owned(),
        }
    }

    /// Whether the node serves keys in causal mode.
    pub fn is_ready(&self) -> bool {
        self.ready
    }

    /// Summarises this node's causal state for the `status` operation.
    pub fn status(&self) -> CausalStatus {
        let donor = self.transfers.donor().and_then(|donor| self.members.get(&donor));
        CausalStatus {
            clock: self.durable.clock.to_string(),
            lamport: self.lamport,
            keys: self.store.keys(),
            conflicts: self.count_conflicts(),
            log_writes: self.log.len() as u64,
            log_bytes: self.log.bytes() as u64,
            waiting: self.delivery_buffer.len() as u64,
            syncing: donor.cloned(),
        }
    }

    /// Reports the failure detector's view of `member`; `None` if the member is not monitored yet.
    pub(crate) fn suspicion_of(&self, now: Time, member: NodeId) -> Option<Suspicion> {
        let detector = self.heartbeats.detector(member)?;
        let since = detector.since().map(|since| now.since(since));
        let hears_us = self.peers.get(&member).and_then(CausalPeer::hears_us);
        Some(Suspicion {
            level: detector.level(now),
            suspected: detector.is_suspected(),
            since_ms: since.map(millis),
            // If the member is disconnected, report whether its last connection was one-way. Such a
            // connection is soon closed, so the status would otherwise hide the cause.
            hears_us: hears_us.or_else(|| self.heartbeats.was_deaf(member).then_some(false)),
        })
    }

    /// Whether the last connection to `member` was one-way when it ended: the member was not
    /// receiving this node's messages.
    pub(crate) fn was_deaf(&self, member: NodeId) -> bool {
        self.heartbeats.was_deaf(member)
    }

    /// Whether the failure detector suspects `member`, which may be connected or not.
    pub fn is_suspected(&self, member: NodeId) -> bool {
        self.heartbeats.detector(member).is_some_and(Detector::is_suspected)
    }

    /// Returns a connected member whose heartbeats keep reporting this node's vector clock but
    /// different keys, if there is one. One of the two nodes has then lost data.
    pub fn differing_peer(&self) -> Option<&NodeName> {
        let differing = self.peers.iter().find(|(_, peer)| peer.differing_beats > 2);
        differing.and_then(|(id, _)| self.members.get(id))
    }

    /// Returns this node's keys and their versions.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns this node's vector clock: the writes that it has applied, synced or not.
    pub fn clock(&self) -> &VectorClock {
        &self.clock
    }

    /// Returns this node's Lamport clock, which serves as the revision in causal mode.
    pub fn revision(&self) -> u64 {
        self.lamport
    }
}
