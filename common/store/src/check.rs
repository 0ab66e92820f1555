//! Consistency checkers for client histories: could a single store have given these answers?
//!
//! The checkers see only requests and answers, so they work for simulated and real clusters alike.
//! `distdbctl check` uses them on a live cluster.

pub mod linearizability;
mod operation_table;
pub mod revisions;
#[cfg(test)]
mod test_histories;

use std::fmt;

/// A violation of a consistency property, found by a checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    /// A description of the operations that violate the property.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.what)
    }
}
