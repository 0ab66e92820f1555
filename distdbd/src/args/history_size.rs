//! The memory that the daemon may use, and the default size of history, which depends on it.

use crate::process::memory;

const UNKNOWN_MEMORY_BYTES: u64 = 2 << 30;

/// A compaction leaves half: more than the five minutes for which a busy Kubernetes pages.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn history_bytes() -> u64 {
    (memory_bytes() / 8).min(HISTORY_BYTES_MAX)
}

pub(crate) fn memory_bytes() -> u64 {
    memory::limit_bytes().unwrap_or(UNKNOWN_MEMORY_BYTES)
}
