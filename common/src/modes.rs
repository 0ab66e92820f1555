//! The three replication modes. None of them imports another; [`crate::node`] routes each key to
//! one.

pub mod broadcast;
pub mod causal;
pub mod raft;
