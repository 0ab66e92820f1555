//! The commands in the Raft log, which change the replicated state.
//!
//! A proposal is encoded only once, by the node that makes it: the same bytes go to the disk and to
//! every member. A client's request is logged as the same type that its JSON line is parsed into.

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

/// A change to the replicated state, as stored in an entry of the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A client's request.
    Asked(Request),
    /// Does nothing but advance the clock that log entries carry, so that leases and other timed
    /// items expire even without writes.
    Tick,
    /// Removes a client's request for a lock from the lock's queue. If the lock was granted
    /// meanwhile, the client keeps it, because it may already have learned of the grant through
    /// another request.
    Withdraw {
        name: Key,
        /// The token that identifies the lock request to withdraw.
        token: u64,
    },
    /// A member's report on whether it holds keys under a prefix whose mode is about to change.
    Holds {
        /// The index of the log entry that requested the change of mode.
        change: u64,
        node: NodeId,
        has_keys: bool,
    },
    /// Completes a change of a key prefix's replication mode, after all members have reported that
    /// they hold no keys that the change affects.
    Agreed {
        /// The index of the log entry that requested the change of mode.
        change: u64,
    },
    /// Shrinks the cache of request results, which is kept for answering retries, to at most this
    /// many bytes. It drops the values in those results, oldest first.
    ForgetValues(u64),
    /// Records that a joining node has used an invitation.
    Redeem { invitation: InvitationId, node: NodeId, key: PublicKey },
    /// Ends these leases, of the kind whose renewals are not written to the Raft log. Each id comes
    /// with the log index of the lease's last logged grant or renewal. A lease ends only if that
    /// index is still current. From cluster version 3 on.
    Expire(Vec<(LeaseId, u64)>),
    /// Renews all leases whose renewals were not written to the Raft log. They become logged
    /// leases, which expire by the clock that log entries carry. From cluster version 3 on.
    LogLeases,
    /// Sets the cluster secret, with which new nodes join, if the cluster has none. The field is
    /// the hash of the secret that a member was started with. From cluster version 3 on.
    AdoptSecret(Verifier),
    /// Enrols an agent, or renews its enrolment. From cluster version 3 on.
    #[doc(hidden)]
    Enrol(AgentEnrolRequest),
    /// A request that the etcd gateway makes on behalf of an etcd user. From cluster version 3 on.
    #[doc(hidden)]
    AskedBy(EtcdUser, Request),
    /// Enrols an agent in place of the agent with the same name that enrolled at the given log
    /// index. From cluster version 4 on.
    #[doc(hidden)]
    ReplaceAgent(AgentEnrolRequest, u64),
}

/// The request id of a client's write, by which the cluster recognises a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tag {
    /// The client's id: 128 random bits.
    pub client: u128,
    /// Increases with each write of the client.
    pub seq: u64,
}

impl Tag {
    /// Converts the request id of a client's request; `None` if its client id is not hexadecimal.
    pub fn of(tag: &RequestTag) -> Option<Self> {
        let client = u128::from_str_radix(&tag.client, 16).ok()?;
        Some(Self { client, seq: tag.seq })
    }
}

/// Who sent a request, and the ids by which a retry of it is recognised.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub tag: Option<Tag>,
    pub actor: Option<Actor>,
    /// Whether the user is restricted to leases that they own.
    pub is_limited: bool,
    /// The idempotency key: commands with this id are executed only once within a day.
    pub once: Option<OnceId>,
}

/// A decoded log entry: a command and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal<'a> {
    pub origin: Origin,
    pub command: Command,
    /// The encoded command without its origin, so that commands of different clients can be
    /// compared.
    pub bytes: &'a [u8],
}

impl Command {
    /// Returns the client's request, or `None` for a command that a node has made.
    pub(crate) fn request(&self) -> Option<&Request> {
        if let Self::Asked(request) | Self::AskedBy(_, request) = self {
            Some(request)
        } else {
            None
        }
    }

    pub(crate) fn into_request(self) -> Option<Request> {
        if let Self::Asked(request) | Self::AskedBy(_, request) = self {
            Some(request)
        } else {
            None
        }
    }

    pub(crate) fn etcd_user(&self) -> Option<&EtcdUser> {
        if let Self::AskedBy(user, _) = self { Some(user) } else { None }
    }

    /// Encodes the command with its origin, as the payload of a log entry.
    pub fn encode(&self, origin: &Origin) -> Bytes {
        // Compute the size first: the log keeps this buffer, so spare capacity would waste memory.
        let size = postcard::serialize_with_flavor(&(origin, self), Size::default());
        let bytes =
            size.and_then(|size| postcard::to_io(&(origin, self), Vec::with_capacity(size)));
        bytes.expect("a command has no unsized part").into()
    }
}

impl<'a> Proposal<'a> {
    /// Hashes the command and its idempotency key (`once`). A retry has the same hash, even if it
    /// is sent through another node.
    pub fn hash(&self) -> u64 {
        let once = self.origin.once.as_ref().map_or(0, |id| xxh3_64(id.as_str().as_bytes()));
        xxh3_64_with_seed(self.bytes, once)
    }

    /// Decodes the payload of a log entry. Returns `None` if this version does not know its
    /// command.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (origin, bytes) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self { origin, command: postcard::from_bytes(bytes).ok()?, bytes })
    }
}
