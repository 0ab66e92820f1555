//! `add` and `remove`: change the elements of a set. Concurrent changes merge.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use common::ops::failure::Applied;
use common::ops::keys::Element;
use common::ops::reply;
use common::ops::request::Request;
use common::value::Value;

use crate::support::flags::WriteFlags;
use crate::support::operands;
use crate::support::printing::items;
use crate::support::single_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::arguments;
use crate::term::client::Client;
use crate::term::error::CliError;
use crate::term::exit::Exit;
use crate::term::output::Output;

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

/// A request for each element.
pub(crate) fn add(add: &SetElementsArgs) -> Result<Vec<PreparedRequest>, CliError> {
    each(add, |element| PreparedRequest::new(Request::Add(element), items::written))
}

/// A request for each element.
pub(crate) fn remove(remove: &SetElementsArgs) -> Result<Vec<PreparedRequest>, CliError> {
    each(remove, |element| {
        PreparedRequest::new(Request::Remove(element), |reply: reply::Delete| {
            let is_any = reply.deleted > 0;
            CommandOutput::new(TextOutput::Extra(reply.written.revision.to_string()), reply)
                .or(is_any, Exit::NO)
        })
    })
}

fn each(
    elements: &SetElementsArgs,
    ask: impl Fn(Element) -> PreparedRequest,
) -> Result<Vec<PreparedRequest>, CliError> {
    let (key, writing) = (arguments::key(&elements.key)?, &elements.writing);
    let asks = elements.elements.iter().map(|element| {
        let value = operands::checked(element.as_bytes().to_vec())?;
        let (acks, context) = (writing.acks(), writing.context.clone());
        let element = Element { acks, context, ..Element::new(key.clone(), value) };
        Ok(ask(element).once(writing.once.clone()))
    });
    asks.collect()
}

/// Fails unless there is just one request.
pub(crate) fn only(mut asks: Vec<PreparedRequest>) -> Result<PreparedRequest, CliError> {
    let one = asks.pop().filter(|_| asks.is_empty());
    one.ok_or_else(|| CliError::usage("only one element per line is allowed in a batch"))
}

/// Sends the requests in turn. Exits 0 if any of them does.
pub(crate) fn all(
    client: &mut Client,
    asks: Vec<PreparedRequest>,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let mut exit = Exit::NO;
    for (done, ask) in asks.into_iter().enumerate() {
        let element = OsStr::from_bytes(ask.request.value().map_or(b"", Value::as_bytes));
        let line = ask.ask(client).map_err(|problem| half_done(problem, done, element))?;
        if output.answer(&*(ask.view)(&line)?)? == Exit::DONE {
            exit = Exit::DONE;
        }
    }
    Ok(exit)
}

/// Adds to a failure that the earlier elements were applied.
fn half_done(problem: CliError, done: usize, element: &OsStr) -> CliError {
    if done == 0 {
        return problem;
    }
    let message = format!("{problem}; stopped at {element:?} after {done} elements succeeded");
    let applied = if problem.may_be_applied() { problem.applied } else { Some(Applied::Yes) };
    CliError { message, applied, ..problem }
}

#[cfg(test)]
mod tests {
    use common::ops::failure::{ErrorCode, Failure};

    use super::*;

    #[test]
    fn what_was_half_done_is_never_called_surely_not_applied() {
        let problem = || CliError::from(Failure::new(ErrorCode::NotReady, "it syncs"));
        assert_eq!(half_done(problem(), 0, OsStr::new("a")).exit(), Exit::UNAVAILABLE);
        let half = half_done(problem(), 2, OsStr::new("c"));
        assert_eq!(half.exit(), Exit::OUTCOME_UNKNOWN);
        assert!(half.message.contains("at \"c\" after 2 elements"), "{half}");
    }
}
