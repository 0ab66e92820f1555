//! Detects a data directory that the node must not use. It may be a copy, have an old format, have
//! truncated or replaced files, or be marked as a twin (a second process ran as the same member).

pub(crate) mod copy_detection;
pub(crate) mod old_format;
pub(crate) mod read_back;
pub(crate) mod truncation;
pub(crate) mod twin_mark;
