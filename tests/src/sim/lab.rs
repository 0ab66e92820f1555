//! Selects the replication mode that a run tests. The tests call a mode a "lab".

use std::fmt;
use std::str::FromStr;

/// The mode in which a simulated cluster is created. It also selects the clients and the checkers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lab {
    /// Broadcast mode (lab 1): writes are sent without acknowledgement, so the copies may differ.
    Broadcast,
    /// Causal mode (lab 2): each node applies every write once, after the writes that it depends
    /// on.
    Causal,
    /// Raft mode (lab 3): all nodes apply the same replicated log.
    Raft,
}

impl Lab {
    /// All three modes.
    pub const ALL: [Self; 3] = [Self::Broadcast, Self::Causal, Self::Raft];
}

impl fmt::Display for Lab {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Broadcast => "broadcast",
            Self::Causal => "causal",
            Self::Raft => "raft",
        })
    }
}

impl FromStr for Lab {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = Self::ALL.into_iter();
        let named = all.find(|lab| lab.to_string() == text);
        named.ok_or_else(|| format!("{text:?} is no lab"))
    }
}
