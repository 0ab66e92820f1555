//! The conditions of `wait`.

use std::fmt;
use std::str::FromStr;

use crate::key::Key;

/// A condition that the `wait` operation blocks on. It is evaluated on the node that receives the
/// request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// `leader`: a leader is known.
    Leader,
    /// `members=N`: at least N members are up and ready, this node included.
    Members(usize),
    /// `synced`: this node has recovered and caught up, so it is ready to serve requests.
    Synced,
    /// `revision>=N`: this node has applied revision N.
    Revision(u64),
    /// `key KEY`: the key exists.
    Key(Key),
    /// `stopping`: the daemon was asked to stop. It keeps serving for a short time, so that the
    /// clients that waited for this condition can finish and disconnect.
    Stopping,
}

/// The error for a text that is not a valid `wait` condition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown condition {0:?}; expected leader, members=N, synced, stopping, \"key KEY\" or \
     \"revision>=N\""
)]
pub struct ConditionError(String);

impl FromStr for Condition {
    type Err = ConditionError;

    fn from_str(text: &str) -> Result<Self, ConditionError> {
        let number = |digits: &str| digits.trim().parse::<u64>().ok();
        let after = |word: &str| {
            let (begin, rest) = text.split_at_checked(word.len())?;
            begin.eq_ignore_ascii_case(word).then_some(rest)
        };
        let parsed = if let Some(digits) = after("members=") {
            number(digits).and_then(|n| usize::try_from(n).ok()).map(Self::Members)
        } else if let Some(digits) = after("revision>=") {
            number(digits).map(Self::Revision)
        } else if let Some(key) = after("key ").or(after("key=")) {
            Key::try_from(key).ok().map(Self::Key)
        } else {
            match text.trim().to_ascii_lowercase().as_str() {
                "leader" => Some(Self::Leader),
                "synced" => Some(Self::Synced),
                "stopping" => Some(Self::Stopping),
                _ => None,
            }
        };
        parsed.ok_or_else(|| ConditionError(text.chars().take(80).collect()))
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Members(n) => write!(f, "members={n}"),
            Self::Synced => f.write_str("synced"),
            Self::Stopping => f.write_str("stopping"),
            Self::Key(key) => write!(f, "key {key}"),
            Self::Revision(n) => write!(f, "revision>={n}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_reads_as_it_prints() {
        for text in ["leader", "members=3", "synced", "stopping", "key a b=c", "revision>=7"] {
            assert_eq!(text.parse::<Condition>().expect(text).to_string(), text);
        }
        for (text, plain) in [("Leader", "leader"), ("MEMBERS=3", "members=3"), ("KEY A", "key A")]
        {
            assert_eq!(text.parse::<Condition>().expect(text).to_string(), plain);
        }
        for bad in ["", "members=", "members=-1", "key ", "key", "revision=7", "leaders"] {
            assert!(bad.parse::<Condition>().is_err(), "{bad:?}");
        }
    }
}
