//! Runs and supervises users' commands, and waits for signals and timers.

pub(crate) mod boottime;
pub(crate) mod check;
pub(crate) mod child;
pub(crate) mod forward;
pub(crate) mod helper;
pub(crate) mod repeated_check;
pub(crate) mod shutdown;
pub(crate) mod signals;
pub(crate) mod terminal;
pub(crate) mod time_limit;
pub(crate) mod waiting;
