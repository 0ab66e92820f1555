//! The interface to the user: shared flags, the client that they configure, Ctrl-C, output, errors
//! and exit codes.

pub(crate) mod answer;
pub(crate) mod arguments;
pub(crate) mod atomic_file;
pub(crate) mod client;
pub(crate) mod error;
pub(crate) mod escape;
pub(crate) mod exit;
pub(crate) mod flags;
pub(crate) mod helper_processes;
pub(crate) mod inherited;
pub(crate) mod interrupt;
pub(crate) mod manual;
pub(crate) mod outage;
pub(crate) mod output;
pub(crate) mod quoting;
pub(crate) mod ssh_logins;
pub(crate) mod state_file;
pub(crate) mod table;
