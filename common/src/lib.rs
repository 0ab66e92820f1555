//! The deterministic core of distdb, a distributed key-value store.
//!
//! This crate does no IO. It has no clock, no ambient randomness, no thread, no `async` and no
//! logging: time is an argument, maps are ordered, and the work to do is returned as
//! [`protocol::Effects`]. The same stored records and inputs give the same effects, byte for byte.
//! So the simulator in `tests` can replay any run from its seed, with the same code as `distdbd`.
//! The *driver*, which is the daemon or the simulator, performs the effects. It can also request
//! that long work be returned as jobs, to run them in the background.
//!
//! # The modules, from the top down
//!
//! Each module imports only from the rows below its own. A test compares this table with the code.
//!
//! ```text
//! node: one node: routes each key to its mode, serves watches, keeps its files
//! backup: writes the contents of a node to a file, and restores them
//! broadcast, causal, raft_mode: the three modes (labs 1 to 3); none of them imports another
//! raft: consensus on a log whose commands it does not interpret
//! hash_tree: finds the keys in which two nodes differ, for the repairs of broadcast and causal
//! kv: the state that raft mode replicates: keys and their history, leases, locks, watches
//! protocol: the common interface of the modes: inputs, effects, and which effects wait for a sync
//! cluster: the members, their keys and links, the handshake, failure detection, recovery
//! storage, peer, observe, check: log and snapshots; frames; events; checkers of histories
//! config: the settings of a node's core
//! history, key_map: what clients did; the ordered map of the stores
//! ```
//!
//! Below all of them is the crate [`distdb_protocol`], which has the operations, the logic of a
//! client, and the basic types.
//!
//! # Where to begin
//!
//! - **A new operation**: define its fields in [`distdb_protocol::ops::keys`],
//!   [`distdb_protocol::ops::locks`] or [`distdb_protocol::ops::admin`]. Add its line to the table
//!   in [`distdb_protocol::ops::request`], starting with the cluster version that it needs.
//!   Implement it in [`kv::state`] (for raft mode) or [`causal`]. Parsing, logging, help and the
//!   version check are derived from these. The compiler then requires four more edits: in
//!   `ops/view.rs`, what the operation accesses, which determines permissions and admission; in
//!   `ops/served.rs`, the component that serves it; a handler in that component; and a route in
//!   `node/routing.rs`. `ops/version.rs` lists arguments that need a later cluster version.
//! - **A new field of a request or an answer**: its struct in [`distdb_protocol::ops`], and the
//!   code that uses it.
//! - **How a mode handles a message**: `step` of [`broadcast`], [`causal`] or [`raft`]. Client
//!   requests in raft mode go through [`raft_mode`], whose documentation names its three parts.
//! - **A fact for `status` or `explain` that only the daemon has**: [`node::HostFacts`].
//! - **A reply that only the daemon can build**: [`protocol::ReplyFacts`].
//! - **What a node reads when it restarts**: [`node::files`], which builds on [`storage`].
//! - **A size limit**: [`distdb_protocol::sizes`], where the limits are derived from one another.
//!
//! # Invariants
//!
//! - State changes only in [`protocol::Protocol::step`] and `flush`.
//! - No reply or message that promises durability leaves a node before the data is on disk. Such
//!   effects are held back until [`protocol::Input::Durable`], or by [`protocol::Effects::commit`].
//! - Only the core changes its stores; the driver never does.
//! - JSON is used in [`distdb_protocol::ops`], in [`cluster::hello`] and in traces; frames and disk
//!   use postcard.
//! - Everything has a limit. The size limits that depend on one another are in
//!   [`distdb_protocol::sizes`].

pub mod broadcast;
pub mod causal;
pub mod cluster;
pub mod config;
pub mod node;
pub mod observe;
pub mod peer;
pub mod protocol;
pub mod raft;
pub mod raft_mode;
pub mod storage;
#[cfg(test)]
#[path = "../store/src/test_sampling.rs"]
mod test_sampling;
pub mod watch;
