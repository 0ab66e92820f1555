//! The reasons for which a node in broadcast mode becomes ready to serve.

use serde::Serialize;

/// Why a node in broadcast mode became ready to serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The node is the only member.
    Alone,
    /// The node has copied the complete state of a ready peer.
    Synced,
    /// All members are connected, but none serves clients yet, so this node has nobody to copy keys
    /// from. It breaks the tie by starting to serve first, because it has the lowest id.
    Founded,
    /// No ready member was found in time to copy keys from. The node serves with the keys that it
    /// has, and may lack some that an absent member holds. See [`crate::modes::broadcast::doubt`].
    FoundedInDoubt,
}
