//! The commands, in four groups. Each file is named after its command, and has its flags.

pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod data;
pub(crate) mod jobs;
