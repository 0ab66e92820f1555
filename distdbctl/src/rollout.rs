//! The keys below `rollout/NAME/`, for `exec --rollout` and for the commands that report on it. The
//! `rollout` module of [`exec`](crate::cmd::jobs::exec) has the rules by which they change.
//!
//! | key | value |
//! |---|---|
//! | `good`, `trying`, `failed` | a [record](records::RolloutRecord); without a lease |
//! | `good/PREFIX` and so on | the same, if another prefix already uses the plain key |
//! | `units/LEASE` | a [process](records::ProcessReport); no process depends on it |
//! | `units/crashes/HOST` | for some minutes, a [count of crashes](records::CrashCount) |
//!
//! The lock `rollout/NAME/lock` makes the processes restart one at a time, each in its *turn*.

pub(crate) mod halts;
pub(crate) mod observer;
pub(crate) mod progress;
pub(crate) mod records;
pub(crate) mod source;
mod state_cache;
pub(crate) mod store;
pub(crate) mod view;

use std::time::Duration;

use distdb_protocol::access::Right;
use distdb_protocol::ops::permission::Permission;

/// The interval for polling the lock that makes a rollout's processes restart one at a time.
/// Polling is necessary because locks, unlike keys, can't be watched.
pub(crate) const LOCK_POLL: Duration = Duration::from_secs(5);

/// After a rollout's configuration changes, every connected `exec --rollout` process that must
/// restart is expected to queue for the restart lock within this time.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(3);

/// The key prefix of all rollouts.
const ROLLOUTS: &str = "rollout/";

/// Each `exec --rollout` process publishes its status in a key under `rollout/NAME/units/`. This
/// name sorts after the rollout's other keys (`failed`, `good`, `trying`), so a list of those can
/// stop before the many per-process keys.
pub(crate) const UNITS: &str = "units/";

/// Returns the key prefix of the rollout `name`: `rollout/NAME/`.
pub(crate) fn directory(name: &str) -> String {
    format!("{ROLLOUTS}{name}/")
}

/// Returns the permissions of a process in the rollout `name`, besides those for its variables.
pub(crate) fn needs(name: &str) -> [Permission; 2] {
    let directory = directory(name);
    let turn = Permission::new([Right::Lock], format!("{directory}lock")).in_folder(&directory);
    [turn, Permission::to_change(directory)]
}

/// Returns the key of a rollout's record, relative to the rollout's directory. `name` is `good`,
/// `trying` or `failed`.
///
/// Normally the key is just `name`. But one rollout can distribute several key prefixes, and each
/// needs its own records. For each additional prefix, pass it as `apart` to get a key such as
/// `good/PREFIX`.
pub(crate) fn record_name(name: &str, apart: Option<&str>) -> String {
    apart.map_or_else(|| name.to_owned(), |prefix| format!("{name}/{prefix}"))
}
