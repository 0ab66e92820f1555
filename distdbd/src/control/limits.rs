//! Limits the memory, permits and time that clients can use on this node.
//!
//! [`memory_budget`] limits all clients together, [`user_share`] each user, and [`flow_control`]
//! each connection. [`fair_scheduler`] decides whose request is next.

pub(crate) mod fair_scheduler;
pub(crate) mod flow_control;
pub(crate) mod memory_budget;
pub(crate) mod user_share;
