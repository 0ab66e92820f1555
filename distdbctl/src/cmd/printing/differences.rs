//! Prints changed keys, for `diff`, `apply` and `revert`.

use distdb_protocol::ops::reply::Difference;

use crate::error::CliError;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};

pub(crate) fn listed(items: Vec<Difference>) -> Result<CommandOutput<Difference>, CliError> {
    let lines = items.iter().map(difference).collect::<Result<_, _>>()?;
    Ok(CommandOutput::each(TextOutput::Cells(lines), items))
}

/// Lists the changes of a command that writes. Its output often goes to a log, so the text has the
/// values only with `--verbose`.
pub(crate) fn changed(
    items: Vec<Difference>,
    output: &CliOutputStreams,
) -> Result<CommandOutput<Difference>, CliError> {
    if output.is_verbose() {
        return listed(items);
    }
    let lines = items.iter().map(|item| Ok(difference(item)?.into_iter().take(2).collect()));
    Ok(CommandOutput::each(TextOutput::Cells(lines.collect::<Result<_, CliError>>()?), items))
}

fn difference(item: &Difference) -> Result<Vec<Vec<u8>>, CliError> {
    let before = answer::value(&item.before, &item.before_b64)?;
    let after = answer::value(&item.after, &item.after_b64)?;
    let mark = match (&before, &after) {
        (None, _) => "+",
        (_, None) => "-",
        (Some(_), Some(_)) => "~",
    };
    let name = [mark.as_bytes(), item.key.as_bytes()].map(<[u8]>::to_vec);
    Ok(name.into_iter().chain(before).chain(after).collect())
}
