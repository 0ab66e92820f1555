//! The state with which a process starts: rule 1.

use crate::cmd::jobs::exec::command::usable;
use crate::support::rollout::records::{CrashCount, PrefixState};
use crate::support::rollout::view::RolloutView;

/// The state, and what to say about it.
pub(super) fn first_state(
    name: &str,
    view: &RolloutView,
    crashes: Option<&CrashCount>,
) -> (PrefixState, Option<String>) {
    let current = view.current.clone();
    let halt = view.halt().map(|it| it.describe_halt(name));
    let has_repair = halt.is_none() && usable(current.variables.clone()).is_ok();
    match view.good.as_ref().filter(|it| it.variables.is_ok()) {
        // A count of crashes names the state by the revision of that record.
        Some(good) if good.is_same_as(&current) => (good.clone(), None),
        Some(good) if has_repair && crashes.is_some_and(|it| it.is_loop_of(good)) => {
            let note =
                format!("revision {} keeps crashing here; using the current keys", good.revision);
            (current, Some(note))
        }
        Some(good) => {
            let cause = halt.unwrap_or_else(|| {
                format!("rollout {name} has not finished with the current keys")
            });
            (good.clone(), Some(format!("starting with revision {}, as {cause}", good.revision)))
        }
        None => {
            let is_lost = view.records().good.is_some();
            let why = if is_lost { "is compacted" } else { "is not recorded yet" };
            let halt = halt.map(|it| format!(", although {it}")).unwrap_or_default();
            let note = format!(
                "warning: the last good revision of {name} {why}; using the current keys{halt}"
            );
            (current, Some(note))
        }
    }
}
