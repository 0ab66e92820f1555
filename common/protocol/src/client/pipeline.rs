//! Pipelining: many requests in flight on one connection. A node may serve requests that have ids
//! in any order. [`Answers`] matches the answers to their requests, and [`Order`] decides which
//! requests must not be in flight together.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::client::decode;
use crate::client::error::Error;
use crate::key::Key;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::frame;
use crate::ops::request::{Call, Request};

/// A buffer of the answers that have arrived and were not taken yet, by request id. It holds at
/// most one answer for each request in flight.
#[derive(Debug, Default)]
pub struct Answers {
    lines: BTreeMap<u64, Vec<u8>>,
}

impl Answers {
    /// Stores the node's answer `line` under its request id. Fails if the line can't be parsed, or
    /// if it is an error without a request id, which means that the node has refused the
    /// connection.
    pub fn on_line(&mut self, line: Vec<u8>) -> Result<(), Error> {
        let ReplyEnvelope { id, error } =
            serde_json::from_slice(&line).map_err(|error| decode::unreadable(&error))?;
        if let Some(Id::Unsigned(id)) = id {
            self.lines.insert(id, line);
            return Ok(());
        }
        error.map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Removes and returns the answer to request `id`, success or failure, if it has arrived.
    pub fn take(&mut self, id: u64) -> Option<Vec<u8>> {
        self.lines.remove(&id)
    }
}

/// The fields that say which request a line answers.
#[derive(Deserialize)]
struct ReplyEnvelope {
    id: Option<Id>,
    error: Option<Failure>,
}

/// Returns the numeric request id of an answer. Nodes write the id first, so it can usually be read
/// without parsing the whole line.
pub fn id_of(line: &[u8]) -> Option<u64> {
    let line = frame::json_of(line);
    let leading = || {
        let rest = line.strip_prefix(br#"{"id":"#)?;
        let digits = &rest[..rest.iter().position(|byte| *byte == b',')?];
        std::str::from_utf8(digits).ok()?.parse().ok()
    };
    leading().or_else(|| match serde_json::from_slice::<ReplyEnvelope>(line).ok()?.id? {
        Id::Unsigned(id) => Some(id),
        Id::Signed(_) | Id::Text(_) => None,
    })
}

/// Returns the error in `line` if it is one with which a node rejects a whole connection. Its code
/// tells what became of the unanswered requests:
/// - `shutting_down`: none of them was carried out.
/// - `overloaded` or `denied`: the node may already have read some of them.
pub fn refusal_in(line: &[u8]) -> Option<Failure> {
    let failure = serde_json::from_slice::<ReplyEnvelope>(line).ok()?.error;
    failure.filter(|failure| {
        matches!(failure.code, ErrorCode::Overloaded | ErrorCode::Denied | ErrorCode::ShuttingDown)
    })
}

/// A request that a client pipelines, that is, sends without waiting for earlier answers.
#[derive(Debug)]
pub enum Asked {
    /// A request that the client has built or parsed.
    Command(Box<Call>),
    /// An unparsed protocol line, which is forwarded unchanged except for its id.
    Line { line: Vec<u8>, may_change: bool, is_queue_take: bool },
}

impl Asked {
    /// Returns whether the request may change any state.
    pub fn may_change(&self) -> bool {
        match self {
            Self::Command(call) => call.request.may_change(),
            Self::Line { may_change, .. } => *may_change,
        }
    }

    fn is_queue_take(&self) -> bool {
        match self {
            Self::Command(call) => matches!(call.request, Request::QueueTake(_)),
            Self::Line { is_queue_take, .. } => *is_queue_take,
        }
    }

    /// Returns the key of the request, if the request is known to concern a single key.
    fn key(&self) -> Option<&Key> {
        match self {
            Self::Command(call) => call.request.key(),
            Self::Line { .. } => None,
        }
    }

    /// Returns whether the request is an `incr` or an `add`, which add to a key's value instead of
    /// replacing it.
    fn adds(&self) -> bool {
        let Self::Command(call) = self else { return false };
        matches!(call.request, Request::Incr(_) | Request::Add(_))
    }
}

/// Decides when a pipelined request must wait for the answers to earlier requests. There are three
/// cases:
///
/// - A read waits for earlier writes, and a write for earlier reads, because a node may reorder
///   them.
/// - A `queue_take` is alone in flight, because a node serves it as a read if no item is free, and
///   as a write otherwise.
/// - In a client session, a write waits for earlier writes to the same key. In causal mode, a write
///   replaces only values that the client has seen confirmed or has read. Without the wait, both
///   values would be kept as a conflict.
#[derive(Debug)]
pub struct Order {
    has_session: bool,
    /// Whether the unanswered requests are writes (`true`) or reads (`false`). The two kinds are
    /// never in flight together.
    may_change: bool,
    was_last_queue_take: bool,
    written: UnansweredWriteKeys,
}

impl Order {
    /// Creates the tracker for a connection with no requests in flight.
    ///
    /// Set `has_session` if the client keeps a session. A request that overwrites a key then waits
    /// until earlier writes to that key are answered. In causal mode, it would otherwise conflict
    /// with them instead of replacing them.
    pub fn new(has_session: bool) -> Self {
        let written = UnansweredWriteKeys::default();
        Self { has_session, may_change: false, was_last_queue_take: false, written }
    }

    /// Records `request` as the next one in the pipeline. Returns `true` if the caller must wait
    /// for the answers to all earlier requests before sending it.
    #[must_use]
    pub fn add(&mut self, request: &Asked) -> bool {
        let may_be_reordered = request.may_change() != self.may_change
            || request.is_queue_take()
            || self.was_last_queue_take;
        self.was_last_queue_take = request.is_queue_take();
        let must_wait = may_be_reordered || self.written.overlaps(request);
        if must_wait {
            self.may_change = request.may_change();
            self.written = UnansweredWriteKeys::default();
        }
        if self.has_session {
            self.written.add(request);
        }
        must_wait
    }
}

/// The keys of writes that have no answer yet.
#[derive(Debug, Default)]
struct UnansweredWriteKeys {
    keys: BTreeSet<Key>,
    /// Whether some unanswered write names no single key, such as a transaction or an unparsed
    /// line. Such a write is assumed to touch every key.
    has_unknown_keys: bool,
}

impl UnansweredWriteKeys {
    /// Returns whether `request` may overwrite a key that still has an unanswered write. Reads,
    /// `incr` and `add` overwrite nothing.
    fn overlaps(&self, request: &Asked) -> bool {
        if !request.may_change() || request.adds() {
            return false;
        }
        match request.key() {
            Some(key) => self.has_unknown_keys || self.keys.contains(key),
            None => self.has_unknown_keys || !self.keys.is_empty(),
        }
    }

    fn add(&mut self, request: &Asked) {
        if !request.may_change() {
            return;
        }
        match request.key() {
            Some(key) => drop(self.keys.insert(key.clone())),
            None => self.has_unknown_keys = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a `Command` if the line can be parsed, and a raw `Line` otherwise.
    fn request(line: &str) -> Asked {
        let line = line.as_bytes();
        match Call::parse(line) {
            Ok(call) => Asked::Command(Box::new(call)),
            Err(_) => Asked::Line { line: line.to_vec(), may_change: true, is_queue_take: false },
        }
    }

    #[test]
    fn answers_are_found_in_any_order_and_only_a_failure_without_an_id_is_an_error() {
        let failure = r#""error":{"code":"overloaded","message":"m"}"#;
        let lines = [format!(r#"{{{failure},"id":0}}"#), r#"{"id":1,"ok":true}"#.to_owned()];
        let mut answers = Answers::default();
        for line in lines.iter().rev() {
            answers.on_line(line.clone().into()).unwrap();
        }
        for (id, line) in (0..).zip(lines) {
            assert_eq!(id_of(line.as_bytes()), Some(id));
            assert_eq!([answers.take(id), answers.take(id)], [Some(line.into()), None]);
        }
        let refusal = answers.on_line(format!("{{{failure}}}").into()).unwrap_err();
        assert_eq!(refusal.code(), Some(ErrorCode::Overloaded));
    }

    #[test]
    fn reads_and_writes_wait_for_each_other_and_a_session_for_its_own_write() {
        let put = r#"{"op":"put","key":"a","value":"1"}"#;
        let get = r#"{"op":"get","key":"a"}"#;
        for has_session in [false, true] {
            let mut order = Order::new(has_session);
            let waits = [get, get, put, put, get].map(|line| order.add(&request(line)));
            assert_eq!(waits, [false, false, true, has_session, true]);
        }
    }

    /// L8: in a session, a put that has not seen the previous put would become its sibling.
    #[test]
    fn what_replaces_what_is_being_written_overlaps_it() {
        let overlaps = |first: &str, second: &str| {
            let mut written = UnansweredWriteKeys::default();
            written.add(&request(first));
            written.overlaps(&request(second))
        };
        let put = |key: &str| format!(r#"{{"op":"put","key":"{key}","value":"1"}}"#);
        let put_a = &*put("a");
        let put_b = &*put("b");
        let delete_a = r#"{"op":"delete","key":"a"}"#;
        let delete_b = r#"{"op":"delete","prefix":"b"}"#;
        let [add, remove] =
            ["add", "remove"].map(|op| format!(r#"{{"op":"{op}","key":"a","value":"x"}}"#));
        let incr = r#"{"op":"incr","key":"a"}"#;
        let get = r#"{"op":"get","key":"a"}"#;
        for (first, second) in [
            (put_a, put_a),
            (put_a, delete_a),
            (put_a, delete_b),
            (delete_b, put_a),
            (&*add, &*remove),
            ("{}", put_b),
        ] {
            assert!(overlaps(first, second), "{first}; {second}");
        }
        for (first, second) in
            [(put_a, put_b), (incr, incr), (&*add, &*add), (put_a, get), (get, put_a)]
        {
            assert!(!overlaps(first, second), "{first}; {second}");
        }
    }
}
