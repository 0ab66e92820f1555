//! The commands: four groups, and `bench`, `check`, `top` and `trace`. Each command has a file of
//! its name, with its flags.

pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod data;
pub(crate) mod jobs;
pub(crate) mod top;
pub(crate) mod trace;
