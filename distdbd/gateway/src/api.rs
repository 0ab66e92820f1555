//! The handlers of etcd's services, which translate each call into operations of the daemon.
//! Handlers work on decoded messages, so the same handler serves gRPC and JSON.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod hash;
pub(crate) mod health;
mod keys;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
mod lock_queue;
mod paged_scan;
pub(crate) mod permissions;
mod range;
pub(crate) mod range_stream;
pub(crate) mod snapshot;
pub(crate) mod txn;
mod validation;
pub(crate) mod version;
pub(crate) mod watch;
