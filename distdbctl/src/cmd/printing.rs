//! Formats the results that several commands print.

pub(crate) mod differences;
pub(crate) mod items;
pub(crate) mod siblings;
pub(crate) mod truncation;
