//! The control protocol of distdb, a distributed key-value store: every request and its answer, and
//! the logic of a client.
//!
//! Nothing here does IO or reads a clock. Most programs use the crate `distdb-client`, which runs
//! this logic on a socket.
//!
//! # The modules, from the top down
//!
//! Each module imports only from the modules below it. A test compares this table with the code.
//!
//! ```text
//! client: the logic of a client: retries, sessions, paging, pipelines, watches, leases, locks
//! ops, resolver: every request and its answer; what readers see of concurrent values
//! clock, modes: which writes were seen; the mode of each key
//! access, invitation: access control; invitations to join
//! key, value, term, time: basic types
//! identity, shell, sizes: names and ids; quoting for a shell; size limits
//! ```
//!
//! Items that are hidden from this documentation are only for distdb's own server.

pub mod access;
pub mod client;
pub mod clock;
pub mod identity;
pub mod invitation;
pub mod key;
pub mod modes;
pub mod ops;
pub mod resolver;
#[doc(hidden)]
pub mod shell;
pub mod sizes;
pub mod term;
pub mod time;
pub mod value;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeDoctests;
