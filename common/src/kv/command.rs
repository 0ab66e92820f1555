//! The commands in the log, which change the replicated state.
//!
//! A proposal is encoded only once, by the node that makes it: the same bytes go to the disk and to
//! every member. A client's request has the same fields as in its line, by the same definition.

use bytes::Bytes;
use postcard::ser_flavors::Size;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::access::Actor;
use crate::identity::{InvitationId, LeaseId, NodeId, PublicKey};
use crate::invitation::Verifier;
use crate::key::Key;
use crate::kv::agents::AgentEnrolRequest;
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::request::{OnceId, Request, RequestTag};

/// A change of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A client's request.
    Asked(Request),
    /// Only updates the time.
    Tick,
    /// Withdraws a waiting claim to a lock. If the claim was granted meanwhile, it stays: the
    /// holder may know that from another request.
    Withdraw {
        name: Key,
        /// The token of the claim.
        token: u64,
    },
    /// A member reports whether it holds keys that are to change their mode.
    Holds {
        /// The log entry that asked for the change.
        change: u64,
        node: NodeId,
        has_keys: bool,
    },
    /// All members have reported that they hold no such keys: the mode changes.
    Agreed {
        /// The log entry that asked for the change.
        change: u64,
    },
    /// Removes values from remembered outcomes, the oldest first, until all outcomes take at most
    /// so many bytes.
    ForgetValues(u64),
    /// A node joins with this invitation.
    Redeem { invitation: InvitationId, node: NodeId, key: PublicKey },
    /// Ends unlogged leases, each only if its last grant or renewal in the log is still at this
    /// index. From version 3 on.
    Expire(Vec<(LeaseId, u64)>),
    /// Renews all unlogged leases as logged ones, which a tick can end. From version 3 on.
    LogLeases,
    /// Makes a member's secret that of the cluster, if it has none. From version 3 on.
    AdoptSecret(Verifier),
    /// Enrols an agent, or renews its enrolment. From version 3 on.
    #[doc(hidden)]
    Enrol(AgentEnrolRequest),
    /// The request of a gateway's client. From version 3 on.
    #[doc(hidden)]
    AskedBy(EtcdUser, Request),
    /// Enrols an agent instead of the namesake that this entry has enrolled. From version 4 on.
    #[doc(hidden)]
    ReplaceAgent(AgentEnrolRequest, u64),
}

/// A client's number for one of its writes, by which a retry is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tag {
    /// 128 random bits.
    pub client: u128,
    /// Increases with each write of the client.
    pub seq: u64,
}

impl Tag {
    /// The tag of a request from a line that was checked.
    pub fn of(tag: &RequestTag) -> Option<Self> {
        let client = u128::from_str_radix(&tag.client, 16).ok()?;
        Some(Self { client, seq: tag.seq })
    }
}

/// Who sent the request, and how to recognise a repetition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub tag: Option<Tag>,
    pub actor: Option<Actor>,
    /// Whether the user may use only leases of their own.
    pub is_limited: bool,
    /// The command is done only once in a day under this id.
    pub once: Option<OnceId>,
}

/// A command with its origin, as an entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal<'a> {
    pub origin: Origin,
    pub command: Command,
    /// The bytes of the command alone, to compare commands of different clients.
    pub bytes: &'a [u8],
}

impl Command {
    /// The request, if it is a client's.
    pub(crate) fn request(&self) -> Option<&Request> {
        if let Self::Asked(it) | Self::AskedBy(_, it) = self { Some(it) } else { None }
    }

    pub(crate) fn into_request(self) -> Option<Request> {
        if let Self::Asked(it) | Self::AskedBy(_, it) = self { Some(it) } else { None }
    }

    pub(crate) fn etcd_user(&self) -> Option<&EtcdUser> {
        if let Self::AskedBy(user, _) = self { Some(user) } else { None }
    }

    /// The bytes for the log.
    pub fn encode(&self, origin: &Origin) -> Bytes {
        // The log keeps these bytes, so they should have no spare capacity.
        let size = postcard::serialize_with_flavor(&(origin, self), Size::default());
        let bytes =
            size.and_then(|size| postcard::to_io(&(origin, self), Vec::with_capacity(size)));
        bytes.expect("a command has no unsized part").into()
    }
}

impl<'a> Proposal<'a> {
    /// A hash that is equal for a retry of the proposal, also at another node.
    pub fn hash(&self) -> u64 {
        let once = self.origin.once.as_ref().map_or(0, |id| xxh3_64(id.as_str().as_bytes()));
        xxh3_64_with_seed(self.bytes, once)
    }

    /// Reads a proposal. `None` if this version does not know its command.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (origin, bytes) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self { origin, command: postcard::from_bytes(bytes).ok()?, bytes })
    }
}
