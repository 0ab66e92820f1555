//! The segments of the log: their space is reserved and filled with zeros in advance, and they are
//! written with direct I/O.

pub(crate) mod direct_io;
pub(crate) mod preallocation;
pub(crate) mod rename_reserve;
mod zero_fill_pacing;
