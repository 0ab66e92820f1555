//! The deterministic core of distdb, a distributed key-value store.
//!
//! Nothing here does IO. There is no clock, no ambient randomness, no thread, no `async` and no
//! logging: time is an argument, maps are ordered, and the work to do comes back as
//! [`protocol::Effects`]. The same records and inputs give the same effects, byte for byte. So the
//! simulator in `tests` can replay any run from its seed, and it runs the same code as `distdbd`.
//! Long work comes back as jobs, if the driver asks for them.
//!
//! # The modules, from the top down
//!
//! Each imports only from those below it; a test compares this table with the code.
//!
//! ```text
//! node: one node: routes each key to its mode, serves watches, keeps its files
//! backup: writes the contents of a node to a file, and restores them
//! broadcast, causal, raft_mode: the three modes (labs 1 to 3); none of them imports another
//! raft: consensus on a log whose commands it does not interpret
//! kv: the state that raft mode replicates: keys and their history, leases, locks, watches
//! protocol: the common interface of the modes: inputs, effects, and which effects wait for a sync
//! cluster: the members, their keys and links, the handshake, failure detection, recovery
//! storage, peer, observe, check: log and snapshots; frames; events; checkers of histories
//! config: the settings of a node's core
//! history, key_map, text: what clients did; the ordered map of the stores; text files
//! ```
//!
//! Below them is the crate [`distdb_protocol`], whose modules this one re-exports: the operations,
//! the logic of a client, and the basic types.
//!
//! # Where to begin
//!
//! - **A new operation**: its fields in [`ops::keys`], [`ops::locks`] or [`ops::admin`], its line
//!   in the table of [`ops::request`], which begins with the cluster version that it needs, and its
//!   effect in [`kv::state`] (raft) or [`causal`]. Parser, log, help and version check follow from
//!   these. It compiles once `ops/view.rs` says what it touches, from which permissions and
//!   admission follow; `ops/served.rs` names the part that serves it; that part handles it; and
//!   `node/routing.rs` has its route. `ops/version.rs` lists arguments that need a later version.
//! - **A new field of a request or an answer**: its struct in [`ops`], and the code that uses it.
//! - **What a mode does with a message**: `step` of [`broadcast`], [`causal`], or [`raft`] with its
//!   [`raft_mode`] for clients. The documentation of [`raft_mode`] names its three parts.
//! - **A fact for `status` or `explain` that only the daemon has**: [`node::HostFacts`].
//! - **A reply that only the daemon can build**: [`protocol::ReplyFacts`].
//! - **What a restart finds**: [`node::files`] over [`storage`].
//! - **A size limit**: [`sizes`], where the limits are derived from one another.
//!
//! # Invariants
//!
//! - State changes only in [`protocol::Protocol::step`] and `flush`.
//! - Nothing that promises durability leaves a node before it is durable: effects are held back
//!   until [`protocol::Input::Durable`], or by [`protocol::Effects::commit`].
//! - The core owns its stores and changes them; its driver never does.
//! - JSON is used in [`ops`], in [`cluster::hello`] and in traces; frames and disk use postcard.
//! - Everything has a limit. The size limits that depend on one another are in [`sizes`].

pub mod backup;
pub mod broadcast;
pub mod causal;
pub mod check;
pub mod cluster;
pub mod config;
pub mod history;
mod key_map;
pub mod kv;
pub mod node;
pub mod observe;
pub mod peer;
pub mod protocol;
pub mod raft;
pub mod raft_mode;
pub mod storage;
#[cfg(test)]
mod test_sampling;
pub mod text;
#[cfg(test)]
mod work_counter;

pub use distdb_protocol::{
    access, client, clock, identity, invitation, key, modes, ops, sizes, term, time, value,
};
#[doc(hidden)]
pub use raft_mode as desk;
