//! Lag accounted: a peer's write is either delivered or counted as missed, never both. If no
//! message is lost, no write is missed, and no node finds that a copy differs.
//!
//! Source: `common::modes::broadcast`, which counts lost writes. Not in the specification, where a
//! write is either in a store or not.

use std::collections::BTreeMap;

use common::modes::broadcast::message::Message::Compare;
use common::node::Message;
use common::observe::Event;
use common::step::Envelope;
use distdb_protocol::identity::{Incarnation, NodeId};

use super::{Batch, Check, Network};

/// How many writes each process has made, and what others say of them.
#[derive(Debug)]
pub(super) struct LagCheck {
    network: Network,
    made: BTreeMap<(NodeId, Incarnation), u64>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    seen: BTreeMap<(NodeId, NodeId), SeenPeerWrites>,
}

/// What one node has seen of a peer's writes.
#[derive(Debug, Default)]
struct SeenPeerWrites {
    incarnation: Incarnation,
    delivered: u64,
    missed: u64,
}

impl LagCheck {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            made: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            seen: BTreeMap::new(),
        }
    }
}

impl Check for LagCheck {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for event in batch.outbox.events() {
            if batch.may_forget_at(event) {
                let of_it = self.seen.iter_mut().filter(|((owner, _), _)| *owner == batch.node);
                for (_, seen) in of_it {
                    seen.delivered = 0;
                    seen.missed = 0;
                }
            }
            self.follow(batch.node, event)?;
        }
        let is_repairing = |envelope: &Envelope<Message>| {
            let Message::Broadcast(Compare(_, report)) = &envelope.message else { return false };
            report.is_repairing
        };
        if self.network == Network::Lossless && batch.outbox.messages.iter().any(is_repairing) {
            return Err("it repairs its copy, and nothing was lost".to_owned());
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.seen.retain(|(owner, _), _| *owner != node);
    }
}

impl LagCheck {
    fn follow(&mut self, node: NodeId, event: &Event) -> Result<(), String> {
        if let Event::Start { incarnation } = event {
            self.incarnations.insert(node, *incarnation);
        } else if let Event::Write { number, .. } = event {
            let incarnation = self.incarnations[&node];
            self.made.insert((node, incarnation), *number);
        } else if let Event::Link { peer, incarnation, .. } = event {
            let seen = self.seen.entry((node, *peer)).or_default();
            if seen.incarnation != *incarnation {
                let incarnation = *incarnation;
                *seen = SeenPeerWrites { incarnation, ..SeenPeerWrites::default() };
            }
        } else if let Event::Deliver { from, .. } = event {
            self.seen.entry((node, *from)).or_default().delivered += 1;
            self.judge(node, *from)?;
        } else if let Event::Miss { from, writes } = event {
            if self.network == Network::Lossless {
                return Err(format!("{writes} writes of {from} missed, and nothing was lost"));
            }
            self.seen.entry((node, *from)).or_default().missed += writes;
            self.judge(node, *from)?;
        }
        Ok(())
    }

    fn judge(&self, node: NodeId, from: NodeId) -> Result<(), String> {
        let seen = &self.seen[&(node, from)];
        let made = self.made.get(&(from, seen.incarnation)).copied().unwrap_or_default();
        if seen.delivered + seen.missed <= made {
            return Ok(());
        }
        Err(format!("{from} made {made} writes: {seen:?}"))
    }
}
