//! The default size of history, which depends on the memory that the daemon may use.

use crate::process::memory;

const HISTORY_BYTES_MIN: u64 = 256 << 20;

/// A compaction leaves half: more than the five minutes for which a busy Kubernetes pages.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn history_bytes() -> u64 {
    let share = memory::limit_bytes().map_or(HISTORY_BYTES_MIN, |bytes| bytes / 8);
    share.clamp(HISTORY_BYTES_MIN, HISTORY_BYTES_MAX)
}
