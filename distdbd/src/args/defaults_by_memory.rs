//! The memory that the daemon may use, and the defaults that depend on it.

use common::cluster::limits::HISTORY_PARTS;

use crate::process::memory;

const UNKNOWN_MEMORY_BYTES: u64 = 2 << 30;

/// The upper limit of the default for `--history-size`. Compaction keeps half of this size. In a
/// busy Kubernetes cluster, that is still more than five minutes of history, which is how long a
/// paginated list may take.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

/// The upper limit of the default for `--quota`.
pub(crate) const QUOTA_BYTES_MAX: u64 = 2 << 30;

pub(crate) fn history_bytes() -> u64 {
    (memory_bytes() / HISTORY_PARTS).min(HISTORY_BYTES_MAX)
}

pub(crate) fn memory_bytes() -> u64 {
    memory::limit_bytes().unwrap_or(UNKNOWN_MEMORY_BYTES)
}
