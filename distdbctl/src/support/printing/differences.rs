//! Prints changed keys, for `diff`, `apply` and `revert`.

use common::ops::reply::Difference;

use crate::term::answer::{self, CommandOutput, TextOutput};
use crate::term::error::CliError;

pub(crate) fn listed(items: Vec<Difference>) -> Result<CommandOutput<Difference>, CliError> {
    let lines = items.iter().map(difference).collect::<Result<_, _>>()?;
    Ok(CommandOutput::each(TextOutput::Cells(lines), items))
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
