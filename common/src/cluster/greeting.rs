//! What members add to their hellos: vouchers, and a request for their knowledge.
//!
//! A node that was down while another joined does not know the new member's key. So at each
//! handshake, both members sign that the other one is a member. The new member keeps these
//! vouchers, and shows some when it dials. A signature of a member that the returning node still
//! trusts is as good as hearing the news from that member, which may be gone by then.
//!
//! ```text
//!  old member              new member              returning node
//!    ├── hello, voucher ──────▶│                        (down)
//!  (gone)                      ├── hello, vouchers ───────▶│ knows the old member's key
//!                              │◀──────── hello, voucher ──┤
//! ```
//!
//! The daemon signs and verifies. Nodes of version 0.2.0 ignore the added fields.
//!
//! # Not done
//!
//! - Chains of vouchers. If the returning node knows none of the signers, the operator introduces
//!   the new member with `--join`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::Hello;
use crate::identity::{ClusterId, NodeId, PublicKey};

/// The most vouchers in one greeting, so that it fits into
/// [`HELLO_BYTES_MAX`](crate::cluster::hello::HELLO_BYTES_MAX). The next dial shows others.
pub const VOUCHERS_SHOWN_MAX: usize = 16;

/// A hello with its optional fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Greeting {
    #[serde(flatten)]
    pub hello: Hello,
    /// The sender's voucher for the receiver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given: Option<Voucher>,
    /// Vouchers of other members for the sender.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shown: Vec<Voucher>,
    /// Whether a report should have only the receiver's
    /// [`Knowledge`](crate::cluster::survey::Knowledge).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_knowledge: bool,
}

impl Greeting {
    /// A plain hello.
    pub fn of(hello: Hello) -> Self {
        Self { hello, given: None, shown: Vec::new(), asks_knowledge: false }
    }
}

/// A member's signature of a [`Voucher::statement`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    /// The member that has signed.
    pub by: NodeId,
    /// In base64.
    signature: String,
}

impl Voucher {
    /// The voucher with this signature.
    pub fn new(by: NodeId, signature: &[u8]) -> Self {
        Self { by, signature: STANDARD_NO_PAD.encode(signature) }
    }

    /// The signature; empty if it is malformed.
    pub fn signature(&self) -> Vec<u8> {
        STANDARD_NO_PAD.decode(&self.signature).unwrap_or_default()
    }

    /// The bytes to sign: `node` is a member of `cluster`, and has `key`. The same keys sign TLS
    /// handshakes, but those begin with 64 spaces (RFC 8446 §4.4.3).
    pub fn statement(cluster: ClusterId, node: NodeId, key: PublicKey) -> Vec<u8> {
        let label = b"distdb member voucher 1\0".as_slice();
        [label, &cluster.0.to_be_bytes(), &node.0.to_be_bytes(), &key.0].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::hello::{ADDRESS_BYTES_MAX, HELLO_BYTES_MAX, Purpose};
    use crate::identity::{Incarnation, Keys, NAME_BYTES_MAX};
    use crate::modes::Mode;
    use crate::peer::frame::{self, Kind};

    #[test]
    fn the_longest_greeting_fits_and_reads_as_a_plain_hello() {
        let greeting = longest();
        let mut bytes = Vec::new();
        frame::encode_json(Kind::Hello, &greeting, &mut bytes);
        let frame = frame::decode(&bytes, HELLO_BYTES_MAX).expect("it fits").expect("complete");
        assert_eq!(frame.json::<Hello>().as_ref(), Ok(&greeting.hello));
        assert_eq!(frame.json(), Ok(greeting));
    }

    #[test]
    fn a_plain_hello_reads_as_a_greeting() {
        let hello = longest().hello;
        let json = serde_json::to_string(&hello).expect("strings and numbers");
        assert_eq!(serde_json::from_str(&json).ok(), Some(Greeting::of(hello)));
    }

    fn longest() -> Greeting {
        let key = PublicKey([255; 32]);
        let hello = Hello {
            protocol_min: u32::MAX,
            protocol_max: u32::MAX,
            cluster: Some(ClusterId(1)),
            node: NodeId(1),
            name: "n".repeat(NAME_BYTES_MAX).parse().expect("a name"),
            keys: Keys { current: key, next: Some(key) },
            address: "a".repeat(ADDRESS_BYTES_MAX),
            incarnation: Incarnation(u64::MAX),
            epoch: u64::MAX,
            mode: Mode::Broadcast,
            purpose: Purpose::Messages,
            heartbeat: Duration::MAX,
            clock: u64::MAX,
        };
        let voucher = Voucher::new(NodeId(2), &[255; 64]);
        let shown = vec![voucher.clone(); VOUCHERS_SHOWN_MAX];
        Greeting { hello, given: Some(voucher), shown, asks_knowledge: true }
    }
}
