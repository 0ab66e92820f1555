//! The layers below the clients, for distdb's own programs: sockets, lines and clocks. They are not
//! part of the stable interface.
//!
//! - [`Link`] sends a request with retries or once, pipelines requests, and runs a watch or a lease.
//! - [`PipelinedRequestWriter`] feeds a link's pipeline from another thread.
//! - [`ReplyCountingConnection`] generates load.
//! - [`Connection`] carries lines as they are.

mod clock;
mod connection;
pub mod discovery;
mod link;
mod pipeline_writer;
mod reply_counting;
mod socket;

pub use clock::{Clock, Deadline, poll_timeout};
pub use connection::{Channel, Connection, ReceiveError};
pub use link::{Link, Transport};
#[cfg(feature = "tokio")]
pub(crate) use link::{open_any, pauses};
pub use pipeline_writer::PipelinedRequestWriter;
pub use reply_counting::{CountedReplies, CountedWatchLines, ReplyCountingConnection};
#[cfg(feature = "tokio")]
pub(crate) use socket::pause_before_sending;
pub use socket::{SocketOpenError, open};

use distdb_protocol::client::retry::RequestIds;

/// The request ids of a new client.
pub fn request_ids() -> RequestIds {
    RequestIds::new(u128::from(random()) << 64 | u128::from(random()))
}

/// A random number.
pub fn random() -> u64 {
    getrandom::u64().expect("Linux has a source of randomness")
}
