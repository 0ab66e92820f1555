//! The reasons for which a node in broadcast mode becomes ready to serve.

use serde::Serialize;

/// Why a node may serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The node is the only member.
    Alone,
    /// The node has the whole state of a ready peer.
    Synced,
    /// All members are connected, none is ready, and it has the lowest id.
    Founded,
    /// No ready member was found in time: see [`crate::broadcast::doubt`].
    FoundedInDoubt,
}
