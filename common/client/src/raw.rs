//! The low-level layers under the clients: sockets, JSON lines and clocks. They are for distdb's
//! own programs, and are not part of the stable interface.
//!
//! - [`Link`] sends requests, with or without retries or pipelined, and runs a watch or a lease.
//! - [`WriteFences`] knows the locks and queue items that a client works under.
//! - [`PipelinedRequestWriter`] feeds a link's pipeline from another thread.
//! - [`ReplyCountingConnection`] only counts replies, for load generators.
//! - [`LeasedKeyDriver`] keeps a key under a lease.
//! - [`Connection`] sends and receives lines without parsing them.

mod acquire;
mod clock;
mod connection;
pub mod discovery;
mod fence;
mod lease_marker;
mod leased_key;
mod link;
mod pipeline_writer;
mod reply_counting;
mod socket;

pub use acquire::turn_acquire;
pub use clock::{Clock, Deadline, poll_timeout};
pub use connection::{Channel, Connection, ReceiveError};
pub use distdb_protocol::client::setting;
#[cfg(feature = "tokio")]
pub(crate) use fence::parse_answer;
pub use fence::{FencedLink, WriteFences, ended_job_address};
pub use leased_key::LeasedKeyDriver;
pub use link::{Link, Transport};
#[cfg(feature = "tokio")]
pub(crate) use link::{connect_pauses, open_any};
pub use pipeline_writer::PipelinedRequestWriter;
pub use reply_counting::{CountedReplies, CountedWatchLines, ReplyCountingConnection};
#[cfg(feature = "tokio")]
pub(crate) use socket::pause_before_sending;
pub use socket::{SocketOpenError, open};

use distdb_protocol::client::retry::RequestIds;
use distdb_protocol::value::Value;

/// Creates the generator of request ids for a new client, with a random client id.
pub fn request_ids() -> RequestIds {
    RequestIds::new(u128::from(random()) << 64 | u128::from(random()))
}

/// Returns a random number from the operating system.
pub fn random() -> u64 {
    getrandom::u64().expect("Linux has a source of randomness")
}

/// Returns HOST:PID, which shows others who holds a lock or a queue's item.
pub fn host_and_pid() -> Value {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let text = format!("{}:{}", host.display(), std::process::id());
    Value::try_from(text.into_bytes()).expect("a host's name is short")
}
