//! State transfer: a node, the receiver, fetches only the data that it lacks from a peer, the donor
//! (anti-entropy with hash trees: DeCandia et al. 2007, §4.7).
//!
//! ```text
//!  receiver                     donor
//!    │── SyncAsk ────────────────▶│ pins its state
//!    │◀── SyncTree (clock, hashes)│
//!    │── SyncBranches ───────────▶│   the branches whose hashes differ from the receiver's
//!    │◀── SyncLeaves ─────────────│
//!    │── SyncFetch (buckets) ────▶│
//!    │◀── SyncChunk ──────────────│   until done
//!    │  the staged state replaces the live one; the clocks are merged
//! ```
//!
//! The donor serves a snapshot of one moment, so each write in it comes with all that it depends
//! on. The receiver merges that snapshot into a copy of its own keys, the staged state. The copy
//! replaces the live state in a single step, so no client sees a write without its dependencies.
//!
//! Everything is compared and merged as of the moment when staging began. Writes that the receiver
//! applies after that moment, and that the donor has not seen, are added at the very end. Spec:
//! CompareLive, JoinByLiveClock and MeanwhileAtOnce are the bugs that this order avoids.
//!
//! `receiver` and `donor` handle the messages. The other modules hold the state, and do not know
//! the rest of the node: `state` owns the `incoming` transfer with its `staged_state`, and the
//! snapshots that are `pinned` for other nodes.

mod donor;
mod incoming;
mod pinned;
mod receiver;
pub(super) mod staged_state;
pub(super) mod state;
