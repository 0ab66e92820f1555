//! The cluster, independent of the replication modes: its members and their addresses, the
//! handshake, failure detection, and recovery after the loss of a majority.

pub(crate) mod budgets;
pub mod capacity;
pub mod detector;
pub mod forming;
pub mod generation;
pub mod hello;
pub mod joining;
pub mod limits;
pub mod members;
pub mod membership;
pub mod probing;
pub mod recovery;
pub mod survey;
pub mod upgrade;
