//! The logic of a client, without IO. The crate `distdb-client` adds sockets and clocks, and the
//! simulator drives the same code.
//!
//! - [`retry`] repeats a request where that is safe, and tracks whether a failed write was applied.
//! - [`session`] remembers what a client has seen, so that no node shows it an older state.
//! - [`pages`] continues a list at the revision of its first page.
//! - [`txn`] chooses the operation for a transaction, and converts its answer to one common form.
//! - [`prefix`] decides what a prefix without a final slash means.
//! - [`fence`] makes a write depend on the lock and the queue item that its sender works under.
//! - [`pipeline`] keeps many requests in flight on one connection.
//! - [`watch`], [`lease`] and [`lock`] survive the loss of a connection. Each is a [`Machine`],
//!   which takes protocol lines and the time, and returns requests and events.
//! - [`acquire`] gets a lease and a lock, by running two of those machines.
//! - [`once`] runs a job once per period, and [`queue`] pushes and takes items. Both send their
//!   requests through a [`driver`].
//! - [`follow`] keeps a copy of the keys with a prefix current.
//! - [`leased_key`] keeps a key under a lease, such as the entry of a service.
//! - [`observe`] follows the leaders of an election.
//!
//! # Invariants
//!
//! - A write whose outcome is unknown is only ever repeated under the same request id.
//! - [`Error::applied`] is `No` only if no attempt can have taken effect.
//! - In raft mode a watch delivers each change once, in order, or fails.
//! - A lease's remaining time counts from when the last confirmed keep-alive was sent, not from
//!   when its answer arrived.

#[doc(hidden)] // Only for distdb's own clients.
pub mod acquire;
pub mod decode;
#[doc(hidden)] // Only for distdb's own clients.
pub mod driver;
mod error;
#[doc(hidden)] // Only for distdb's own clients.
pub mod fence;
#[doc(hidden)] // Only for distdb's own clients.
pub mod follow;
pub mod lease;
#[doc(hidden)] // Only for distdb's own clients.
pub mod leased_key;
pub mod lock;
#[doc(hidden)] // Only for distdb's own clients.
#[doc(hidden)] // Only for distdb's own clients.
pub mod observe;
#[doc(hidden)] // Only for distdb's own clients.
pub mod once;
pub mod pages;
pub mod pipeline;
mod policy;
#[doc(hidden)] // Only for distdb's own clients.
pub mod prefix;
#[doc(hidden)] // Only for distdb's own clients.
pub mod queue;
pub mod retry;
pub mod session;
#[doc(hidden)] // Only for distdb's own clients.
pub mod setting;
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

/// A client-side state machine that talks to one node at a time.
///
/// The driver, which owns the socket and the clock, runs a loop: it carries out every
/// [`Machine::output`], and passes each received line to [`Machine::on_line`]. When neither outputs
/// nor lines are left, it calls [`Machine::on_idle`], and then waits for the next line or until
/// [`Machine::wake_at`]. Because of this order, a process that was suspended reads the answers that
/// have arrived before it checks for timeouts.
///
/// If any method returns an error, the state machine has failed and must not be used further.
pub trait Machine {
    /// The type of the events that the state machine reports to the application.
    type Event;

    /// Handles a line received from the node.
    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error>;

    /// Handles a connection that has failed or could not be opened.
    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error>;

    /// Handles timers. The driver calls this when no received line is waiting.
    fn on_idle(&mut self, now: Time) -> Result<(), Error>;

    /// Takes the next action for the driver to carry out, if there is one.
    fn output(&mut self) -> Option<Output<Self::Event>>;

    /// Returns when `on_idle` must be called next, or `None` if no timer is running.
    fn wake_at(&self) -> Option<Time>;
}

/// An action that a [`Machine`] asks its driver to carry out.
#[derive(Debug, PartialEq)]
pub enum Output<E> {
    /// Send the call within the given time, connecting first if necessary.
    Send(Box<Call>, Duration),
    /// Close the connection, and open the next connection to the next node.
    Disconnect,
    /// An event to report to the user.
    Event(E),
}
