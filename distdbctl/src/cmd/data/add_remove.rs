//! `add` and `remove`: change the elements of a set. Concurrent changes merge.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::keys::Element;
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::items;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::arguments;
use crate::formats::excerpt::excerpt;
use crate::operands;
use crate::operands::flags::WriteFlags;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct SetElementsArgs {
    /// The set
    pub(crate) key: OsString,
    /// The elements; each is a separate request
    #[arg(required = true, value_name = "ELEMENT", allow_negative_numbers = true)]
    pub(crate) elements: Vec<OsString>,
    #[command(flatten)]
    pub(crate) writing: WriteFlags,
}

/// Prepares one `add` request for each element.
pub(crate) fn add(add: &SetElementsArgs) -> Result<Vec<PreparedRequest>, CliError> {
    prepare_each(add, |element| PreparedRequest::new(Request::Add(element), items::written))
}

/// Prepares one `remove` request for each element.
pub(crate) fn remove(remove: &SetElementsArgs) -> Result<Vec<PreparedRequest>, CliError> {
    prepare_each(remove, |element| {
        PreparedRequest::new(Request::Remove(element), |reply: reply::Delete| {
            let is_any = reply.deleted > 0;
            CommandOutput::new(TextOutput::Extra(reply.written.revision.to_string()), reply)
                .or(is_any, CliExitCode::NO)
        })
    })
}

fn prepare_each(
    elements: &SetElementsArgs,
    prepare: impl Fn(Element) -> PreparedRequest,
) -> Result<Vec<PreparedRequest>, CliError> {
    let key = arguments::key(&elements.key)?;
    let writing = &elements.writing;
    let requests = elements.elements.iter().map(|element| {
        let value = operands::checked_value(element.as_bytes().to_vec())?;
        let acks = writing.acks();
        let context = writing.context.clone();
        let element = Element { acks, context, ..Element::new(key.clone(), value) };
        Ok(prepare(element).once(writing.once.clone()))
    });
    requests.collect()
}

/// Returns the single request of an `add` or `remove` line in the input of `distdbctl batch`. Each
/// set element needs its own request, so a line that names several elements is an error.
pub(crate) fn only(mut requests: Vec<PreparedRequest>) -> Result<PreparedRequest, CliError> {
    let one = requests.pop().filter(|_| requests.is_empty());
    one.ok_or_else(|| CliError::usage("only one element per line is allowed in a batch"))
}

/// Sends the requests one after the other. The exit code is 0 if at least one of them gives 0.
pub(crate) fn all(
    client: &mut CliNodeClient,
    requests: Vec<PreparedRequest>,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut exit = CliExitCode::NO;
    for (done, prepared) in requests.into_iter().enumerate() {
        let element = OsStr::from_bytes(prepared.request.value().map_or(b"", Value::as_bytes));
        let line =
            prepared.send(client).map_err(|error| with_partial_progress(error, done, element))?;
        if output.answer(&*(prepared.view)(&line)?)? == CliExitCode::DONE {
            exit = CliExitCode::DONE;
        }
    }
    Ok(exit)
}

/// Extends the `error` for one `element` of an `add` or `remove` command: it says that `done`
/// earlier elements have already been applied.
fn with_partial_progress(error: CliError, done: usize, element: &OsStr) -> CliError {
    if done == 0 {
        return error;
    }
    let element = excerpt(&element.to_string_lossy());
    let message = format!("{error}; stopped at {element:?} after {done} elements succeeded");
    let applied = if error.may_be_applied() { error.applied } else { Some(Applied::Yes) };
    CliError { message, applied, ..error }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::failure::{ErrorCode, Failure};

    use super::*;

    #[test]
    fn what_was_half_done_is_never_called_surely_not_applied() {
        let error = || CliError::from(Failure::new(ErrorCode::NotReady, "it syncs"));
        assert_eq!(
            with_partial_progress(error(), 0, OsStr::new("a")).exit(),
            CliExitCode::UNAVAILABLE
        );
        let half = with_partial_progress(error(), 2, OsStr::new("c"));
        assert_eq!(half.exit(), CliExitCode::OUTCOME_UNKNOWN);
        assert!(half.message.contains("at \"c\" after 2 elements"), "{half}");
    }
}
