//! Operations on zones, on the choice of the voters, and on members that have left.

use serde::{Deserialize, Serialize};

use crate::identity::NodeName;
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;

request_struct! {
    /// Removes the members that are down and do not vote.
    #[non_exhaustive]
    Prune() {
        /// Removes only the members that have been down for at least this long.
        down_for_ms: u64 = 259_200_000,
        /// Only reports what would change.
        dry_run: bool = false,
    }
}

impl Default for Prune {
    fn default() -> Self {
        Self::new()
    }
}

request_struct! {
    /// The `member_swap` request, which exchanges the roles of a voter and an observer (a
    /// non-voting member).
    #[non_exhaustive]
    Swap(
        /// The name or id of the member that becomes an observer.
        voter: String,
        /// The name or id of the member that becomes a voter.
        observer: String,
    ) {
        /// Only reports what would change.
        dry_run: bool = false,
    }
}

request_struct! {
    /// Sets the zone that is preferred for the leader.
    #[derive(Default)]
    #[non_exhaustive]
    LeaderZone() {
        /// The zone in which the leader should run. An empty string clears the preference. Omit the
        /// field to only read the current setting.
        zone: Option<String> = None,
    }
}

impl LeaderZone {
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Some(zone) = self.zone.as_ref().filter(|zone| !zone.is_empty()) else { return Ok(()) };
        read_zone(zone)
            .map(drop)
            .map_err(|why| Failure::bad_request(format!("field `zone`: {why}")))
    }
}

/// Validates a zone name, which follows the same rules as a node name.
#[doc(hidden)]
pub fn read_zone(text: &str) -> Result<String, &'static str> {
    let expected = "expected a letter or digit, then up to 62 letters, digits, '.', '_' or '-'";
    text.parse::<NodeName>().map(|_| text.to_owned()).map_err(|_| expected)
}

/// The answer to `member_prune`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The members that were removed, or would be in a dry run.
    pub members: Vec<NodeName>,
    /// Whether any member was removed.
    pub changed: bool,
}

/// The answer to `leader_zone`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PreferredZone {
    /// The zone that is preferred for the leader; null if there is none.
    pub zone: Option<String>,
    /// Whether the request changed the leader's preferred zone.
    pub changed: bool,
}

/// The members in one zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneStatus {
    /// The zone's name; empty for the members without a zone.
    pub name: String,
    /// All members in the zone, including its voters.
    pub members: Vec<NodeName>,
    pub voters: Vec<NodeName>,
    /// Whether this zone is preferred for the leader.
    pub preferred: bool,
}
