//! The logic of a client, without IO. The crate `distdb-client` adds sockets and clocks, and the
//! simulator drives the same code.
//!
//! - [`retry`] repeats a request where that is safe, and knows whether a failed write was applied.
//! - [`session`] remembers what a client has seen, so that no node shows it an older state.
//! - [`pages`] continues a list at the revision of its first page.
//! - [`txn`] chooses the operation for a transaction, and reads any answer in one form.
//! - [`pipeline`] keeps many requests in flight on one connection.
//! - [`watch`], [`lease`] and [`lock`] survive the loss of a connection. Each is a [`Machine`],
//!   which takes protocol lines and the time, and returns requests and events.
//!
//! # Invariants
//!
//! - A write whose outcome is unknown is only ever repeated under the same request id.
//! - [`Error::applied`] is `No` only if no attempt can have taken effect.
//! - In raft mode a watch delivers each change once, in order, or fails.
//! - A lease's remaining time is counted from the time when a confirmed keep-alive was sent, not
//!   from its answer.

pub mod decode;
mod error;
pub mod lease;
pub mod lock;
pub mod pages;
pub mod pipeline;
mod policy;
pub mod retry;
pub mod session;
#[cfg(test)]
mod tests;
#[doc(hidden)] // Only for distdb's own clients.
pub mod txn;
pub mod watch;

pub use error::{Error, ErrorKind};
pub use policy::{Patience, Policy};

use std::time::Duration;

use crate::ops::request::Call;
use crate::time::Time;

/// A conversation with one node at a time, on a connection of its own.
///
/// A driver carries out each [`Machine::output`], then passes on a line that has arrived, and so
/// forth. With neither left it calls [`Machine::on_idle`], and then waits for a line or for
/// [`Machine::wake_at`]. So a process that was stopped reads its answers before it misses them.
///
/// An error of any method ends the conversation.
pub trait Machine {
    /// What it reports to its user.
    type Event;

    /// A line has arrived.
    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error>;

    /// The connection has failed, or could not be opened.
    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error>;

    /// No line is waiting.
    fn on_idle(&mut self, now: Time) -> Result<(), Error>;

    /// The next thing to do.
    fn output(&mut self) -> Option<Output<Self::Event>>;

    /// When `on_idle` has something to do.
    fn wake_at(&self) -> Option<Time>;
}

/// What a [`Machine`] wants from its driver.
#[derive(Debug, PartialEq)]
pub enum Output<E> {
    /// Send this call within this time, and connect first if necessary.
    Send(Box<Call>, Duration),
    /// Close the connection. The next one goes to the next node.
    Disconnect,
    /// An event to report to the user.
    Event(E),
}
