//! Checks those invariants of causal mode that a node can check by itself.
//!
//! The others compare nodes or inspect outgoing messages, so the simulator's checkers have them.

use distdb_store::check::Violation;

use crate::modes::causal::Causal;
use crate::step::held_effects::AwaitedSyncGroup;

impl Causal {
    /// Checks all invariants that this node can check by itself, in a pass over its keys and its
    /// log. For simulators and tests.
    ///
    /// # Errors
    ///
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        self.check_cheap_invariants()?;
        of_property("causal delivery", self.check_logged_writes())?;
        of_property("causal delivery", self.check_versions())?;
        of_property("the log is consistent", self.log.check_size())?;
        for store in self.transfers.staged_store().into_iter().chain([&self.store]) {
            of_property("the store is consistent", store.check_summaries())?;
        }
        Ok(())
    }

    /// Checks the invariants that need no scan of the keys or the log. Debug builds call this after
    /// each batch of inputs.
    pub(super) fn check_cheap_invariants(&self) -> Result<(), Violation> {
        of_property("causal delivery", self.check_log_ends_at_clock())?;
        of_property("only synced state counts as durable", self.check_durable_state())
    }

    /// Checks that the vector clock and the log agree on the last applied write of each writer.
    fn check_log_ends_at_clock(&self) -> Result<(), String> {
        for dot in self.clock.iter() {
            let logged = self.log.last_counter(dot.node);
            if logged != dot.counter {
                return Err(format!("the clock is at {dot}, but the log ends at {logged}"));
            }
        }
        Ok(())
    }

    /// Checks the clocks and the WAL position that are recorded as being on disk. They must never
    /// be ahead of the live ones, and must equal them if no fsync is pending. Replies that don't
    /// wait for an fsync rely on them.
    fn check_durable_state(&self) -> Result<(), String> {
        let durable = &self.durable;
        let (position, durable_position) = self.positions();
        let is_consistent = if self.wait() == AwaitedSyncGroup::Over {
            durable_position == position
                && durable.lamport == self.lamport
                && durable.clock == self.clock
        } else {
            durable_position < position
                && durable.lamport <= self.lamport
                && self.clock.covers(&durable.clock)
        };
        if !is_consistent {
            let live = self.current_clocks();
            return Err(format!("{durable:?} counts as durable in {live:?}, at step {position}"));
        }
        if self.heartbeats.last_sent() > self.heartbeats.last_number() {
            return Err("a heartbeat counts as sent before it exists".to_owned());
        }
        Ok(())
    }

    /// Checks that each write in the log was applied, and so were the writes that it depends on.
    fn check_logged_writes(&self) -> Result<(), String> {
        for write in self.log.iter() {
            let dot = write.dot;
            if !self.clock.contains(dot) {
                return Err(format!("{dot} is in the log, but not in the clock"));
            }
            if let Some(missing) = write.past.iter().find(|past| !self.clock.contains(**past)) {
                return Err(format!(
                    "{dot} was applied without {missing}, which its writer had seen"
                ));
            }
        }
        Ok(())
    }

    /// Checks that each stored version comes from an applied write, and is stored once.
    fn check_versions(&self) -> Result<(), String> {
        for (key, versions) in self.store.iter() {
            if !versions.is_sorted_by(|one, next| one.dot < next.dot) {
                return Err(format!("the versions of {key} are repeated or out of order"));
            }
            if let Some(version) = versions.iter().find(|version| !self.clock.contains(version.dot))
            {
                return Err(format!(
                    "{key} has the version {}, which the clock lacks",
                    version.dot
                ));
            }
        }
        Ok(())
    }
}

fn of_property(property: &'static str, outcome: Result<(), String>) -> Result<(), Violation> {
    outcome.map_err(|what| Violation { property, what })
}
