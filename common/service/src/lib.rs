//! Logging, signals and metrics for distdb's long-running programs. This crate is not a stable
//! interface.
//!
//! - [`stderr`] writes lines without blocking the program for long.
//! - [`signals`] lets signals terminate process 1 of a container like any other process.
//! - [`privacy`] keeps other users from reading an output file with secrets.
//!
//! The feature `server` adds these modules:
//!
//! - `logging` writes structured logs.
//! - `server` handles the signals for a graceful shutdown, and reports to systemd.
//! - `probes` serves metrics and health checks, on connections that `tcp` accepts.
//! - `metrics` writes Prometheus' text format.
//! - `huge_pages` keeps the memory use of an idle server low.

#[cfg(feature = "server")]
pub mod huge_pages;
#[cfg(feature = "server")]
pub mod logging;
#[cfg(feature = "server")]
pub mod metrics;
pub mod privacy;
#[cfg(feature = "server")]
pub mod probes;
#[cfg(feature = "server")]
pub mod server;
pub mod signals;
pub mod stderr;
#[cfg(feature = "server")]
pub mod tcp;
