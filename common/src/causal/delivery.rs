//! Causal delivery: each write is applied exactly once, after all writes that it depends on
//! (Cachin, Guerraoui, Rodrigues 2011, §3.9.4: waiting causal broadcast).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::causal::record::Step;
use crate::causal::write::{LAMPORT_PEER_MAX, Write};
use crate::causal::{Causal, Effects};
use crate::clock::{Dot, NODES_MAX, VectorClock};
use crate::identity::NodeId;
use crate::observe::{Arrival, CausalDetail, CausalEvent};
use crate::ops::watching::EventKind;
use crate::protocol::Change;
use crate::time::Time;

/// The most writes that wait for others. Dropped ones are sent again, because they were not
/// acknowledged.
const WAITING_MAX: usize = 8_192;

/// The most bytes of writes that wait for their dependencies.
const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Writes that have arrived before those they depend on.
#[derive(Debug, Default)]
pub(super) struct DeliveryBuffer {
    waiting: BTreeMap<Dot, Arc<Write>>,
    /// In the order of arrival. Some may no longer be waiting.
    order: VecDeque<Dot>,
    bytes: usize,
}

impl DeliveryBuffer {
    /// The waiting writes, in order.
    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.waiting.keys().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Keeps a write until it can be applied. If the buffer is full, the oldest one is dropped: it
    /// may depend on a write that no node has any more.
    fn hold(&mut self, write: Arc<Write>) -> bool {
        if self.waiting.contains_key(&write.dot) {
            return false;
        }
        let is_full = |incoming: &Self| {
            incoming.waiting.len() >= WAITING_MAX
                || incoming.bytes + write.weight() > WAITING_BYTES_MAX
        };
        while is_full(self)
            && let Some(oldest) = self.order.pop_front()
        {
            self.remove(oldest);
        }
        if self.order.len() > 2 * WAITING_MAX {
            self.order.retain(|dot| self.waiting.contains_key(dot));
        }
        self.bytes += write.weight();
        self.order.push_back(write.dot);
        self.waiting.insert(write.dot, write);
        true
    }

    /// Returns a waiting write that can be applied after `clock`.
    fn take_ready(&mut self, clock: &VectorClock) -> Option<Arc<Write>> {
        // Of each writer, only the next write can be applied.
        let mut from = Dot { node: NodeId(0), counter: 0 };
        loop {
            let node = self.waiting.range(from..).next()?.0.node;
            let next = Dot { node, counter: clock.get(node) + 1 };
            if self.waiting.get(&next).is_some_and(|write| is_due(clock, write)) {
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

    /// Drops the writes that were already applied in another way.
    pub(super) fn forget(&mut self, clock: &VectorClock) {
        let known: Vec<Dot> = self.dots().filter(|dot| clock.contains(*dot)).collect();
        for dot in known {
            self.remove(dot);
        }
    }
}

/// Whether it is the next write of its writer, and all writes it depends on were applied.
fn is_due(clock: &VectorClock, write: &Write) -> bool {
    clock.get(write.dot.node) + 1 == write.dot.counter
        && write.past.iter().all(|dot| clock.contains(*dot))
}

impl Causal {
    /// Writes have arrived: applies those that can be, and keeps the others.
    pub(super) fn on_writes(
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
            return; // Unacknowledged, they will be sent again.
        }
        for write in writes {
            let is_stranger = self.clock.get(write.dot.node) == 0;
            if is_stranger && self.clock.len() >= NODES_MAX {
                continue; // No correct cluster has so many writers.
            }
            if self.clock.contains(write.dot) {
                // The last acknowledgement may have been lost: send it again (L2).
                self.peers.get_mut(&from).expect("looked up").is_ack_urgent = true;
            } else if is_due(&self.clock, &write) && self.steps.have_space() {
                self.deliver(now, from, write, effects);
            } else {
                let dot = write.dot;
                if self.incoming.hold(write) {
                    effects.observe(CausalEvent::Hold { dot, from });
                    self.note_traced();
                }
            }
        }
    }

    fn deliver(&mut self, now: Time, from: NodeId, write: Arc<Write>, effects: &mut Effects) {
        if self.is_puller_full(false) {
            return;
        }
        // An earlier copy may still wait, if it could not be stored when it became due.
        self.incoming.remove(write.dot);
        self.apply(now, write, Arrival::From(from), effects);
        self.deliver_waiting(now, effects);
    }

    /// Applies waiting writes that have become due, as far as they fit in the commit.
    pub(super) fn deliver_waiting(&mut self, now: Time, effects: &mut Effects) {
        while self.steps.have_space()
            && !self.free_space.is_full()
            && let Some(write) = self.incoming.take_ready(&self.clock)
        {
            if !effects.may_add(write.weight()) {
                self.incoming.hold(write);
                self.is_rest_due = true;
                break;
            }
            self.apply(now, write, Arrival::Waited, effects);
        }
    }

    /// Raises the clock to that of another node (Lamport's rule), but not so far that it could run
    /// out.
    pub(super) fn see_lamport(&mut self, lamport: u64) {
        self.lamport = self.lamport.max(lamport.min(LAMPORT_PEER_MAX));
    }

    /// Applies a write that is due. Spec: Apply.
    pub(super) fn apply(
        &mut self,
        now: Time,
        write: Arc<Write>,
        way: Arrival,
        effects: &mut Effects,
    ) {
        assert!(is_due(&self.clock, &write), "a write is applied once, behind its past");
        self.clock.advance(write.dot);
        self.see_lamport(write.lamport);
        self.hybrid.see(now, write.time);
        let changed = self.store.apply(&write);
        if self.is_watched {
            let resolver = self.resolver_of(&write.key);
            // A put counts as a change even if the value is the same.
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
        effects.observe(CausalEvent::ApplyWrite { dot, key, deleted: write.value.is_none(), way });
        self.note_traced();
        self.note_meanwhile(&write);
        let before = self.traced_bases();
        self.log.push(Arc::clone(&write));
        self.trace_log(before, |behind| CausalDetail::Trim { behind }, effects);
        self.steps.push(Step::Apply(write));
        self.is_pump_due = true;
        self.parked.see(dot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_due_behind_its_past_and_once() {
        let dot = |node, counter| Dot { node: NodeId(node), counter };
        let write = |dot, past| {
            let mut write = crate::causal::write::tests::write(dot);
            write.past = past;
            write
        };
        let clock: VectorClock = [dot(1, 1), dot(2, 3)].into_iter().collect();
        assert!(is_due(&clock, &write(dot(1, 2), vec![dot(2, 3)])));
        assert!(!is_due(&clock, &write(dot(1, 1), vec![])), "a duplicate");
        assert!(!is_due(&clock, &write(dot(1, 3), vec![])), "the one before is missing");
        assert!(!is_due(&clock, &write(dot(1, 2), vec![dot(2, 4)])), "its past is missing");
    }
}
