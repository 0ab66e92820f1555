//! Turns one line of a batch into a request, and prints the reply to it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use distdb_protocol::client::pipeline::Asked;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Conflicts, Diff};
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, Request};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::cli::args::{CommandParser, redaction};
use crate::cli::command_table::Command;
use crate::cmd::data::call;
use crate::cmd::prepared_request::{PreparedRequest, ReplyDecoder, RequestPrecheck};
use crate::cmd::printing::truncation;
use crate::connect::client::decode;
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::OutputFormat;
use crate::output::CliOutputStreams;
use crate::output::answer::PrintableAnswer;

/// One input line of `distdbctl batch`, ready to be sent.
pub(super) struct BatchRequest {
    pub(super) outgoing: Asked,
    pub(super) format: BatchReplyFormat,
    pub(super) precheck: Option<RequestPrecheck>,
}

/// How to print the node's reply to one input line of `distdbctl batch`. Each variant's `Request`
/// is `Some` only for a request that lists keys, and is used to detect a truncated list.
pub(super) enum BatchReplyFormat {
    /// The batch line was a distdbctl command such as `get KEY`, not JSON. Holds the decoder that
    /// formats the reply, and the request if it lists keys.
    Command(ReplyDecoder, Option<Box<Request>>),
    /// The line was a JSON request: print the reply as JSON, with the line's original id.
    Line(Option<Id>, Option<Box<Request>>),
}

/// Parses a line that is a JSON request of the protocol, and replaces its id with `id`.
pub(super) fn request(line: &[u8], id: u64) -> Result<BatchRequest, CliError> {
    let members: Result<Map<String, Value>, _> = serde_json::from_slice(line);
    let mut members =
        members.map_err(|error| bad_request(format!("not a JSON object: {error}")))?;
    let own_id = members.insert("id".to_owned(), Value::from(id));
    let own_id = own_id.map(Id::deserialize).transpose();
    let own_id = own_id.map_err(|error| bad_request(format!("field `id`: {error}")))?;
    let op = members.get("op").and_then(Value::as_str).unwrap_or_default();
    if op == "watch" || op == "cancel" {
        return Err(bad_request(format!("{op} is not allowed in a batch; use call or watch")));
    }
    let mut line = serde_json::to_vec(&members).expect("it came from JSON");
    let (request, may_change) = call::understand(&line);
    let is_queue_take = matches!(request, Some(Request::QueueTake(_)));
    let list = request.filter(Request::lists).map(Box::new);
    line.push(b'\n');
    let outgoing = Asked::Line { line, may_change, is_queue_take };
    Ok(BatchRequest { outgoing, format: BatchReplyFormat::Line(own_id, list), precheck: None })
}

pub(super) fn command(
    reader: &mut CommandParser,
    check: impl FnOnce(&Command),
    words: Vec<Vec<u8>>,
) -> Result<BatchRequest, CliError> {
    let words: Vec<_> = words.into_iter().map(OsString::from_vec).collect();
    let has_equals = |word: &&OsString| memchr::memchr(b'=', word.as_encoded_bytes()).is_some();
    let with_equals: Vec<_> = words.iter().filter(has_equals).cloned().collect();
    let prepared = reader.read(words).inspect(check).and_then(Command::into_request);
    let mut prepared = prepared.map_err(|error| redaction::in_error(error, &with_equals))?;
    if !with_equals.is_empty() {
        prepared = prepared.explaining(move |error| redaction::in_error(error, &with_equals));
    }
    let PreparedRequest { request, once, view, precheck, .. } = prepared;
    let list = request.lists().then(|| Box::new(request.clone()));
    let call = Call { once, ..Call::new(request) };
    let outgoing = Asked::Command(Box::new(call));
    Ok(BatchRequest { outgoing, format: BatchReplyFormat::Command(view, list), precheck })
}

fn bad_request(message: String) -> CliError {
    Failure::bad_request(message).into()
}

/// The field of a reply that says whether a transaction succeeded. Other replies lack it.
#[derive(Deserialize)]
struct TxnVerdict {
    succeeded: Option<bool>,
}

impl BatchReplyFormat {
    /// Prints `reply`, the node's answer to one line of a batch, and returns that line's exit code.
    pub(super) fn print(
        self,
        reply: &[u8],
        output: &mut CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        let (exit, id) = match self {
            Self::Command(view, list) => {
                if let Some(
                    Request::Diff(Diff { prefix, .. })
                    | Request::Conflicts(Conflicts { prefix, .. }),
                ) = list.as_deref()
                {
                    omissions::note_forbidden(
                        omissions::reported_in(reply).as_ref(),
                        prefix,
                        output,
                    );
                }
                if list.is_some_and(|list| truncation::has_next_page(*list, reply)) {
                    let message = "the list is too long for a batch; run the command alone";
                    let error = Failure::new(ErrorCode::TooLarge, message);
                    return print_refusal(error.into(), false, output);
                }
                let outcome = view(reply);
                if let Some(warning) = outcome.as_ref().ok().and_then(|answer| answer.warning()) {
                    output.note(warning);
                }
                match (outcome, output.format() == OutputFormat::Json) {
                    (Ok(answer), false) => return print_text(&*answer, output),
                    (Err(error), false) => return print_refusal(error, false, output),
                    (Ok(answer), true) => (answer.exit(), None),
                    (Err(error), true) => (error.exit(), None),
                }
            }
            Self::Line(id, list) => {
                match list.and_then(|list| truncation::in_reply(*list, reply)) {
                    Some(warning) => {
                        output.note(&warning);
                        (CliExitCode::BAD_DATA, id)
                    }
                    None => (exit_code_of_reply(reply), id),
                }
            }
        };
        let reply: Result<ReplyLine<Value>, _> = serde_json::from_slice(reply);
        let reply = reply.map_err(|error| decode::unreadable(&error))?;
        output.json(&ReplyLine { id, ..reply })?;
        Ok(exit)
    }
}

fn exit_code_of_reply(reply: &[u8]) -> CliExitCode {
    match decode::result(reply) {
        Ok(TxnVerdict { succeeded: Some(false) }) => CliExitCode::CONDITION_FAILED,
        Ok(TxnVerdict { succeeded: Some(true) | None }) => CliExitCode::DONE,
        Err(error) => error.exit(),
    }
}

fn print_text(
    answer: &dyn PrintableAnswer,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let exit = answer.exit();
    let verdict = match exit {
        CliExitCode::DONE => "ok",
        CliExitCode::CONFLICT => "conflict",
        _ => "no",
    };
    let cells: Vec<_> = [verdict.into()].into_iter().chain(answer.text()?.into_cells()).collect();
    output.cells(&cells)?;
    Ok(exit)
}

/// The JSON output for a line that was rejected before it was sent.
#[derive(Serialize)]
struct RejectedBatchLine {
    ok: bool,
    error: CliError,
}

/// Prints `error` as the result of one input line of a batch. The line was either rejected before
/// it was sent, or its request failed.
pub(super) fn print_refusal(
    error: CliError,
    is_json: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let exit = error.exit();
    if is_json || output.format() == OutputFormat::Json {
        output.json(&RejectedBatchLine { ok: false, error })?;
    } else {
        output.cells(&["error", &error.code.to_string(), &error.message])?;
    }
    Ok(exit)
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::acks::Acks;

    use super::*;
    use crate::cli::batch::words::ShellWords;

    fn read(line: &str) -> Result<Call, CliError> {
        let mut words = ShellWords::default();
        assert_eq!(words.read(line.as_bytes()), Ok(true));
        match command(&mut CommandParser::new(), |_| (), words.finish(false))?.outgoing {
            Asked::Command(call) => Ok(*call),
            Asked::Line { .. } => panic!("{line} is a command"),
        }
    }

    #[test]
    fn a_line_takes_what_the_command_alone_takes() {
        let request_of = |line: &str| read(line).expect(line).request;
        assert!(request_of("put k v --if-absent").takes_consensus());
        for line in [
            "put k v --acks majority",
            "put --acks majority k -- --acks",
            "incr k -5 --acks majority",
        ] {
            assert_eq!(request_of(line).acks(), Acks::Majority, "{line}");
        }
        assert!(read("incr k --once a").expect("an incr").once.is_some());
        assert_eq!(request_of("put k -").value().expect("a value").as_bytes(), b"-");
        for (line, op) in [
            ("get k --rev 7", "get"),
            ("get k --siblings", "get"),
            ("del --prefix p", "delete"),
            ("add k -- -x", "add"),
            ("remove k 'two words'", "remove"),
            ("conflicts list p", "conflicts"),
            ("conflicts resolve k v", "resolve"),
            ("wait revision>=7", "wait"),
            ("txn 'if absent k then put k v'", "txn"),
            ("lease grant 5s", "lease_grant"),
            ("member remove node3 --dry-run", "member_remove"),
            ("mode set p/ causal --resolver set", "mode_set"),
            ("status", "status"),
        ] {
            assert_eq!(request_of(line).name(), op, "{line}");
        }
    }

    #[test]
    fn a_line_that_is_no_command_of_a_batch_is_a_mistake_of_usage() {
        for bad in [
            "incr",
            "incr k x",
            "put k",
            "put k v --ack 2",
            "delete --prefix ''",
            "add k",
            "add k a b",
            "conflicts",
            "conflicts resolve k",
            "get k --help",
            "txn",
            "txn --file -",
            "status --all",
            "lock l",
            "jump",
        ] {
            assert_eq!(read(bad).expect_err(bad).exit(), CliExitCode::USAGE, "{bad}");
        }
    }
}
