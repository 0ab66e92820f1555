//! Applies the writes of this node's clients, and the writes that peers broadcast.

use distdb_protocol::clock::version::{CLOCK_MAX, Version};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{Reply, Written};
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::broadcast::{Entry, Merged, Write};

use crate::modes::broadcast::message::Message;
use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::observe::{BroadcastEvent, Event};
use crate::step::{Change, RequestId};

impl BroadcastReplica {
    pub(super) fn put(
        &mut self,
        now: Time,
        key: Key,
        value: Value,
        effects: &mut Effects,
    ) -> Result<Reply, Failure> {
        self.check_ready()?;
        let revision = self.write(now, key, Some(value), effects);
        Ok(Reply::Put(Written { sent_to: Some(self.links.all().len()), ..Written::at(revision) }))
    }

    /// Deletes a key or a prefix. Returns `None` for a prefix deletion, which sends its own reply.
    pub(super) fn delete(
        &mut self,
        now: Time,
        id: RequestId,
        selection: Selection,
        effects: &mut Effects,
    ) -> Option<Result<Reply, Failure>> {
        if let Err(failure) = self.check_ready() {
            return Some(Err(failure));
        }
        match selection {
            Selection::Key(key) => {
                let is_there = self.store.live(&key).is_some();
                if is_there || self.restart.take_blind_deletion() {
                    self.write(now, key, None, effects);
                }
                Some(Ok(self.deletion_reply(u64::from(is_there))))
            }
            Selection::Prefix(prefix) => {
                self.begin_deletion(now, id, prefix, effects);
                None
            }
        }
    }

    /// Stores a write of this node, sends it to every connected peer, and returns its clock. A
    /// `value` of `None` deletes the key.
    ///
    /// The TLA+ model of this step is `Write` in `spec/DistributedDb.tla`.
    pub(super) fn write(
        &mut self,
        now: Time,
        key: Key,
        value: Option<Value>,
        effects: &mut Effects,
    ) -> u64 {
        self.raise_clock_after_restart(now, effects);
        let clock = self.next_clock();
        self.number += 1;
        let number = self.number;
        let deleted = value.is_none();
        let version = Version { clock, node: self.config.node, incarnation: self.incarnation };
        let (created, writes) = match self.store.live(&key) {
            Some((held, _)) => (held.created, held.writes + 1),
            None => (clock, 1),
        };
        let write = Write { key, entry: Entry { version, created, writes, value } };
        effects.observe(Event::Write { number, key: write.key.clone(), version, deleted });
        effects.send_each(self.links.all(), Message::Write { number, write: write.clone() });
        let won = self.merge(write, effects);
        assert!(won, "a fresh version is above all that the store holds");
        clock
    }

    /// Merges a write that the peer `from` has made. The write is not relayed, because that peer
    /// sends it to all nodes itself.
    ///
    /// The TLA+ model of this step is `Deliver` in `spec/DistributedDb.tla`.
    pub(super) fn deliver(
        &mut self,
        now: Time,
        from: NodeId,
        number: u64,
        write: Write,
        effects: &mut Effects,
    ) {
        let Some(missed) = self.links.record_write(from, number) else { return };
        self.observe_missed(from, missed, effects);
        let key = write.key.clone();
        let version = write.entry.version;
        self.rounds.add_to_cut(from, &write);
        let won = self.merge(write, effects);
        effects.observe(Event::Deliver { from, number, key, version, won });
        if missed > 0 && self.ready {
            self.consider_repair(now, effects);
        }
    }

    /// Reports that a number of `writes` from the peer `from` never arrived. Also abandons any
    /// running comparison of store hashes, because the stores are now known to differ.
    ///
    /// A node that is still starting only traces the loss: its initial sync will fetch those
    /// writes.
    pub(super) fn observe_missed(&mut self, from: NodeId, writes: u64, effects: &mut Effects) {
        if writes > 0 && self.ready {
            self.rounds.abandon();
            effects.observe(Event::Miss { from, writes });
        } else if writes > 0 && self.config.is_traced {
            effects.observe(BroadcastEvent::Skip { from, writes });
        }
    }

    /// Merges a write into the store, and notifies watches. Returns whether it changed the key.
    pub(super) fn merge(&mut self, write: Write, effects: &mut Effects) -> bool {
        let clock = write.entry.version.clock;
        let key = write.key.clone();
        let after = write.entry.value.clone();
        self.see_clock(clock);
        match self.store.merge(write) {
            Merged::Won(before) => {
                if before.is_some() || after.is_some() {
                    let kind = EventKind::of(after.as_ref());
                    effects.change(Change {
                        key,
                        kind,
                        revision: clock,
                        before,
                        after,
                        actor: None,
                    });
                }
                true
            }
            Merged::Lost => false,
        }
    }

    /// Advances the Lamport clock for a new write, and returns it.
    fn next_clock(&mut self) -> u64 {
        assert!(self.clock < CLOCK_MAX, "the clock is spent; messages are checked before");
        self.clock += 1;
        self.clock
    }
}
