//! Serves the requests of this node's clients.
//!
//! ```text
//! request ─▶ parked_requests ─┬─▶ reads ─────────────────────────────────────────────▶ reply
//!                             └─▶ write_checks ─▶ writes or prefix_deletion ─▶ acks ─▶ reply
//! ```
//!
//! A request is parked until this node has every write that its client has seen. The reply to a
//! write waits in `acks` until the requested number of members have the write on their disks.

pub(super) mod acks;
pub(super) mod parked_requests;
pub(super) mod prefix_deletion;
mod reads;
pub(super) mod write_checks;
mod write_receipt;
mod write_request;
mod writes;
