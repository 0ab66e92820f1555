//! The keys and values that all three modes use, and the state that raft mode replicates:
//! the [`command`]s in its log, the [`store`] that they change, and the [`session`]s of clients.

#[doc(hidden)] // Only for the migration from etcd.
pub mod accounts;
#[doc(hidden)] // Only for the daemon.
pub mod agents;
pub mod batch;
pub mod command;
mod free_items;
pub mod history;
pub mod journal;
pub mod lease;
pub mod lock;
mod map_diff;
pub mod once;
pub mod outcome;
pub mod page;
pub mod reserve;
pub mod revision_jump;
pub mod secrets;
pub mod session;
pub mod state;
pub mod store;
