//! Names, ids and public keys of nodes, clusters and leases, and the incarnation of a node: the
//! number of its starts.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The longest node name, so that `RUNTIME/NAME/control.sock` fits in a socket address.
pub const NAME_BYTES_MAX: usize = 63;

/// A node's name, as chosen by the operator: `[A-Za-z0-9][A-Za-z0-9._-]{0,62}`.
///
/// Invariant: the name matches that pattern, so it is safe to use in a file path without a check.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Arc<str>")]
pub struct NodeName(Arc<str>);

/// An invalid node name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a node name: expected a letter or digit, then up to 62 letters, digits, \
     '.', '_' or '-'"
)]
pub struct NodeNameError(String);

impl NodeName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<Arc<str>> for NodeName {
    type Error = NodeNameError;

    fn try_from(text: Arc<str>) -> Result<Self, NodeNameError> {
        let first = text.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
        let rest = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if first && rest && text.len() <= NAME_BYTES_MAX {
            Ok(Self(text))
        } else {
            Err(NodeNameError(text.chars().take(NAME_BYTES_MAX + 1).collect()))
        }
    }
}

impl FromStr for NodeName {
    type Err = NodeNameError;

    fn from_str(text: &str) -> Result<Self, NodeNameError> {
        Self::try_from(Arc::<str>::from(text))
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Writes `number` as 16 hexadecimal digits. This is faster than `{:016x}`, which matters because
/// every answer in causal mode contains several ids.
fn write_hex(number: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let digits = number.to_be_bytes().map(|byte| [byte >> 4, byte & 15]);
    let digits = digits.map(|pair| pair.map(|digit| b"0123456789abcdef"[usize::from(digit)]));
    f.write_str(str::from_utf8(digits.as_flattened()).expect("digits are ASCII"))
}

/// Defines a type for a random 64-bit id. In text and JSON, the id is a string of 16 hexadecimal
/// digits, because `jq` rounds integers above 2^53.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write_hex(self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_u64(self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if !deserializer.is_human_readable() {
                    return u64::deserialize(deserializer).map(Self);
                }
                let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
                u64::from_str_radix(&text, 16).map(Self).map_err(D::Error::custom)
            }
        }
    };
}

random_id! {
    /// The id of a node's data directory. A wiped node gets a new id, and an id is never reused.
    NodeId
}

random_id! {
    /// The id of a cluster, chosen at random at bootstrap. Nodes of different clusters refuse each
    /// other's connections.
    ClusterId
}

random_id! {
    /// The id of a lease. When a lease ends, the keys attached to it are deleted.
    LeaseId
}

random_id! {
    /// The id of an invitation to join the cluster. It is not secret: the id alone does not let a
    /// node join.
    InvitationId
}

/// A node's Ed25519 public key. The daemon verifies that a peer holds the matching private key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The public keys that authenticate a member: its current key, and the next one during a rotation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    pub current: PublicKey,
    /// The member's new public key during a key rotation. The member starts to use it once all
    /// members know it.
    pub next: Option<PublicKey>,
}

impl Keys {
    /// Creates the keys of a member that is not rotating its key.
    pub fn of(current: PublicKey) -> Self {
        Self { current, next: None }
    }

    /// Returns whether `key` is the member's current public key, or the one that it is rotating to.
    pub fn contains(&self, key: PublicKey) -> bool {
        self.current == key || self.next == Some(key)
    }
}

impl LeaseId {
    /// Returns `None` for the lease id 0, which means "no lease" as in etcd, and `Some(self)`
    /// otherwise.
    pub fn or_none(self) -> Option<Self> {
        Some(self).filter(|lease| lease.0 > 0)
    }
}

impl FromStr for LeaseId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// How many times a node has started with its data directory. A restarted node may reuse the
/// numbers that it gave to earlier writes, and this count tells such writes apart.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Returns this count of a node's starts, increased by one for the next start.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_leave_a_directory_are_refused() {
        for bad in ["", ".", "..", "a/b", "-a", "a b", "ä", "a\0", &"x".repeat(64)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad:?}");
        }
        for good in ["a", "node1", "0.b_c-d", &"x".repeat(63)] {
            assert!(good.parse::<NodeName>().is_ok(), "{good:?}");
        }
    }

    /// C10: `jq` must not round an id.
    #[test]
    fn an_id_is_text_in_json_and_a_number_on_the_wire() {
        let id = NodeId(u64::MAX - 1);
        let json = serde_json::to_string(&id).expect("a string");
        assert_eq!(json, "\"fffffffffffffffe\"");
        assert_eq!(serde_json::from_str::<NodeId>(&json).expect("the same"), id);
        assert_eq!(NodeId(0x0123_4567_89ab_cdef).to_string(), "0123456789abcdef");
        let wire = postcard::to_stdvec(&id).expect("bytes");
        assert_eq!(postcard::from_bytes::<NodeId>(&wire).expect("the same"), id);
    }
}
