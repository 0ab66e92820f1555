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

/// Returns the key of one of a rollout's records (`name` is `good`, `trying` or `failed`), relative
/// to `rollout/NAME/`.
///
/// Normally the key is just `name`. If one rollout distributes several key prefixes, only one of
/// them can use that key. Each other prefix is passed as `apart`, and gets a key such as
/// `good/PREFIX`.
pub(crate) fn record_name(name: &str, apart: Option<&str>) -> String {
    apart.map_or_else(|| name.to_owned(), |prefix| format!("{name}/{prefix}"))
}
