//! The deterministic core of distdb, a distributed key-value store.
//!
//! This crate does no IO. It has no clock, no ambient randomness, no thread, no `async` and no
//! logging: time is an argument, maps are ordered, and the work to do is returned as
//! [`step::Effects`]. The same stored records and inputs give the same effects, byte for byte.
//! So the simulator in `tests` can replay any run from its seed, with the same code as `distdbd`.
//! The *driver*, which is the daemon or the simulator, performs the effects. It can also request
//! that long work be returned as jobs, to run them in the background.
//!
//! # The modules, from the top down
//!
//! Each module imports only from the rows below its own. A test compares this table with the code.
//!
//! ```text
//! diagnosis: what a node reports: status, health, explain
//! node: one node: routes each key to its mode, serves watches, keeps its files
//! modes: broadcast, causal and raft mode (labs 1 to 3); none of them imports another
//! consensus, watch: Raft, on a log whose commands it does not interpret; the open watches
//! step: the common interface of the modes: inputs, effects, and which effects wait for a sync
//! cluster: the members, their keys and links, the handshake, failure detection, recovery
//! storage, peer, observe: log and snapshots; frames; events
//! config: the settings of a node's core
//! ```
//!
//! Below all of them are two crates. [`distdb_store`] has the stored data of the modes, and
//! backups. [`distdb_protocol`] has the operations, the logic of a client, and the basic types.
//!
//! # Where to begin
//!
//! - **A new operation**: define its fields in a module of [`distdb_protocol::ops`]. Add its line
//!   to the table in `ops/request.rs`, starting with the cluster version that it needs. Implement
//!   it in [`distdb_store::kv::state`] (for raft mode) or [`modes::causal`]. Parsing, logging, help
//!   and the version check are derived from these. The compiler then requires four more edits: in
//!   `ops/view.rs`, what the operation accesses, which determines permissions and admission; in
//!   `ops/served.rs`, the component that serves it; a handler in that component; and a route in
//!   `node/routing.rs`.
//! - **A new field of a request or an answer**: its struct in [`distdb_protocol::ops`], and the
//!   code that uses it.
//! - **How a mode handles a message**: `step` of [`modes::broadcast`], [`modes::causal`] or
//!   [`consensus`]. Client requests in raft mode go through [`modes::raft`], whose documentation
//!   names its three parts.
//! - **A fact for `status` or `explain` that only the daemon has**: [`node::HostFacts`].
//! - **A reply that only the daemon can build**: [`step::ReplyFacts`].
//! - **What a node reads when it restarts**: [`node::files`], which builds on [`storage`].
//! - **A size limit**: [`distdb_protocol::sizes`], where the limits are derived from one another.
//!
//! # Invariants
//!
//! - Determinism is enforced by `common/clippy.toml`, and by comparing repeated simulator runs.
//! - State changes only in [`step::Protocol::step`] and `flush`.
//! - No reply or message that promises durability leaves a node before the data is on disk. Such
//!   effects are held back until [`step::Input::Durable`], or by [`step::Effects::commit`].
//! - Only the core changes its stores; the driver never does.
//! - JSON is used in [`distdb_protocol::ops`], in [`cluster::hello`] and in traces; frames and disk
//!   use postcard.
//! - Everything has a limit. The size limits that depend on one another are in
//!   [`distdb_protocol::sizes`].

pub mod cluster;
pub mod config;
pub mod consensus;
pub mod diagnosis;
pub mod modes;
pub mod node;
pub mod observe;
pub mod peer;
pub mod step;
pub mod storage;
#[cfg(test)]
#[path = "../store/src/test_sampling.rs"]
mod test_sampling;
pub mod watch;
