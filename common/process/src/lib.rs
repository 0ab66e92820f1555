//! Logging and signals for distdb's long-running programs. It is not a stable interface.
//!
//! - [`stderr`] writes lines without blocking the program for long.
//! - [`signals`] lets process 1 of a container end like any other process.
//! - With the feature `server`, `logging` writes structured logs, and `server` has the signals for
//!   a graceful shutdown and the reports to systemd. `probes` serves metrics and health checks, on
//!   the connections of `tcp`, and `metrics` writes their text. `huge_pages` keeps an idle server
//!   small.

#[cfg(feature = "server")]
pub mod huge_pages;
#[cfg(feature = "server")]
pub mod logging;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
pub mod probes;
#[cfg(feature = "server")]
pub mod server;
pub mod signals;
pub mod stderr;
#[cfg(feature = "server")]
pub mod tcp;
