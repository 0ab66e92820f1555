//! `queue`: items that workers take one by one. [`distdb_protocol::client::queue`] has the rules.

mod driver;
pub(crate) mod flags;
mod job;
mod worker;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::{Driver, run_blocking};
use distdb_protocol::client::queue::{self, DELAYED, QueueKeys};
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes};
use distdb_protocol::ops::queue::{Pushed, QueuePush};
use distdb_protocol::ops::reply::{Item, List};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cmd::jobs::queue::flags::QueuePushArgs;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};

pub(crate) fn queue(
    globals: &GlobalFlags,
    queue: &flags::QueueCommand,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    match queue {
        flags::QueueCommand::Push(args) => push(CliNodeClient::new(globals)?, args, output),
        flags::QueueCommand::Take(take) => worker::take(globals, take, output),
        flags::QueueCommand::List { name } => {
            list(&mut CliNodeClient::new(globals)?, &QueueKeys::named(name)?, output)
        }
    }
}

/// What `push` prints as JSON.
#[derive(Serialize)]
struct QueuePushOutput {
    id: String,
}

/// Sends the requests of `push`. It keeps the code of its last request if that has failed, because the library has no
/// codes for errors of the session file.
struct PushDriver {
    client: CliNodeClient,
    error_code: Option<CliErrorCode>,
}

impl Driver for PushDriver {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        let outcome = self.client.call_in_session(call);
        self.error_code = outcome.as_ref().err().map(|error| error.code);
        Ok(outcome?)
    }

    async fn status(&mut self) -> Result<Status, Error> {
        let outcome = self.client.await_status();
        self.error_code = outcome.as_ref().err().map(|error| error.code);
        Ok(outcome?)
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error> {
        self.client.conclude(request, ttl).await
    }
}

fn push(
    client: CliNodeClient,
    push: &QueuePushArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let keys = QueueKeys::named(&push.name)?;
    let value = if push.source.is_stdin() && is_stdin_an_empty_item() {
        operands::checked_value(Vec::new())?
    } else {
        operands::value(&push.source)?
    };
    let mut driver = PushDriver { client, error_code: None };
    let id = run_blocking(queue::push(&mut driver, &keys, value, push.once.once.clone()))
        .map_err(CliError::from)
        .map_err(|error| CliError { code: driver.error_code.unwrap_or(error.code), ..error })?;
    output.answer(&CommandOutput::new(TextOutput::Extra(id.clone()), QueuePushOutput { id }))
}

/// Converts a line of `batch` into its request.
pub(crate) fn push_in_batch(push: &QueuePushArgs) -> Result<PreparedRequest, CliError> {
    if push.once.once.is_some() {
        return Err(CliError::usage("queue push --once is not allowed in a batch"));
    }
    let request = QueuePush::new(QueueKeys::named(&push.name)?, operands::value(&push.source)?);
    Ok(PreparedRequest::new(Request::QueuePush(request), |pushed: Pushed| {
        CommandOutput::new(TextOutput::Extra(pushed.id.clone()), pushed)
    }))
}

/// Whether stdin is the in-memory file in which `queue take` passes an item, and that item is
/// empty. Any other empty stdin may be the output of a command that has failed.
fn is_stdin_an_empty_item() -> bool {
    let stdin = "/proc/self/fd/0";
    fs::read_link(stdin).is_ok_and(|name| name == Path::new("/memfd:item (deleted)"))
        && fs::metadata(stdin).is_ok_and(|file| file.len() == 0)
}

/// What `list` prints as JSON.
#[derive(Serialize)]
struct QueueItemRow<'a> {
    id: &'a str,
    tries: u64,
    /// The HOST:PID of the worker that has taken the item, if any.
    worker: Option<&'a String>,
    /// Whether the item has failed, and is waiting for its `--retry-after` delay to end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delayed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: &'a Option<TextBytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: &'a Option<Base64Bytes>,
}

fn list(
    client: &mut CliNodeClient,
    queue: &QueueKeys,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let taken = values(client, queue, "taken/")?;
    let tries = values(client, queue, "tries/")?;
    client.pages(Request::List(queue.range("items/")), |_, page: List| {
        let mut lines = Vec::new();
        let mut rows = Vec::new();
        for item @ Item { value, value_b64, .. } in &page.items {
            let id = queue.id(&item.key);
            let tries = tries.get(id).and_then(|tries| tries.parse().ok()).unwrap_or(0);
            let delayed = taken.get(id).is_some_and(|value| value == DELAYED);
            let worker = taken.get(id).filter(|_| !delayed);
            let row = QueueItemRow { id, tries, worker, delayed, value, value_b64 };
            let state = if delayed { "delayed" } else { "waiting" };
            let state = worker.map_or(state.to_owned(), |worker| format!("taken by {worker}"));
            let mut cells =
                Vec::from([id.to_owned(), state, tries.to_string()].map(String::into_bytes));
            cells.extend(answer::value(value, value_b64)?);
            lines.push(cells);
            rows.push(row);
        }
        output.answer(&CommandOutput::each(TextOutput::Cells(lines), rows)).map(drop)
    })?;
    Ok(CliExitCode::DONE)
}

/// Reads all values in the folder `part` of `queue`, such as `tries/`, and returns them by item id.
fn values(
    client: &mut CliNodeClient,
    queue: &QueueKeys,
    part: &str,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut values = BTreeMap::new();
    client.pages(Request::List(queue.range(part)), |_, page: List| {
        for item in &page.items {
            let value = String::from_utf8_lossy(&answer::of(item)?).into_owned();
            values.insert(queue.id(&item.key).to_owned(), value);
        }
        Ok(())
    })?;
    Ok(values)
}
