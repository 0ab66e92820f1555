//! Heartbeats, and the failure detection that is based on them.
//!
//! A heartbeat carries the sender's vector clock and a hash of its keys. So it also acknowledges
//! writes, reveals lost ones, and shows when two replicas have diverged.
//!
//! `exchange` sends and handles heartbeats. `probes` sends them only to the peers that are probed,
//! in a cluster that uses probes. Both keep their numbers and failure detectors in `state`.

mod exchange;
mod probes;
pub(super) mod state;
