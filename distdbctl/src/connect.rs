//! Talks to nodes, through sockets or ssh, as the global flags say.

pub(crate) mod binary_keys;
pub(crate) mod change_watcher;
pub(crate) mod client;
pub(crate) mod interrupt;
pub(crate) mod key_snapshot;
pub(crate) mod omissions;
pub(crate) mod outage;
pub(crate) mod pipeline;
pub(crate) mod refusal;
