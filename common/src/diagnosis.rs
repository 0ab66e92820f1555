//! What a node says about itself and its cluster: `status`, `health`, `ready` and `explain`.
//!
//! These are more methods of [`crate::node::Node`]. They only read it.

mod explain;
mod member_survey;
mod readiness;
mod recovery_advice;
mod report;
mod voter_warnings;
mod zones;

pub use recovery_advice::Findings;
