//! The commands: four groups, and `bench`, `check`, `top` and `trace`. Each command has a file of
//! its name, with its flags. The other files are parts that commands of several groups share.

pub(crate) mod bench;
pub(crate) mod changed_field;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod data;
pub(crate) mod jobs;
pub(crate) mod prefix_checks;
pub(crate) mod prefix_update;
pub(crate) mod prepared_request;
pub(crate) mod printing;
pub(crate) mod ranges;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod undo_warning;
