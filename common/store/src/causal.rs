//! The stored data of causal mode: the [`mod@write`]s that nodes exchange, and the [`store`] of the
//! [`version`]s that they leave.

pub mod hybrid;
pub mod patch;
pub mod store;
pub mod version;
pub mod write;

use std::sync::Arc;

use distdb_protocol::clock::VectorClock;

use crate::causal::hybrid::Timestamp;
use crate::causal::store::Store;
use crate::causal::write::Write;
use crate::kv::session::Sessions;

/// A node's persistent causal state at one WAL position. It is never sent to peers, which get
/// single writes or a state transfer instead.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The WAL position of the last change that the snapshot includes.
    pub position: u64,
    /// The writes that the node has seen.
    pub clock: VectorClock,
    /// The node's Lamport clock.
    pub lamport: u64,
    /// The latest timestamp of the node's hybrid clock.
    pub time: Timestamp,
    /// Whether the node has a complete state, and so serves clients.
    pub ready: bool,
    /// The recent writes that some members may still lack, with each writer's writes in order.
    pub log: Vec<Arc<Write>>,
    /// The outcomes of executed requests that carry an id, by which retries are recognised.
    pub sessions: Sessions,
    pub store: Store,
}
