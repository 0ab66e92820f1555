//! Chooses the state with which a process starts its command. See rules 1 and 7 of the
//! [parent module](super).

use crate::cmd::jobs::exec::command::usable;
use crate::rollout::records::{CrashCount, PrefixState};
use crate::rollout::view::RolloutView;

/// Chooses the settings with which `exec --rollout` first starts its command. Also returns a note
/// for the user if the choice needs explaining, as when the newest settings are not used.
pub(super) fn first_state(
    name: &str,
    view: &RolloutView,
    crashes: Option<&CrashCount>,
) -> (PrefixState, Option<String>) {
    let current = view.current.clone();
    let halt = view.halt().map(|failed| failed.describe_halt(name));
    let has_repair = halt.is_none() && usable(current.variables.clone()).is_ok();
    match view.good.as_ref().filter(|good| good.variables.is_ok()) {
        // The newest settings equal the last ones known to work (`good`), but the two may differ in
        // revision. Return `good`, because this host's stored crash count is tied to the revision
        // of `good`.
        Some(good) if good.is_same_as(&current) => (good.clone(), None),
        Some(good) if has_repair && crashes.is_some_and(|count| count.is_loop_of(good)) => {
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
            let halt = halt.map(|halt| format!(", although {halt}")).unwrap_or_default();
            let note = format!(
                "warning: the last good revision of {name} {why}; using the current keys{halt}"
            );
            (current, Some(note))
        }
    }
}
