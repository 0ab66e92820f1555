//! The control protocol: newline-delimited JSON over the node's Unix socket.
//!
//! Each line has one JSON object in UTF-8, in both directions. There is no greeting:
//!
//! ```text
//! {"id":7,"op":"put","key":"name","value":"alice","timeout_ms":5000}
//! {"id":7,"ok":true,"header":{"node":"node1","mode":"broadcast","revision":42},"result":{...}}
//! {"id":7,"ok":false,"header":{"node":"node1"},"error":{"code":"not_ready","applied":"no",...}}
//! ```
//!
//! - A line has at most [`LINE_BYTES_MAX`](crate::sizes::LINE_BYTES_MAX) bytes and nests at most
//!   [`line::NESTING_MAX`] deep. A longer, deeper or malformed one is answered with `bad_request`;
//!   the connection is closed a second later, so that the client can read the answer. After an
//!   unknown operation, or an unknown or mistyped field, the connection stays open.
//! - `id` (a string or an integer) is echoed. Requests with an id may be pipelined, up to
//!   [`OUTSTANDING_MAX`]; writes take effect in the order sent; replies may come out of order. A
//!   request without an id is answered before the next line of its connection is read.
//! - Answers may gain fields: a client ignores fields that it does not know, and accepts answers
//!   without the fields that were added later. So a new field of an answer is an `Option`, or has a
//!   default that says nothing false. A test reads the recorded answers of earlier versions.
//! - A client may send a [`frame`] instead of a line. It then gets long values in frames, too.
//! - After a half-close, the node answers the outstanding requests and then closes the connection.
//!
//! [`request`] defines what clients send. [`reply`], [`status`], [`conflict`] and [`watching`]
//! define what nodes answer, and [`failure`] defines the errors. [`mod@line`] has the parsing
//! rules. `distdbd` and `distdbctl` both use these types; neither builds JSON by hand.

pub mod access;
pub mod acks;
pub mod admin;
pub mod agents;
pub mod backup;
#[doc(hidden)] // Only for the server.
pub mod brief_client;
pub mod bytes;
pub mod cluster;
mod codec;
pub mod compare;
#[cfg(test)]
mod compatibility_tests;
pub mod condition;
pub mod conflict;
#[doc(hidden)] // Only for the gateway.
pub mod etcd_auth;
pub mod failure;
pub mod fault;
pub mod fenced;
pub mod fences;
pub mod forming;
pub mod frame;
mod item;
pub mod keys;
pub mod line;
pub mod locks;
pub mod metrics;
pub mod name;
pub mod needs;
pub mod number;
pub mod omitted;
mod open_enum;
pub mod permission;
pub mod placement;
pub mod put_many;
pub mod queue;
pub mod range_watch;
pub mod reply;
pub mod request;
mod rules;
pub mod scan;
mod scan_checksum;
#[doc(hidden)] // Only for the server: each new operation changes it.
pub mod served;
pub mod span;
pub mod status;
pub mod trace;
pub mod transaction;
pub mod trust;
pub mod txn;
pub mod urls;
pub mod usage;
#[doc(hidden)]
pub mod version;
#[doc(hidden)] // Only for the server.
pub mod view;
mod watch_event;
pub mod watching;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize};

use crate::sizes::ID_BYTES_MAX;

/// The version of this protocol, as `hello` reports it.
pub const PROTOCOL: u32 = 1;

/// The maximum number of unanswered requests on one connection. At this limit, the node reads no
/// further line until it has answered a request. That also bounds the memory used by a client that
/// never reads.
pub const OUTSTANDING_MAX: usize = 1_024;

/// The minimum time for which nodes remember a client's request ids to deduplicate its writes. A
/// write that is retried later may be executed again.
pub const REMEMBERED: Duration = Duration::from_mins(5);

/// A request's id, chosen by the client and echoed in the reply.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub enum Id {
    Unsigned(u64),
    Signed(i64),
    Text(Arc<str>),
}

impl Id {
    /// Returns whether the id exceeds [`ID_BYTES_MAX`], and so is too long to echo in each answer.
    pub fn is_long(&self) -> bool {
        matches!(self, Self::Text(text) if text.len() > ID_BYTES_MAX)
    }
}

// Not derived, because that would be wasteful for a string id. Serde would first try each numeric
// variant, and copy the whole string into an error message each time.
impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RequestIdVisitor)
    }
}

struct RequestIdVisitor;

impl Visitor<'_> for RequestIdVisitor {
    type Value = Id;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or an integer below 2^64")
    }

    fn visit_u64<E>(self, number: u64) -> Result<Id, E> {
        Ok(Id::Unsigned(number))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Id, E> {
        Ok(u64::try_from(number).map_or(Id::Signed(number), Id::Unsigned))
    }

    fn visit_str<E>(self, text: &str) -> Result<Id, E> {
        Ok(Id::Text(text.into()))
    }
}
