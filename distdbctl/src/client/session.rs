//! A session: what a shell script has seen, in a small file, whichever nodes it asks and however
//! many commands it runs side by side.
//!
//! The file is one line of JSON:
//!
//! ```text
//! {"version":1,"cluster":"7d1f00c2a9e3b456","context":"000000000000001a:5","revision":42}
//! ```
//!
//! `cluster` is where it was seen: another one is asked nothing. `context` is what was seen in causal
//! mode, `revision` what was seen in raft mode: see [`common::client::session`]. What an answer has
//! seen is merged into the file before it is printed.
//!
//! # Invariants
//!
//! - The file only grows: a merge takes the greater of each entry.
//! - It is never torn: it is replaced as a whole. Who only reads it needs no lock.
//! - Of commands that run side by side none undoes what another has merged (C17): each holds the
//!   file's own lock from reading to replacing it.
//! - Nothing else is left beside it, unless a process is killed in the instant between writing the
//!   new file and renaming it.
//!
//! A file that is not there, or is empty (`mktemp` makes such), is a session that has seen nothing.
//! It is not synced: after a power cut it may be as it was some seconds before.

pub(crate) mod file;
pub(crate) mod running;

#[cfg(test)]
mod tests;
