//! The state with which a process starts: rule 1.

use crate::cmd::jobs::exec::command::usable;
use crate::support::rollout::records::{PrefixState, RolloutRecord};
use crate::support::rollout::view::RolloutView;

/// The state, and what to say about it. `killed` is the state with which the last start on this
/// host was killed.
pub(super) fn first_state(
    name: &str,
    view: &RolloutView,
    killed: Option<&RolloutRecord>,
) -> (PrefixState, Option<String>) {
    let current = view.current.clone();
    let halt = view.halt().map(|it| it.describe_halt(name));
    let has_repair = halt.is_none() && usable(current.variables.clone()).is_ok();
    let record = view.records().good.as_ref();
    // At the revision of another prefix's record, ours may not have existed.
    let is_foreign = record.is_some_and(|it| it.is_foreign_to(&current.prefix));
    let is_usable =
        |it: &&PrefixState| it.variables.is_ok() && !(is_foreign && it.values.is_empty());
    match view.good.as_ref().filter(is_usable) {
        Some(good) if good.is_same_as(&current) => (current, None),
        Some(good) if has_repair && killed == Some(&good.to_record()) => {
            let note =
                format!("revision {} was killed here; using the current keys", good.revision);
            (current, Some(note))
        }
        Some(good) => {
            let cause = halt.unwrap_or_else(|| {
                format!("rollout {name} has not finished with the current keys")
            });
            (good.clone(), Some(format!("starting with revision {}, as {cause}", good.revision)))
        }
        None => {
            let is_lost = record.is_some() && !is_foreign;
            let why = if is_lost { "is compacted" } else { "is not recorded yet" };
            let halt = halt.map(|it| format!(", although {it}")).unwrap_or_default();
            let note = format!(
                "warning: the last good revision of {name} {why}; using the current keys{halt}"
            );
            (current, Some(note))
        }
    }
}
