//! Delivered once, in order: even if the network repeats or reorders messages, a node accepts each
//! write of a peer at most once and in sequence, and merges it into its store.
//!
//! Source: pitfall S9. TLA+: `Deliver`, with `NoEcho` for the order.

use std::collections::BTreeMap;

use common::modes::broadcast::message::{
    self, RepairChunk, RepairContent, RepairMessage, SyncChunk,
};
use common::node::Message;
use common::observe::Event;
use common::step::Input;
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::key::Key;

use super::peers::Peers;
use super::{Batch, Check};

/// How far each node has come with each other one's writes: a pair that only grows.
type DeliveryPositions = (Incarnation, u64);

/// What each node has taken of each other one, and what it could have.
#[derive(Debug, Default)]
pub(super) struct DeliveryCheck {
    peers: Peers,
    taken: BTreeMap<(NodeId, NodeId), DeliveryPositions>,
    /// Up to here writes have come, or heartbeats have told that no more will.
    come: BTreeMap<(NodeId, NodeId), DeliveryPositions>,
}

impl Check for DeliveryCheck {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        let connected = self.peers.follow(batch);
        if batch.may_forget() {
            // What it takes again is judged by its donor's word, not by what it took before.
            self.taken.retain(|(owner, _), _| *owner != batch.node);
        }
        for event in batch.outbox.events() {
            if let Event::Deliver { from, number, version, .. } = event {
                self.take(batch.node, *from, (version.incarnation, *number))?;
            }
        }
        for input in batch.inputs {
            if let Input::PeerUp(hello) = input {
                let come = self.come.entry((batch.node, hello.node)).or_default();
                *come = (*come).max((hello.incarnation, 0));
            }
            if let Input::Message { from, message: Message::Broadcast(message) } = input
                && let Some((key, version)) = self.come(batch.node, *from, message)
                && connected.throughout.contains(from)
            {
                let held = batch.state.store().entry(key).map(|entry| entry.version);
                if held < Some(version) && !batch.may_forget() && !batch.has_dropped(key, version) {
                    return Err(format!("{key} came at {version:?}, the store has {held:?}"));
                }
            }
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.peers.forget(node);
        self.taken.retain(|(owner, _), _| *owner != node);
        self.come.retain(|(owner, _), _| *owner != node);
    }
}

impl DeliveryCheck {
    fn take(
        &mut self,
        node: NodeId,
        from: NodeId,
        reached: DeliveryPositions,
    ) -> Result<(), String> {
        match self.taken.insert((node, from), reached) {
            Some(before) if before >= reached => {
                Err(format!("it takes {reached:?} of {from} after {before:?}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The write in `message`, if it is further than anything that came before of its writer.
    fn come<'a>(
        &mut self,
        node: NodeId,
        from: NodeId,
        message: &'a message::Message,
    ) -> Option<(&'a Key, Version)> {
        let come = self.come.entry((node, from)).or_default();
        match message {
            message::Message::Write { number, write } => {
                let version = write.entry.version;
                let reached = (version.incarnation, *number);
                let is_further = reached > *come;
                *come = (*come).max(reached);
                is_further.then_some((&write.key, version))
            }
            message::Message::Heartbeat(beat) | message::Message::Compare(beat, _) => {
                come.1 = come.1.max(beat.number);
                None
            }
            message::Message::SyncChunk(SyncChunk { heard, .. })
            | message::Message::Repair(RepairMessage::Chunk(RepairChunk {
                content: RepairContent::Branches { heard, .. },
                ..
            })) => {
                // Where it knew nothing of a writer, it takes the donor's word.
                for (writer, heard) in heard {
                    let come = self.come.entry((node, *writer)).or_default();
                    *come = (*come).max((heard.incarnation, heard.number));
                }
                None
            }
            message::Message::RotateKey
            | message::Message::Version(_)
            | message::Message::Repair(_)
            | message::Message::Members(_)
            | message::Message::SyncRequest { .. }
            | message::Message::SyncRefused { .. } => None,
        }
    }
}
