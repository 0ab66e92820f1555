//! The commands that test, measure and observe a cluster.

pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod top;
pub(crate) mod trace;
