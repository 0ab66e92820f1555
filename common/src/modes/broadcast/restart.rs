//! Keeps the writes of a node's earlier processes from replacing those of its current process.
//!
//! A restarted node has lost its keys and its Lamport clock, and learns the clocks of its peers
//! from their heartbeats. If it hears all members before it becomes ready, its clock is above every
//! earlier write that still exists. If a member is absent, that member may hold earlier writes with
//! higher clocks, and these rules apply:
//!
//! 1. The node's first write raises the Lamport clock to a reading of the wall clock
//!    ([`clock_reading`]). Writes advance a Lamport clock more slowly than time advances the
//!    reading, so the reading is above all earlier clocks. While the wall clock shows an
//!    implausible year, there is no reading: the node warns once, and tries again at each write.
//! 2. If the node is in [doubt](super::doubt), it lacks its earlier keys. Deleting a key that it
//!    does not have then leaves a tombstone: a *blind deletion*. This rule ends when the node's
//!    copy equals those of all members, or after [`BLIND_DELETIONS_MAX`] blind deletions.
//! 3. Deleting a prefix counts as one blind deletion. The node remembers the prefix. After a
//!    repair has merged keys, even if it then failed, the node deletes the keys with that prefix
//!    whose values its earlier processes wrote.
//!
//! Peers of any release treat a raised clock like any other. The Lamport clock never goes back, so
//! later writes stay above the clock up to which the members have agreed to drop tombstones.
//!
//! # Not done
//!
//! - Under rule 3, the earlier keys can be read from their arrival until the merge with that peer
//!   has ended. Deleting them is a new write, which can override a peer's write that is in flight.
//! - A wall clock that was ahead at an earlier restart, on any member, has raised the Lamport
//!   clocks above the present readings. Rule 1 then has no effect until the readings catch up.

use std::collections::BTreeSet;

use distdb_protocol::time::{Time, micros};
use distdb_store::kv::revision_jump::clock_reading;

use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::observe::{BroadcastEvent, Event};

/// The most tombstones that a restarted node writes when clients delete keys that it does not have.
///
/// A restart loses the node's keys, but a disconnected member may still hold them. Without a
/// tombstone, that member would later bring a deleted key back. The module docs call this rule 2.
///
/// The limit bounds memory. Tombstones can't be dropped while a member is away, and the clients of
/// a cache may delete missing keys all the time.
const BLIND_DELETIONS_MAX: u32 = 10_000;

/// Keeps writes from before this node's restart from overriding its new writes and deletions. A
/// restart loses the keys and the Lamport clock, but an absent member may still hold the old
/// writes.
#[derive(Debug, Default)]
pub(super) struct RestartGuard {
    /// When the wall clock was last read, and its Unix time in milliseconds.
    wall: Option<(Time, u64)>,
    must_raise_clock: bool,
    has_warned_of_wall_clock: bool,
    /// How many more tombstones this restarted node may create when clients delete keys that it
    /// does not have. Without a tombstone, a disconnected member could bring such a key back (rule
    /// 2 in the module docs).
    blind_deletions_left: u32,
    /// The key prefixes to delete again after each repair. Clients deleted them while this
    /// restarted node was missing its old keys, and a repair may bring those keys back (rule 3 in
    /// the module docs).
    deleted_prefixes: BTreeSet<String>,
}

impl RestartGuard {
    pub(super) fn set_wall(&mut self, now: Time, unix_ms: u64) {
        self.wall = Some((now, unix_ms));
    }

    /// Whether to write a tombstone when a client deletes a key that this node does not have.
    ///
    /// This node may have lost the key in a restart, while a disconnected member still holds it.
    /// Without a tombstone, that member would bring the key back. Returns `true` at most
    /// [`BLIND_DELETIONS_MAX`] times.
    pub(super) fn take_blind_deletion(&mut self) -> bool {
        let is_allowed = self.blind_deletions_left > 0;
        self.blind_deletions_left -= u32::from(is_allowed);
        is_allowed
    }

    /// Remembers that a client has deleted `prefix`, so that the deletion can be repeated later.
    ///
    /// This is done only while the node may lack keys that it lost in a restart. The deletion
    /// misses such keys, and a repair may later fetch them from a peer. The module docs call this
    /// rule 3.
    pub(super) fn on_prefix_deletion(&mut self, prefix: &str) {
        if !self.deleted_prefixes.contains(prefix) && self.take_blind_deletion() {
            self.deleted_prefixes.insert(prefix.to_owned());
        }
    }

    pub(super) fn deleted_prefixes(&self) -> &BTreeSet<String> {
        &self.deleted_prefixes
    }

    fn unix_us(&self, now: Time) -> Option<u64> {
        let (read_at, unix_ms) = self.wall?;
        unix_ms.checked_mul(1_000)?.checked_add(micros(now.since(read_at)))
    }
}

impl BroadcastReplica {
    /// Enables the [`RestartGuard`] if this node has restarted and has not heard from all members.
    /// A missing member may hold this node's old writes, which must not override its new ones.
    /// Called when the node becomes ready.
    pub(super) fn begin_restart_guard(&mut self) {
        let has_restarted = self.incarnation.0 > 1;
        let applies = has_restarted && !self.has_heard_all_members();
        self.restart.must_raise_clock = applies;
        let may_lack_own_keys = applies && self.sync.doubt.is_some();
        self.restart.blind_deletions_left = if may_lack_own_keys { BLIND_DELETIONS_MAX } else { 0 };
    }

    /// Raises the Lamport clock to a value derived from the wall clock. Called before each write,
    /// but acts only once, and only if a member was absent after this node's restart.
    ///
    /// A restart loses the Lamport clock. The absent member may hold old writes with higher clocks,
    /// which would win over new writes.
    ///
    /// This is rule 1 in the module docs, and `TRaiseClock` in `spec/TraceDistributedDb.tla`.
    pub(super) fn raise_clock_after_restart(&mut self, now: Time, effects: &mut Effects) {
        if !self.restart.must_raise_clock {
            return;
        }
        let Some(unix_us) = self.restart.unix_us(now) else { return };
        let Some(reading) = clock_reading(self.clock, unix_us) else {
            if !std::mem::replace(&mut self.restart.has_warned_of_wall_clock, true) {
                effects.observe(Event::ImplausibleWallClock { unix_us });
            }
            return;
        };
        self.restart.must_raise_clock = false;
        self.see_clock(reading);
        if self.config.is_traced {
            effects.observe(BroadcastEvent::RaiseClock { clock: self.clock });
        }
    }

    /// Ends the special handling of deletions after a restart, once all members have equal stores.
    ///
    /// A restarted node may write tombstones for keys that it lacks, and repeat prefix deletions
    /// (rules 2 and 3 in the module docs). That keeps other members from bringing deleted keys
    /// back. With equal stores, no member has a key that this node lacks.
    pub(super) fn review_restart_guard(&mut self) {
        let is_active =
            self.restart.blind_deletions_left > 0 || !self.restart.deleted_prefixes.is_empty();
        // Wait until no repair is running. A repair copies a peer's keys, including old ones under
        // a prefix that a client has deleted here. The stores can then be equal, but the prefix
        // must still be deleted again when the repair ends.
        if is_active && !self.sync.is_under_way() && self.is_copy_equal_on_all() {
            self.restart.blind_deletions_left = 0;
            self.restart.deleted_prefixes.clear();
        }
    }
}
