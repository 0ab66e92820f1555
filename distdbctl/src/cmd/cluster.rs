//! The commands that create, inspect and operate a cluster.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod bridge;
pub(crate) mod debug_bundle;
pub(crate) mod explain;
pub(crate) mod fault;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod member;
pub(crate) mod mode;
pub(crate) mod secret;
pub(crate) mod status;
pub(crate) mod sync;
pub(crate) mod upgrade;
pub(crate) mod wait;
