//! Checkers of histories: could a single store have given clients these answers?
//!
//! They see only requests and answers, so they work for simulated and real clusters, whatever is
//! inside. `distdbctl check` uses them on a live cluster.

pub mod linearizability;
mod operation_table;
pub mod revisions;
#[cfg(test)]
mod test_histories;

use std::fmt;

/// A property that was violated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    /// What was observed.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.what)
    }
}
