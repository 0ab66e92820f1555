//! The files that commands write, and the descriptors that `distdbctl` has inherited.

pub(crate) mod atomic_file;
pub(crate) mod inherited;
pub(crate) mod privacy;
pub(crate) mod state_file;
