//! The memory that the daemon may use, and the default size of history, which depends on it.

use crate::process::memory;

const HISTORY_BYTES_MIN: u64 = 256 << 20;

/// A compaction leaves half: more than the five minutes for which a busy Kubernetes pages.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

pub(crate) fn history_bytes() -> u64 {
    (memory_bytes() / 8).clamp(HISTORY_BYTES_MIN, HISTORY_BYTES_MAX)
}

/// If the memory is unknown, it is what the smallest history assumes.
pub(crate) fn memory_bytes() -> u64 {
    memory::limit_bytes().unwrap_or(HISTORY_BYTES_MIN * 8)
}
