//! Warns that the prefix of `exec` selects more keys than its user may think.

use common::key::Key;

use crate::support::prefix_checks::lacks_separator;
use crate::term::output::CliOutputStreams;

/// Warns if a prefix such as `app` has matched keys both inside and outside `app/`.
pub(crate) fn if_ambiguous<'a>(
    prefix: &str,
    keys: impl IntoIterator<Item = &'a Key>,
    output: &CliOutputStreams,
) {
    let folder = format!("{prefix}/");
    let keys = keys.into_iter().filter(|_| lacks_separator(prefix));
    let (inside, outside): (Vec<_>, Vec<_>) =
        keys.partition(|key| key.as_str().starts_with(&folder));
    if let (Some(_), Some(other)) = (inside.first(), outside.last()) {
        output.note(&format!(
            "warning: the prefix {prefix:?} also matches keys outside {folder}, such as {other}; \
             to leave them out, write {folder}"
        ));
    }
}
