//! Converts traces of causal mode into steps of `spec/TraceCausal.tla`.
//!
//! Most lines become one step. These facts are inferred from several lines:
//!
//! - **Order.** The Lamport clocks determine the order of steps. A message that was sent while its
//!   sender's disk sync ran is received before that sync ends, unless the receiver was slow.
//! - **Answers** are sent once their write is on the disk. So they become steps after that `Sync`,
//!   or are dropped if a crash comes first.
//! - **Crashes.** Each `Recover` after a node's first implies a crash. It also shows whether the
//!   record that was being synced reached the disk.
//! - **Blocking drivers,** which wait for the disk, report no `SaveRecord`. Each of their syncs is
//!   taken to begin just before it ends.
//! - **New node ids.** A known machine with a new id has lost its disk, which becomes a `Wipe`
//!   step. Any other new node becomes a `Join` step.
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
