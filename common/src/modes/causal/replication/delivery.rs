//! Causal delivery: each write is applied exactly once, after all writes that it depends on
//! (Cachin, Guerraoui, Rodrigues 2011, §3.9.4: waiting causal broadcast).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use distdb_protocol::clock::{Dot, NODES_MAX, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::time::Time;
use distdb_store::causal::write::{LAMPORT_PEER_MAX, Write};

use crate::modes::causal::record::Step;
use crate::modes::causal::{Causal, Effects};
use crate::observe::{Arrival, CausalDetail, CausalEvent};
use crate::step::Change;

/// The most writes that are buffered until their dependencies arrive. A write that is dropped from
/// the buffer was not acknowledged, so its sender resends it.
const WAITING_MAX: usize = 8_192;

/// The limit for the total size of the buffered writes that wait for their dependencies.
const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The writes from peers that can't be applied yet. Each waits for a write that it causally depends
/// on, or for space in the next WAL record.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct DeliveryBuffer {
    waiting: BTreeMap<Dot, Arc<Write>>,
    /// The ids of the buffered writes in order of arrival, so that a full buffer can evict the
    /// oldest. May include ids of writes that have already left the buffer.
    arrival_order: VecDeque<Dot>,
    bytes: usize,
}

impl DeliveryBuffer {
    /// The ids of the buffered writes, in ascending order.
    pub(in crate::modes::causal) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.waiting.keys().copied()
    }

    pub(in crate::modes::causal) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Buffers a write that can't be applied yet. Returns `false` if it is already buffered.
    ///
    /// A full buffer evicts its oldest write. That write may never become applicable, because it
    /// may depend on a write that no node has any more.
    fn hold(&mut self, write: Arc<Write>) -> bool {
        if self.waiting.contains_key(&write.dot) {
            return false;
        }
        let is_full = |buffer: &Self| {
            buffer.waiting.len() >= WAITING_MAX || buffer.bytes + write.weight() > WAITING_BYTES_MAX
        };
        while is_full(self)
            && let Some(oldest) = self.arrival_order.pop_front()
        {
            self.remove(oldest);
        }
        if self.arrival_order.len() > 2 * WAITING_MAX {
            self.arrival_order.retain(|dot| self.waiting.contains_key(dot));
        }
        self.bytes += write.weight();
        self.arrival_order.push_back(write.dot);
        self.waiting.insert(write.dot, write);
        true
    }

    /// Removes and returns a buffered write that a node with `clock` can apply next, if there is
    /// one.
    fn take_ready(&mut self, clock: &VectorClock) -> Option<Arc<Write>> {
        // A node's writes are applied in order. So visit each node that has buffered writes, and
        // check only its next write.
        let mut from = Dot { node: NodeId(0), counter: 0 };
        loop {
            let node = self.waiting.range(from..).next()?.0.node;
            let next = Dot { node, counter: clock.get(node) + 1 };
            if self.waiting.get(&next).is_some_and(|write| is_deliverable(clock, write)) {
                return self.remove(next);
            }
            from = Dot { node: NodeId(node.0.checked_add(1)?), counter: 0 };
        }
    }

    fn remove(&mut self, dot: Dot) -> Option<Arc<Write>> {
        let write = self.waiting.remove(&dot)?;
        self.bytes -= write.weight();
        Some(write)
    }

    /// Drops the buffered writes that the vector `clock` already includes, for example because a
    /// state transfer has supplied them.
    pub(in crate::modes::causal) fn remove_applied(&mut self, clock: &VectorClock) {
        let known: Vec<Dot> = self.dots().filter(|dot| clock.contains(*dot)).collect();
        for dot in known {
            self.remove(dot);
        }
    }
}

/// Whether a node with `clock` can apply `write`: it is the next write of its writer, and all its
/// dependencies are applied.
fn is_deliverable(clock: &VectorClock, write: &Write) -> bool {
    clock.get(write.dot.node) + 1 == write.dot.counter
        && write.past.iter().all(|dot| clock.contains(*dot))
}

impl Causal {
    /// Handles writes from a peer: applies those that can be applied now, and buffers the others.
    pub(in crate::modes::causal) fn on_writes(
        &mut self,
        now: Time,
        from: NodeId,
        writes: Vec<Arc<Write>>,
        is_urgent: bool,
        effects: &mut Effects,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.unacknowledged += writes.len() as u64;
        peer.unacknowledged_bytes += writes.iter().map(|write| write.weight() as u64).sum::<u64>();
        peer.is_ack_urgent |= is_urgent;
        if self.free_space.is_full() {
            return; // The writes stay unacknowledged, so the peer sends them again.
        }
        for write in writes {
            let is_new_writer = self.clock.get(write.dot.node) == 0;
            if is_new_writer && self.clock.len() >= NODES_MAX {
                continue; // No correct cluster has so many writers.
            }
            if self.clock.contains(write.dot) {
                // A duplicate suggests that this node's acknowledgement was lost, so send it again
                // (L2 in `spec/PROPERTIES.md`).
                self.peers.get_mut(&from).expect("looked up").is_ack_urgent = true;
            } else if is_deliverable(&self.clock, &write) && self.steps.has_space() {
                self.deliver(now, from, write, effects);
            } else {
                let dot = write.dot;
                if self.delivery_buffer.hold(write) {
                    effects.observe(CausalEvent::Hold { dot, from });
                    self.request_state_trace();
                }
            }
        }
    }

    fn deliver(&mut self, now: Time, from: NodeId, write: Arc<Write>, effects: &mut Effects) {
        if !self.transfers.admits_peer_writes() {
            return;
        }
        // The buffer may still hold an earlier copy of this write, which arrived when there was no
        // space to apply it. Remove that copy first.
        self.delivery_buffer.remove(write.dot);
        self.apply(now, write, Arrival::From(from), effects);
        self.deliver_waiting(now, effects);
    }

    /// Applies the buffered writes whose dependencies have arrived, as many as fit in the WAL
    /// record.
    pub(in crate::modes::causal) fn deliver_waiting(&mut self, now: Time, effects: &mut Effects) {
        while self.steps.has_space()
            && !self.free_space.is_full()
            && let Some(write) = self.delivery_buffer.take_ready(&self.clock)
        {
            if !effects.may_add(write.weight()) {
                self.delivery_buffer.hold(write);
                self.has_deferred_work = true;
                break;
            }
            self.apply(now, write, Arrival::Waited, effects);
        }
    }

    /// Raises this node's Lamport clock to `lamport` (Lamport's rule), but at most to
    /// [`LAMPORT_PEER_MAX`], so that a faulty peer can't exhaust the clock.
    pub(in crate::modes::causal) fn see_lamport(&mut self, lamport: u64) {
        self.lamport = self.lamport.max(lamport.min(LAMPORT_PEER_MAX));
    }

    /// Applies a write to the clocks and the store, and adds it to the log and the next WAL record.
    /// It must be its writer's next write, and its dependencies must be applied. Spec: Apply.
    pub(in crate::modes::causal) fn apply(
        &mut self,
        now: Time,
        write: Arc<Write>,
        arrival: Arrival,
        effects: &mut Effects,
    ) {
        assert!(is_deliverable(&self.clock, &write), "a write is applied once, behind its past");
        self.clock.advance(write.dot);
        self.see_lamport(write.lamport);
        self.hybrid.see(now, write.time);
        let changed = self.store.apply(&write);
        if self.is_watched {
            let resolver = self.resolver_of(&write.key);
            // Notify watches if readers now see a different value, or if they see this write's
            // value (`is_shown`). The second case covers a put that writes the same value again.
            let is_shown =
                changed.after.as_ref().is_some_and(|after| resolver.shows(after, write.dot));
            let value = |versions: Option<_>| self.value_of(resolver, versions);
            let before = value(changed.before);
            let after = value(changed.after);
            if is_shown || before != after {
                let key = write.key.clone();
                let revision = write.lamport;
                effects.change(Change {
                    key,
                    kind: EventKind::of(after.as_ref()),
                    revision,
                    before,
                    after,
                    actor: write.actor.clone(),
                });
            }
        }
        self.note_request(now, &write);
        let dot = write.dot;
        let key = write.key.clone();
        if let Some(traced) = &mut self.traced {
            traced.mark_changed(&key);
        }
        effects.observe(CausalEvent::ApplyWrite {
            dot,
            key,
            deleted: write.value.is_none(),
            way: arrival,
        });
        self.request_state_trace();
        self.transfers.keep_interim_write(&write);
        let before = self.log_bases_if_traced();
        self.log.push(Arc::clone(&write));
        self.trace_log(before, |behind| CausalDetail::Trim { behind }, effects);
        self.steps.push(Step::Apply(write));
        self.is_send_due = true;
        self.parked.note_applied(dot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_due_behind_its_past_and_once() {
        let dot = |node, counter| Dot { node: NodeId(node), counter };
        let write = |dot, past| {
            let mut write = crate::modes::causal::tests::write(dot);
            write.past = past;
            write
        };
        let clock: VectorClock = [dot(1, 1), dot(2, 3)].into_iter().collect();
        assert!(is_deliverable(&clock, &write(dot(1, 2), vec![dot(2, 3)])));
        assert!(!is_deliverable(&clock, &write(dot(1, 1), vec![])), "a duplicate");
        assert!(!is_deliverable(&clock, &write(dot(1, 3), vec![])), "the one before is missing");
        assert!(!is_deliverable(&clock, &write(dot(1, 2), vec![dot(2, 4)])), "its past is missing");
    }
}
