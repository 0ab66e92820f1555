//! Formats keys and the results of writes.

use common::ops::reply;

use crate::term::answer::{self, CommandOutput, TextOutput};
use crate::term::error::CliError;

/// A write prints nothing by default.
pub(crate) fn written(reply: reply::Written) -> CommandOutput<reply::Written> {
    CommandOutput::new(TextOutput::Extra(reply.revision.to_string()), reply)
}

/// A line for each item; with `values`, without its key.
pub(crate) fn listed(
    items: Vec<reply::Item>,
    values: bool,
) -> Result<CommandOutput<reply::Item>, CliError> {
    let shown = |it| if values { answer::of(it).map(|it| vec![it]) } else { cells(it) };
    let lines = items.iter().map(shown).collect::<Result<_, _>>()?;
    Ok(CommandOutput::each(TextOutput::Cells(lines), items))
}

/// A key, and its value if that was asked for.
pub(crate) fn cells(item: &reply::Item) -> Result<Vec<Vec<u8>>, CliError> {
    let value = answer::value(&item.value, &item.value_b64)?;
    Ok([item.key.as_bytes().into()].into_iter().chain(value).collect())
}
