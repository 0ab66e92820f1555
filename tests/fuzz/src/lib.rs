//! The fuzz targets, and the properties that must hold for any input.
//!
//! Each target is a module with a function that takes arbitrary bytes. It panics if distdb panics
//! or a property is violated. The programs in `fuzz_targets` connect these functions to libFuzzer.
//! `make fuzz` runs them, starting from the inputs in `tests/fuzz/corpus`.
//!
//! - [`control_line`] takes a line from a client. A parsed call survives a round trip.
//! - [`peer_frame`] takes bytes from a peer. A parsed message survives a round trip, and its memory
//!   is at most a multiple of the input.
//! - [`node_step`] takes peer messages, client lines and crashes. Everything that the node sends is
//!   plausible and fits into a frame, and the node can restart from what it wrote.
//! - [`wal`] takes writes to a log, and damage to its files. Either the data before the damage is
//!   recovered, or nothing is changed. A second start finds the same.
//! - [`snapshot`] takes the frames of a snapshot. A parsed snapshot survives a round trip, and a
//!   node accepts it.
//! - [`txn`] takes the text of a transaction. A parsed transaction survives a round trip, as text
//!   and as JSON.
//! - [`http2`] takes bytes from a client of the gateway. Their repair does not depend on how they
//!   are split, and a second repair changes nothing.

mod allocation;
pub mod control_line;
pub mod http2;
/// Two modules of the test kit, without the rest of it, which takes longer to build.
#[path = "../../src"]
mod kit {
    pub mod disk;
    pub mod host;
}
pub mod node_step;
pub mod peer_frame;
mod sealed;
pub mod snapshot;
mod source;
pub mod txn;
pub mod wal;

pub use kit::{disk, host};
