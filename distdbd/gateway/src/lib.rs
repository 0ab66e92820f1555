//! The gateway that lets etcd's clients use distdb. It serves etcd's v3 API, as gRPC and as JSON on
//! one port, by sending requests to the control socket of one node.
//!
//! ```text
//!  client ─▶ server ────▶ wire ───────▶ api ─────────────▶ node ─▶ control socket
//!            TLS, HTTP    gRPC, JSON    etcd's semantics   retries, batches, headers
//! ```
//!
//! - [`proto`] has etcd's messages, and [`status`] its errors.
//! - [`args`] parses the command line. [`serve`] keeps the port open while the daemon is serving.
//! - [`migrate`] copies a running etcd into a backup, through the gRPC [`client`].
//!
//! # Invariants
//!
//! - The gateway holds no data. Each write of a client is in one atomic request to the daemon.
//! - Each request for a client names its etcd user, and the daemon checks that user's permissions.
//! - A write whose outcome is unknown fails with "request timed out", whatever else went wrong.
//! - A watch delivers each change once and in order. Progress is never ahead of the events.
//! - Without a serving daemon the port is closed, so that clients move to another member.
//! - When the gateway or its daemon is told to stop, the calls in progress finish first.

mod api;
pub mod args;
pub mod client;
mod cpu_queue;
mod daemon;
mod lifecycle;
mod log_throttle;
mod metrics;
pub mod migrate;
mod node;
#[doc(hidden)] // Public only so that `main.rs` can use it.
pub mod passwd;
mod password;
mod prompt;
pub mod proto;
mod server;
pub mod status;
mod tls;
mod wire;

pub use distdb_service::logging;
pub use lifecycle::{GatewayRunError, serve};
