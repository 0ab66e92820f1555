//! The cluster, independent of the replication modes: its members and their addresses, how they
//! greet each other, which of them seem to have failed, and what is left if the majority has.

pub mod capacity;
pub mod detector;
pub mod generation;
pub mod greeting;
pub mod hello;
pub mod joining;
pub mod members;
pub mod membership;
pub mod recovery;
pub mod survey;
pub(crate) mod upgrade;
