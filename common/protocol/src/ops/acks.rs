//! How many nodes must have a write before it is acknowledged.

use std::fmt;
use std::str::FromStr;

/// How many members must have a write on disk before it is acknowledged. In a request, this is the
/// `acks` field: a positive number, `"majority"` or `"all"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Acks {
    /// This many members, including the one that receives the write. Never 0.
    Nodes(u32),
    /// The write must be on the disks of more than half of the members.
    Majority,
    All,
}

impl Default for Acks {
    fn default() -> Self {
        Self::Nodes(1)
    }
}

/// Describes the valid values of `acks`, for error messages.
const EXPECTED: &str = "a positive number, majority or all";

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes(nodes) => nodes.fmt(f),
            Self::Majority => f.write_str("majority"),
            Self::All => f.write_str("all"),
        }
    }
}

/// The error for a text that is not a valid value of `acks`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {EXPECTED}, found {0:?}")]
pub struct AcksError(String);

impl FromStr for Acks {
    type Err = AcksError;

    fn from_str(text: &str) -> Result<Self, AcksError> {
        match text.trim().to_ascii_lowercase().as_str() {
            "majority" => Ok(Self::Majority),
            "all" => Ok(Self::All),
            number => match number.parse() {
                Ok(nodes) if nodes > 0 => Ok(Self::Nodes(nodes)),
                Ok(_) | Err(_) => Err(AcksError(text.chars().take(40).collect())),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_are_a_number_or_a_word() {
        for (text, acks) in
            [("1", Acks::Nodes(1)), ("majority", Acks::Majority), ("all", Acks::All)]
        {
            assert_eq!((text.parse(), acks.to_string()), (Ok(acks), text.to_owned()));
        }
        assert_eq!(["Majority", "ALL"].map(str::parse), [Ok(Acks::Majority), Ok(Acks::All)]);
        for bad in ["0", "-1", "1.5", "4294967296", "some", "null", "[1]", ""] {
            assert!(bad.parse::<Acks>().is_err(), "{bad}");
        }
    }
}
