//! Keeps the state of causal mode on disk.
//!
//! `persistence` writes WAL records and snapshots, `durability` tracks which records are synced,
//! and `recovery` reads both back at a restart. The stored formats are in
//! [`record`](super::record) and [`snapshot`](super::snapshot).

pub(super) mod durability;
pub(super) mod persistence;
pub(super) mod recovery;
