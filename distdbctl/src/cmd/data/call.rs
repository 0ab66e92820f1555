//! `call`: sends a raw protocol request, for operations that have no command.

use clap::Args as ClapArgs;
use distdb_input::text;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request as requests;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::cmd::printing::truncation;
use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::process::waiting;

#[derive(Debug, ClapArgs)]
pub(crate) struct CallArgs {
    /// The operation
    pub(crate) op: String,
    /// The other fields, as a JSON object
    pub(crate) json: Option<String>,
}

/// The fields that `distdbctl call` reads from a node's reply. `ok` and `error` show whether the
/// request failed, and `end` shows that a watch has ended.
#[derive(Deserialize)]
struct ReplyStatusFields {
    ok: Option<bool>,
    end: Option<bool>,
    error: Option<Failure>,
}

pub(crate) fn call(
    client: &mut CliNodeClient,
    call: &CallArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let members = request_fields(call)?;
    let mut line = serde_json::to_vec(&members).expect("it came from JSON");
    line.push(b'\n');
    let deadline = client.deadline();
    client.connect(Awaits::Known, deadline)?;
    let (request, may_change) = understand(&line);
    let mut reply = exchange(client, &line, may_change, deadline)?;
    if let Some(warning) = request.and_then(|request| truncation::in_reply(request, &reply)) {
        output.note(&warning);
    }
    loop {
        output.line(&reply)?;
        output.flush()?;
        let status: ReplyStatusFields =
            serde_json::from_slice(&reply).map_err(|error| decode::unreadable(&error))?;
        if let Some(failure) = status.error {
            // The JSON reply on stdout already shows the error. Print to stderr only if the error
            // comes with an additional warning.
            let error = CliError::from(failure);
            if let Some(warning) = error.warning() {
                output.note(&format!("{error}; {warning}"));
            }
            return Ok(error.exit());
        }
        if call.op != "watch" || status.ok == Some(false) || status.end == Some(true) {
            return Ok(CliExitCode::DONE);
        }
        let connection = client.connect(Awaits::Nobody, deadline)?;
        // Send liveness probes only if the watch request has an id. After a watch without an id,
        // the node stops reading the connection, and would never answer a probe.
        connection.set_probing(members.get("id").is_some_and(|id| !id.is_null()));
        reply = loop {
            if let Some(line) = client.receive_ready()? {
                break line;
            }
            waiting::for_reader(client.as_fd().as_slice(), None)?;
        };
    }
}

/// Sends `line`, and returns the node's first answer. Under a lock, a write is fenced.
fn exchange(
    client: &mut CliNodeClient,
    line: &[u8],
    may_change: bool,
    deadline: Deadline,
) -> Result<Vec<u8>, CliError> {
    if let Ok(call) = requests::Call::parse(line)
        && client.may_fence(&call)
    {
        return client.call_fenced_once(&call);
    }
    client.send_line(line, may_change, deadline)?;
    client.receive(deadline)
}

/// Parses a JSON request line. Returns the request, if it is valid, and whether it may change data.
/// An invalid line is assumed to change data.
pub(crate) fn understand(line: &[u8]) -> (Option<requests::Request>, bool) {
    let request = requests::Call::parse(line).ok().map(|call| call.request);
    let may_change = request.as_ref().is_none_or(requests::Request::may_change);
    (request, may_change)
}

fn request_fields(call: &CallArgs) -> Result<Map<String, Value>, CliError> {
    let json = call.json.as_deref().map(|json| text::unmarked(json.as_bytes()));
    let mut members = match json.map(serde_json::from_slice) {
        None => Map::new(),
        Some(Ok(Value::Object(members))) => members,
        Some(Ok(_)) => return Err(CliError::usage("the JSON argument must be an object")),
        Some(Err(error)) => return Err(CliError::usage(format!("invalid JSON: {error}"))),
    };
    match members.insert("op".to_owned(), Value::String(call.op.clone())) {
        None => Ok(members),
        Some(_) => Err(CliError::usage("the JSON argument must not contain `op`; OP sets it")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_writes_may_have_had_an_effect() {
        let may_change = |line: &[u8]| understand(line).1;
        for line in [
            r#"{"op":"trace"}"#,
            r#"{"op":"get","key":"k"}"#,
            r#"{"op":"fault"}"#,
            r#"{"op":"sync","dry_run":true}"#,
        ] {
            assert!(!may_change(line.as_bytes()), "{line}");
        }
        for line in [r#"{"op":"delete","key":"k"}"#, r#"{"op":"compact","revision":1}"#, "{}"] {
            assert!(may_change(line.as_bytes()), "{line}");
        }
    }
}
