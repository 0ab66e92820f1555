//! Talks to nodes, through sockets or ssh, as the global flags say.

pub(crate) mod client;
pub(crate) mod interrupt;
pub(crate) mod outage;
