//! The part of `status` that says what takes a node's space.

use serde::{Deserialize, Serialize};

use crate::identity::NodeName;

/// What takes a node's space, in bytes. Only the keys of the three modes count as the used quota.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Usage {
    /// The keys in raft mode, with leases and locks.
    pub raft_bytes: u64,
    /// The keys in causal mode.
    pub causal_bytes: u64,
    /// The keys in broadcast mode.
    pub broadcast_bytes: u64,
    /// The history, which is compacted when keys need its space.
    pub history_bytes: u64,
    /// The clients of the last five minutes, with the replies that are stored for their retries.
    pub clients_bytes: u64,
    /// The `once` ids of the last 24 hours, with their replies.
    pub once_bytes: u64,
    /// The deleted keys in broadcast mode, which stay until every member has the deletion.
    pub tombstones_bytes: u64,
    /// The cluster's quota, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The member whose memory, disk or `--quota` sets the quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_set_by: Option<NodeName>,
}

/// Formats `bytes` for a person, as in `1.5 GiB` or `57 MiB`.
#[doc(hidden)]
pub fn size_text(bytes: u64) -> String {
    let units = [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let (name, unit) = units.into_iter().find(|(_, unit)| bytes >= *unit).unwrap_or(("B", 1));
    let number = format!("{:.1}", bytes as f64 / unit as f64);
    format!("{} {name}", number.trim_end_matches(".0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_its_largest_unit() {
        let texts = [0, 1_000, 10 << 10, 3 << 29].map(size_text);
        assert_eq!(texts, ["0 B", "1000 B", "10 KiB", "1.5 GiB"]);
    }
}
