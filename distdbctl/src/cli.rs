//! The command line: the table of commands, the parser, and the dispatch to [`crate::cmd`].
//!
//! `batch`, `completion` and `help` are here too, because they need the table of all commands.

pub(crate) mod args;
mod batch;
mod command_table;
mod completion;
pub(crate) mod dispatch;
pub(crate) mod help;
mod needs;
pub(crate) mod usage_warnings;
