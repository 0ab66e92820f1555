//! Converts traces of causal mode into steps of `spec/TraceCausal.tla`.
//!
//! Most lines become one step. These facts are inferred from several lines:
//!
//! - **Order.** The Lamport clocks determine it. A message that has left before its sync ended is
//!   received before that sync, unless the receiver was slow.
//! - **Answers** leave when the disk has their write: they are steps after that Sync, or are
//!   dropped if a crash comes first.
//! - **Crashes.** A `Recover` that is not the first of its node. It reports whether the record that
//!   was being synced got to the disk.
//! - **Drivers that wait for the disk** report no `SaveRecord`: their syncs begin where they end.
//! - **Machines that were wiped** come back under another id: a `Wipe`. Any other new node is a
//!   `Join`.
//!
//! Nodes are named `n1` (the one that bootstrapped), `n2` and so on, and keys `k1` and so on.
//! Writes are numbered from 1, and 0 stands for a write that was never made.

mod corrupt;
mod disk;
mod events;
mod names;
mod recovery;
mod replay;

use super::{Behaviour, Line};

pub(super) use corrupt::corruptions;

/// The number that lines of causal mode have.
const LAB: u64 = 2;

pub(super) fn behaviour(lines: &[Line]) -> Result<Behaviour, String> {
    let entries = lines.iter().filter(|line| line.lab == LAB).map(events::CausalTraceLine::of);
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| !matches!(entry.event, events::CausalTraceEvent::Other));
    replay::replay(&entries)
}
