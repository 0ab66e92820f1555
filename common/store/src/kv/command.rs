//! The commands in the Raft log, which change the replicated state.
//!
//! A proposal is encoded only once, by the node that makes it: the same bytes go to the disk and to
//! every member. A client's request is logged as the same type that its JSON line is parsed into.

use bytes::Bytes;
use distdb_protocol::access::Actor;
use distdb_protocol::identity::{InvitationId, LeaseId, NodeId, PublicKey};
use distdb_protocol::invitation::Verifier;
use distdb_protocol::key::Key;
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::request::{OnceId, Request, RequestTag};
use postcard::ser_flavors::Size;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kv::agents::AgentEnrolRequest;

/// A change to the replicated state, as stored in an entry of the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A client's request.
    Asked(Request),
    /// An empty command that only carries a timestamp. Leases and other timed items expire by the
    /// timestamps of log entries, so an idle cluster needs these entries to expire them.
    Tick,
    /// Cancels a client's wait for a lock. Does nothing if the lock has been granted meanwhile: the
    /// client may already have learned of the grant, and be using the lock.
    Withdraw {
        name: Key,
        /// The token that identifies the lock request to withdraw.
        token: u64,
    },
    /// Reports whether the member `node` stores keys that a pending change of a prefix's
    /// replication mode affects. The change completes only if no member has such keys.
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
    /// Frees memory in the cache of request results that answers retries. Drops the values from the
    /// oldest results, aiming for a cache of at most this many bytes.
    ForgetValues(u64),
    /// Records that a joining node has used an invitation.
    Redeem { invitation: InvitationId, node: NodeId, key: PublicKey },
    /// Ends leases that the leader has found expired. It is for leases whose renewals are kept in
    /// memory instead of in the Raft log.
    ///
    /// Each id comes with the log index of the lease's last logged grant or renewal. If a later
    /// entry has renewed the lease, it is not ended.
    Expire(Vec<(LeaseId, u64)>),
    /// Switches all leases that are renewed in memory to being renewed through the Raft log, and
    /// restarts their TTLs.
    ///
    /// This is the leader's fallback when all these leases have expired, but the disk is too full
    /// for an `Expire` entry that lists them. This entry is tiny, and afterwards the leases expire
    /// by the log's timestamps, without being listed.
    LogLeases,
    /// Sets the cluster secret, with which new nodes join, if the cluster has none. The field is
    /// the hash of the secret that a member was started with.
    AdoptSecret(Verifier),
    /// Enrols an agent, or renews its enrolment.
    Enrol(AgentEnrolRequest),
    /// A request that the etcd gateway makes on behalf of an etcd user.
    AskedBy(EtcdUser, Request),
    /// Enrols an agent in place of the agent with the same name that enrolled at the given log
    /// index.
    ReplaceAgent(AgentEnrolRequest, u64),
    /// Begins an entry with several proposals; see [`crate::kv::batch`]. By itself, it is refused.
    Batch,
    /// Precedes the encoded command of a write that has `fences`, from cluster version 7. By
    /// itself, it is refused.
    Fenced(Fences),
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
    /// Whether the requesting user may use only leases that they own. If so, a request for another
    /// user's lease is refused.
    pub is_limited: bool,
    /// The idempotency key: commands with this id are executed only once within a day.
    pub once: Option<OnceId>,
}

/// A decoded log entry: a command and its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal<'a> {
    pub origin: Origin,
    pub fences: Fences,
    pub command: Command,
    /// The encoded command without its origin and its fences, so that commands of different clients
    /// can be compared.
    pub bytes: &'a [u8],
}

impl Command {
    /// Returns the client's request, or `None` for a command that a node has made.
    pub fn request(&self) -> Option<&Request> {
        if let Self::Asked(request) | Self::AskedBy(_, request) = self {
            Some(request)
        } else {
            None
        }
    }

    /// Takes the client's request out of the command, or returns `None` if it holds no request.
    pub fn into_request(self) -> Option<Request> {
        if let Self::Asked(request) | Self::AskedBy(_, request) = self {
            Some(request)
        } else {
            None
        }
    }

    /// The etcd user whose permissions are checked when the command is applied, if there is one.
    pub fn etcd_user(&self) -> Option<&EtcdUser> {
        if let Self::AskedBy(user, _) = self { Some(user) } else { None }
    }

    /// Encodes the command with its origin, as the payload of a log entry.
    pub fn encode(&self, origin: &Origin) -> Bytes {
        encode_exactly(&(origin, self)).into()
    }

    /// Like [`Self::encode`], for a write that is applied only if `fences` hold.
    pub fn encode_fenced(&self, origin: &Origin, fences: Fences) -> Bytes {
        if fences.is_empty() {
            return self.encode(origin);
        }
        encode_exactly(&(origin, Self::Fenced(fences), self)).into()
    }

    /// Encodes the command without the token in its request's field `fence`. Returns `None` if it
    /// has no such token.
    pub fn encode_without_token(&self) -> Option<Vec<u8>> {
        let mut command = self.clone();
        let (Self::Asked(request) | Self::AskedBy(_, request)) = &mut command else { return None };
        request.fence_mut()?.take()?;
        Some(encode_exactly(&command))
    }
}

/// Encodes `value` into a buffer without spare capacity, which would waste memory while it is kept.
pub(super) fn encode_exactly(value: &impl Serialize) -> Vec<u8> {
    let size = postcard::serialize_with_flavor(value, Size::default());
    let bytes = size.and_then(|size| postcard::to_io(value, Vec::with_capacity(size)));
    bytes.expect("it has no unsized part")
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
        let (command, rest) = postcard::take_from_bytes(bytes).ok()?;
        let Command::Fenced(fences) = command else {
            return Some(Self { origin, fences: Fences::default(), command, bytes });
        };
        Some(Self { origin, fences, command: postcard::from_bytes(rest).ok()?, bytes: rest })
    }
}
