//! A session file records what a shell script has seen, across nodes and concurrent commands, so
//! that its session reads in raft and causal mode don't return older data.
//!
//! The file is one line of JSON:
//!
//! ```text
//! {"version":1,"cluster":"7d1f00c2a9e3b456","context":"000000000000001a:5","revision":42}
//! ```
//!
//! `cluster` identifies the cluster; no request is sent to another one. `context` is what was seen
//! in causal mode, and `revision` what was seen in raft mode: see
//! [`distdb_protocol::client::session`]. Each reply is merged into the file before it is printed.
//!
//! # Invariants
//!
//! - The session only advances: a merge takes the greater value of each entry.
//! - The file is replaced atomically, so a reader needs no lock.
//! - Concurrent commands never undo each other's merges (C17): each holds the file's lock from
//!   reading the file to replacing it.
//! - No temporary file is left behind, unless a process is killed in the instant between writing
//!   the new file and renaming it.
//!
//! A missing or empty file, such as one from `mktemp`, is a session that has seen nothing. The file
//! is not synced, so after a power cut it may be a few seconds out of date.

pub(crate) mod file;
pub(crate) mod pipelined;

#[cfg(test)]
mod tests;
