//! Detects a data directory that the node must not use: a copy, one in an old format, one with a
//! twin, and one whose files were truncated or replaced.

pub(crate) mod copy_detection;
pub(crate) mod old_format;
pub(crate) mod read_back;
pub(crate) mod truncation;
pub(crate) mod twin_mark;
