//! The keys below `rollout/NAME/`, for `exec --rollout` and for the commands that report on it.
//! The rules by which they change are in [`exec`](crate::cmd::jobs::exec).
//!
//! | key | value |
//! |---|---|
//! | `good`, `trying`, `failed` | a [record](records::RolloutRecord); without a lease |
//! | `good/PREFIX` and so on | the same, for a prefix that finds another one's record there |
//! | `units/LEASE` | a [process](records::ProcessReport); no process depends on it |
//! | `units/crashes/HOST` | for some minutes, a [count of crashes](records::CrashCount) |
//!
//! The lock `rollout/NAME/lock` orders the turns.

pub(crate) mod halts;
pub(crate) mod observer;
pub(crate) mod progress;
pub(crate) mod records;
pub(crate) mod source;
mod state_cache;
pub(crate) mod store;
pub(crate) mod view;

use std::time::Duration;

/// A lock can't be watched. While it matters, we look again after this long without a change.
pub(crate) const LOCK_POLL: Duration = Duration::from_secs(5);

/// Within this time, all processes that have contact queue for a state that needs their turn.
pub(crate) const QUEUE_TIME: Duration = Duration::from_secs(3);

/// The prefix of all rollouts.
const ROLLOUTS: &str = "rollout/";

/// It sorts after the records, so that reading those does not cost more in a larger fleet.
pub(crate) const UNITS: &str = "units/";

/// `rollout/NAME/`.
pub(crate) fn directory(name: &str) -> String {
    format!("{ROLLOUTS}{name}/")
}

/// The rest of a record's key, which names the prefix if the record is set `apart` for it.
pub(crate) fn record_name(name: &str, apart: Option<&str>) -> String {
    apart.map_or_else(|| name.to_owned(), |prefix| format!("{name}/{prefix}"))
}
