//! The test kit of distdb.
//!
//! It tests the protocol code of `common` in four ways:
//!
//! - [`sim`] runs thousands of whole clusters in virtual time, with faults drawn from a seed. Any
//!   failure can be replayed from its seed.
//! - [`script`] drives nodes step by step. Each file in `tests/scripts` is one scenario, and
//!   records the nodes' expected output.
//! - `tests/tests/wire*.rs` pin the encoding of peer messages.
//! - [`cluster`] starts real daemons on this machine, and kills, pauses and partitions them;
//!   [`soak`] combines all faults in a long run; [`etcd`] compares distdb with a real etcd.
//!
//! Running nodes and checking them are separate jobs. In simulations and scripts, [`check`]
//! verifies the inputs and outputs of the nodes. [`distdb_store::check`] verifies a
//! [`distdb_store::history`] of client answers, so it also works for real clusters. Simulations and
//! scripts drive a [`host`]: a node with its simulated [`disk`]. [`describe`] formats what happened
//! as text.

pub mod bounds;
pub mod check;
pub mod cluster;
pub mod describe;
pub mod disk;
pub mod etcd;
pub mod host;
pub mod model;
mod sample;
pub mod script;
pub mod sim;
pub mod soak;
pub mod trace;

pub use sample::seeds;
