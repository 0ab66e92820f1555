//! Brings each write to every member, exactly once and in causal order.
//!
//! ```text
//!  sender                                     receiver
//!  log ─▶ reliable_links ── Writes ─▶ delivery ─▶ store and log
//!                        ◀─ Ack ─────
//! ```
//!
//! `peer` holds the state of each connection. `unsent` counts the writes that only one member has.

pub(super) mod delivery;
pub(super) mod peer;
mod reliable_links;
pub(super) mod unsent;
