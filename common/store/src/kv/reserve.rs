//! Which values belong to coordination, and may use its reserve when the quota is full.

use distdb_protocol::key::Key;

/// The largest value that may use the reserve.
pub const VALUE_BYTES_MAX: usize = 1_024;

/// Whether a value of `value_bytes` under `key` may use the reserve. A queue's items may not, or a
/// producer would take the space that the workers need to empty the queue.
#[inline]
pub fn covers(key: &Key, value_bytes: usize) -> bool {
    let key = key.as_bytes();
    let is_covered = match key.strip_prefix(b"queue/") {
        Some(rest) => rest.split(|byte| *byte == b'/').nth(1) != Some(b"items"),
        None => {
            key.starts_with(b"services/")
                || key.starts_with(b"once/")
                || key.starts_with(b"rollout/")
        }
    };
    is_covered && value_bytes <= VALUE_BYTES_MAX
}
