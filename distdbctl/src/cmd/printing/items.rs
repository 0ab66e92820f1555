//! Formats keys and the results of writes.

use distdb_protocol::ops::reply;

use crate::error::CliError;
use crate::output::answer::{self, CommandOutput, TextOutput};

/// Builds the output for a successful write. Its text form is the write's revision, which is hidden
/// unless `-v` is given.
pub(crate) fn written(reply: reply::Written) -> CommandOutput<reply::Written> {
    CommandOutput::new(TextOutput::Extra(reply.revision.to_string()), reply)
}

/// Formats a list of keys, one line each. If `values` is true, a line has only the value, without
/// the key.
pub(crate) fn listed(
    items: Vec<reply::Item>,
    values: bool,
) -> Result<CommandOutput<reply::Item>, CliError> {
    let shown = |item| if values { answer::of(item).map(|value| vec![value]) } else { cells(item) };
    let lines = items.iter().map(shown).collect::<Result<_, _>>()?;
    Ok(CommandOutput::each(TextOutput::Cells(lines), items))
}

/// Returns the cells of an item's line: its key, and its value if the reply has one.
pub(crate) fn cells(item: &reply::Item) -> Result<Vec<Vec<u8>>, CliError> {
    let value = answer::value(&item.value, &item.value_b64)?;
    Ok([item.key.as_bytes().into()].into_iter().chain(value).collect())
}
