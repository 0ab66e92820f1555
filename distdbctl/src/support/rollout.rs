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

/// How often the lock that orders a rollout's restarts is polled, when its holder needs to be
/// known. Polling is necessary because a lock can't be watched.
pub(crate) const LOCK_POLL: Duration = Duration::from_secs(5);

/// How long the connected `exec --rollout` processes need, at most, to react to a change of their
/// keys. By then, each that must restart has queued for the rollout's lock.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(3);

/// The key prefix of all rollouts.
const ROLLOUTS: &str = "rollout/";

/// The prefix, below `rollout/NAME/`, of the keys in which processes report on themselves. It sorts
/// after the keys `good`, `trying` and `failed`, so a list of those three can stop before it.
pub(crate) const UNITS: &str = "units/";

/// Returns the key prefix of the rollout `name`: `rollout/NAME/`.
pub(crate) fn directory(name: &str) -> String {
    format!("{ROLLOUTS}{name}/")
}

/// Returns the key, relative to `rollout/NAME/`, of the rollout record `name`, such as `good`.
///
/// If a rollout has several prefixes, only one can use the plain key. The others pass their prefix
/// as `apart`, and get a key such as `good/PREFIX`.
pub(crate) fn record_name(name: &str, apart: Option<&str>) -> String {
    apart.map_or_else(|| name.to_owned(), |prefix| format!("{name}/{prefix}"))
}
