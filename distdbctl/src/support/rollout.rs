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

/// The interval for polling the rollout's lock while its holder matters, because a lock can't be
/// watched.
pub(crate) const LOCK_POLL: Duration = Duration::from_secs(5);

/// Within this time after a change, every connected process that needs a restart has queued for the
/// rollout's lock.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(3);

/// The key prefix of all rollouts.
const ROLLOUTS: &str = "rollout/";

/// The prefix of the processes' keys within a rollout. It sorts after `good`, `trying` and
/// `failed`, so that those can be listed without reading a key for each process.
pub(crate) const UNITS: &str = "units/";

/// Returns the key prefix of the rollout `name`: `rollout/NAME/`.
pub(crate) fn directory(name: &str) -> String {
    format!("{ROLLOUTS}{name}/")
}

/// Returns a record's key below `rollout/NAME/`. That is `name`, or `name/PREFIX` for the prefix
/// `apart`, if another prefix already uses the plain key.
pub(crate) fn record_name(name: &str, apart: Option<&str>) -> String {
    apart.map_or_else(|| name.to_owned(), |prefix| format!("{name}/{prefix}"))
}
