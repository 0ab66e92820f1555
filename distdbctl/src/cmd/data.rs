//! The commands that read, write and watch keys.

pub(crate) mod add_remove;
pub(crate) mod call;
pub(crate) mod conflicts;
pub(crate) mod delete;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod incr;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod put;
pub(crate) mod txn;
pub(crate) mod watch;
