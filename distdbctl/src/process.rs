//! Runs and supervises users' commands, and waits for signals and timers.
//!
//! A command should behave as if it were run directly: it gets its caller's file descriptors and
//! signals ([`helper`], [`forward`]). [`stopping`] has the rules for ending a command, and the
//! command's parent applies them with [`run`]. That parent is either this process ([`direct`]), or
//! a [guard](helper::guard): a helper process that outlives this one, and is controlled through
//! [`guarded`].

pub(crate) mod boottime;
pub(crate) mod check;
pub(crate) mod child;
mod descriptors;
pub(crate) mod direct;
pub(crate) mod forward;
pub(crate) mod guarded;
pub(crate) mod helper;
pub(crate) mod repeated_check;
pub(crate) mod run;
pub(crate) mod signal_number;
pub(crate) mod signals;
pub(crate) mod stopping;
pub(crate) mod terminal;
mod tree;
pub(crate) mod waiting;
