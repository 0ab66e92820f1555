//! Checks the invariants of broadcast mode that a node can verify from its own state.
//!
//! Debug builds run [`BroadcastReplica::check_invariants`] after each flush. It takes no pass over
//! the keys. The simulator and the property tests also run
//! [`Store::check_invariants`](super::store::Store::check_invariants), which does. Invariants that
//! involve several nodes are left to the simulator's checkers.

use crate::modes::broadcast::BroadcastReplica;

impl BroadcastReplica {
    /// Checks the invariants of a broadcast-mode node that need no iteration over its keys. The
    /// error describes the first one that is violated. Don't call this while an event is being
    /// handled, when they may not hold.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        // `number` counts this node's writes. Each must advance the Lamport clock, or two writes
        // would get the same version.
        require(self.number <= self.clock, "each write of this node has advanced its clock")?;
        self.links.check_invariants()?;
        self.turns.check_invariants()?;
        self.rounds.check_invariants(self.clock)?;
        let is_donor_connected =
            self.sync.donor().is_none_or(|donor| self.links.get(donor).is_some());
        require(is_donor_connected, "the donor of a session is connected")?;
        if self.ready { self.check_while_ready() } else { self.check_before_ready() }
    }

    fn check_while_ready(&self) -> Result<(), &'static str> {
        let has_session = self.sync.is_under_way();
        // A repair works by fetching a peer's keys, so a transfer (`has_session`) must be under
        // way. The reverse need not hold: a node that is shutting down ends its repair, but leaves
        // the transfer open.
        require(has_session || self.sync.repair.is_none(), "a running repair has a session")?;
        // A transfer changes the store, which would spoil the snapshot for comparing keys with the
        // peers.
        require(!(has_session && self.rounds.is_open()), "no round is open during a merge")
    }

    /// Checks the invariants of a node that does not serve clients yet. It may still clear its
    /// store, so it must not have begun any work that relies on its keys.
    fn check_before_ready(&self) -> Result<(), &'static str> {
        require(self.number == 0, "only a ready node writes")?;
        require(self.deletions.is_empty(), "only a ready node deletes a prefix")?;
        require(self.turns.is_idle(), "only a ready node is a donor")?;
        require(self.sync.repair.is_none(), "only a ready node repairs")?;
        require(self.sync.doubt.is_none(), "only a ready node is in doubt")?;
        require(!self.rounds.is_open(), "only a ready node compares its copy")
    }
}

/// Returns `invariant` as the error unless it `holds`.
pub(super) fn require(holds: bool, invariant: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(invariant) }
}
