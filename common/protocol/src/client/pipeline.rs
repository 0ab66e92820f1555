//! Many requests in flight on one connection. A node serves requests that have ids in any order:
//! [`Answers`] matches its lines to them, and [`Order`] says which must not overlap.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::client::decode;
use crate::client::error::Error;
use crate::key::Key;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::frame;
use crate::ops::request::{Call, Request};

/// The answers that have come and were not taken yet: at most one for each request in flight.
#[derive(Debug, Default)]
pub struct Answers {
    lines: BTreeMap<u64, Vec<u8>>,
}

impl Answers {
    /// A line has arrived. It fails if the node refuses the whole connection.
    pub fn on_line(&mut self, line: Vec<u8>) -> Result<(), Error> {
        let ReplyEnvelope { id, error } =
            serde_json::from_slice(&line).map_err(|error| decode::unreadable(&error))?;
        if let Some(Id::Unsigned(id)) = id {
            self.lines.insert(id, line);
            return Ok(());
        }
        error.map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// The answer to a request, success or failure, if it has come.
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

/// The id of an answer. Nodes write it first, so the rest need not be parsed twice.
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

/// A refusal of the whole connection. After `shutting_down`, no unanswered request was carried
/// out. The others do not say which requests were read before.
pub fn refusal_in(line: &[u8]) -> Option<Failure> {
    let failure = serde_json::from_slice::<ReplyEnvelope>(line).ok()?.error;
    failure.filter(|it| {
        matches!(it.code, ErrorCode::Overloaded | ErrorCode::Denied | ErrorCode::ShuttingDown)
    })
}

/// A request in a pipeline.
#[derive(Debug)]
pub enum Asked {
    /// A request of ours.
    Command(Box<Call>),
    /// A line of the protocol as it came, but for its id.
    Line { line: Vec<u8>, may_change: bool },
}

impl Asked {
    /// Whether it may have an effect.
    pub fn may_change(&self) -> bool {
        match self {
            Self::Command(call) => call.request.may_change(),
            Self::Line { may_change, .. } => *may_change,
        }
    }

    /// The one key that it is about, as far as is known.
    fn key(&self) -> Option<&Key> {
        match self {
            Self::Command(call) => call.request.key(),
            Self::Line { .. } => None,
        }
    }

    /// Whether it adds to the current value instead of replacing it.
    fn adds(&self) -> bool {
        let Self::Command(call) = self else { return false };
        matches!(call.request, Request::Incr(_) | Request::Add(_))
    }
}

/// Lets each request see what those before it did.
///
/// The node may do reads before writes that were sent earlier, and the other way round. So neither
/// is sent while the other is unanswered.
///
/// In a session, a write replaces the values that the session has seen. So a second write to a key
/// must wait for the answer to the first, or they would become siblings.
#[derive(Debug)]
pub struct Order {
    has_session: bool,
    /// Whether the requests in flight may change something.
    may_change: bool,
    written: UnansweredWriteKeys,
}

impl Order {
    /// For a connection without requests in flight.
    pub fn new(has_session: bool) -> Self {
        Self { has_session, may_change: false, written: UnansweredWriteKeys::default() }
    }

    /// Adds the next request. Returns whether all earlier ones must be answered before it is sent.
    #[must_use]
    pub fn add(&mut self, request: &Asked) -> bool {
        let must_wait = request.may_change() != self.may_change || self.written.overlaps(request);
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
    /// Whether a write to unknown keys is among them.
    is_open: bool,
}

impl UnansweredWriteKeys {
    /// Whether the request may overwrite one of these writes.
    fn overlaps(&self, request: &Asked) -> bool {
        if !request.may_change() || request.adds() {
            return false;
        }
        match request.key() {
            Some(key) => self.is_open || self.keys.contains(key),
            None => self.is_open || !self.keys.is_empty(),
        }
    }

    fn add(&mut self, request: &Asked) {
        if !request.may_change() {
            return;
        }
        match request.key() {
            Some(key) => drop(self.keys.insert(key.clone())),
            None => self.is_open = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command is a line of the protocol that was understood.
    fn request(line: &str) -> Asked {
        let line = line.as_bytes();
        match Call::parse(line) {
            Ok(call) => Asked::Command(Box::new(call)),
            Err(_) => Asked::Line { line: line.to_vec(), may_change: true },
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

    /// L8: a put that has not seen the put before it would stand beside it.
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
