//! Parses and writes the line of a [`Call`], and explains what is wrong with an invalid line.

use serde::Deserialize;

use crate::ops::Id;
use crate::ops::codec::{JsonField as _, JsonFieldReader, JsonObjectWriter};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::need::Need;
use crate::ops::request::{Call, Kind, OPERATION_NAMES, OnceId, Request, RequestTag, unknown};
use crate::ops::transaction::DEPTH_MAX;

/// The maximum nesting depth of the JSON in a line.
pub const NESTING_MAX: usize = 16;

// The JSON nesting limit must admit the most deeply nested transaction. Each transaction level
// takes two JSON levels (an object and a list), and the innermost steps take one more.
const _: () = assert!(2 * DEPTH_MAX < NESTING_MAX);

/// The error for a line that is not a valid request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineError {
    /// The request's id, if it could be read.
    pub id: Option<Id>,
    pub failure: Failure,
    /// Whether the server must close the connection after this error, because later input can't be
    /// trusted. For example, the line is not a JSON object, or is nested too deeply.
    pub close: bool,
}

impl Call {
    /// Parses one line, without its newline.
    ///
    /// # Errors
    ///
    /// Returns a [`LineError`] if the line is invalid. The error says whether to close the
    /// connection.
    pub fn parse(line: &[u8]) -> Result<Self, Box<LineError>> {
        let closing = |message: &str| {
            Box::new(LineError { id: None, failure: Failure::bad_request(message), close: true })
        };
        // Reject anything but a JSON object before serde sees it. If the line were one huge JSON
        // string, serde would copy all of it into its error.
        let object = Some(line).filter(|line| line.trim_ascii_start().starts_with(b"{"));
        // Validating UTF-8 once for the whole line is faster than letting serde validate each
        // string.
        let object = object.and_then(|line| str::from_utf8(line).ok());
        let members =
            object.and_then(|line| serde_json::from_str::<JsonFieldReader<'_>>(line).ok());
        let Some(mut members) = members else {
            let error = object.and_then(half_surrogate_pair_error);
            return Err(error.unwrap_or_else(|| closing("line is not a JSON object")));
        };
        if members.nesting() > NESTING_MAX {
            return Err(closing("line is nested more than 16 levels deep"));
        }
        let failed = |id, failure| Box::new(LineError { id, failure, close: false });
        let id: Option<Id> =
            members.read_long("id", "").map_err(|failure| failed(None, failure))?;
        if id.as_ref().is_some_and(Id::is_long) {
            let failure = Failure::bad_request("field `id` is longer than 1,024 bytes");
            return Err(failed(None, failure));
        }
        if members.is_truncated {
            let id = id.or_else(|| id_of(line)).filter(|id| !id.is_long());
            let message = "line has too many JSON values; the limit is about 128,000, and 256 \
                 operations in a txn";
            return Err(failed(id, Failure::new(ErrorCode::TooLarge, message)));
        }
        match Self::read(&mut members) {
            Ok(call) => Ok(Self { id, ..call }),
            Err(failure) => Err(failed(id, failure)),
        }
    }

    fn read(members: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let op = members.read_text("op")?.ok_or_else(|| members.missing("op"))?;
        if !OPERATION_NAMES.contains(&&*op) {
            return Err(unknown(&op)); // Its fields may have other meanings, so don't read them.
        }
        let timeout = members.take("timeout_ms")?;
        let tag: Option<RequestTag> = members.take("request")?;
        let once: Option<OnceId> = members.take("once")?;
        let fences = members.take("fences")?.unwrap_or_default();
        let needs = members.take("needs")?.unwrap_or_default();
        let mut request = Request::read_fields(&op, members)?;
        if request.accepts_etcd_user()
            && let Some(user) = members.take("etcd_user")?
        {
            request = request.of_etcd_user(user);
        }
        let left_over = match members.first_unread() {
            None if tag.is_some() && request.kind() != Kind::Write => Some("request"),
            None if once.is_some() && !request.is_write() => Some("once"),
            left_over => left_over,
        };
        if let Some(member) = left_over {
            let failure =
                Failure::bad_request(format!("{op} does not accept the field `{member}`"));
            let is_fenced = member == "fence" && request.need() == Need::Parts;
            return Err(if is_fenced { failure.with_hint("use transact_fenced") } else { failure });
        }
        tag.as_ref().map_or(Ok(()), RequestTag::check)?;
        request.check()?;
        Ok(Self { timeout, tag, once, fences, needs, ..Self::new(request) })
    }

    /// Serializes the call as a JSON line, including the newline.
    pub fn to_line(&self) -> Vec<u8> {
        let mut line = JsonObjectWriter::of(|line| {
            self.id.put("id", line);
            line.json("op", "", self.request.name());
            self.request.write_fields(line);
            self.timeout.put("timeout_ms", line);
            self.tag.put("request", line);
            self.once.put("once", line);
            if !self.fences.is_empty() {
                self.fences.put("fences", line);
            }
            if !self.needs.is_empty() {
                self.needs.put("needs", line);
            }
        });
        line.push(b'\n');
        line
    }
}

impl RequestTag {
    fn check(&self) -> Result<(), Failure> {
        if self.client.len() == 32 && self.client.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Ok(());
        }
        Err(Failure::bad_request("field `request.client`: expected 32 hexadecimal digits"))
    }
}

/// Returns the error for an unparsable `line` whose only fault is an escape such as `\ud83d`, which
/// stands for no character. JavaScript's `slice` makes such strings, and they say nothing bad about
/// the connection's later lines.
fn half_surrogate_pair_error(line: &str) -> Option<Box<LineError>> {
    let without_surrogates = line.replace(r"\ud", r"\u0").replace(r"\uD", r"\u0");
    serde_json::from_str::<JsonFieldReader<'_>>(&without_surrogates).ok()?;
    let id = id_of(line.as_bytes()).or_else(|| id_of(without_surrogates.as_bytes()));
    let failure = Failure::bad_request("a string has half of a UTF-16 surrogate pair")
        .with_hint("cut text between characters, or send the bytes as base64");
    Some(Box::new(LineError { id: id.filter(|id| !id.is_long()), failure, close: false }))
}

/// Parses only the request id from `line`. Used when a request can't be parsed in full, so that the
/// error reply can still carry its id.
fn id_of(line: &[u8]) -> Option<Id> {
    #[derive(Deserialize)]
    struct RequestIdEnvelope {
        id: Option<Id>,
    }
    serde_json::from_slice::<RequestIdEnvelope>(line).ok()?.id
}

#[cfg(test)]
mod tests;
