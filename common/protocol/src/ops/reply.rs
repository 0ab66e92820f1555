//! The answers of nodes.

mod constructors;
mod kv;
mod line;

pub use kv::{
    Claimed, Compacted, Diff, Difference, History, Holder, KeyVersion, Lease, Leases, OpDone,
    PrefixHistory, Revoked, TxnDone, Unlocked, Version,
};

use serde::{Deserialize, Serialize};

use crate::identity::{LeaseId, NodeName};
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::Id;
use crate::ops::access::{AccessRules, Verdict};
use crate::ops::agents::{AgentPage, AgentRevoked, InvitationList};
use crate::ops::backup::{BackedUp, BackupPiece};
use crate::ops::bytes::{Base64Bytes, TextBytes};
use crate::ops::cluster::{Explain, MemberChanged, Modes, Report, Settings, Transferred};
use crate::ops::conflict::{Conflicts, Sibling};
use crate::ops::etcd_auth::{AuthChanged, AuthFacts};
use crate::ops::failure::Failure;
use crate::ops::fault::Faults;
use crate::ops::forming::{Initialized, SecretList};
pub use crate::ops::item::Item;
use crate::ops::metrics::Metrics;
use crate::ops::omitted::Omitted;
use crate::ops::open_enum::if_known;
use crate::ops::placement::{PreferredZone, Pruned};
use crate::ops::queue::{Pushed, Taken};
use crate::ops::range_watch::Progressed;
use crate::ops::scan::{Page, RangeDeleted};
use crate::ops::status::{Check, Health, Hello, Status};
use crate::ops::trace::Trace;
use crate::ops::transaction::Transacted;
use crate::ops::trust::{Invited, OpenInvitations, Rotating, Withdrawn};
use crate::ops::urls::{MemberList, UrlsSet};
use crate::ops::watching::WatchBegun;

/// A node's reply to one request.
///
/// `R` is the type of the result. The server uses [`Reply`], which covers all operations. A client
/// uses the result type of the operation that it sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplyLine<R> {
    /// The id of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<Id>,
    /// Whether there is a `result`; if not, there is an `error`.
    pub ok: bool,
    pub header: Header,
    /// The operation's result; present only if `ok` is true.
    #[serde(default = "none", skip_serializing_if = "Option::is_none")]
    pub result: Option<R>,
    /// The failure; present only if `ok` is false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Failure>,
}

/// The default for a missing `result`. Plain `#[serde(default)]` would require `R: Default`.
fn none<R>() -> Option<R> {
    None
}

impl<R> ReplyLine<R> {
    /// Builds the reply for a request's result or failure.
    pub fn new(id: Option<Id>, header: Header, outcome: Result<R, Failure>) -> Self {
        let ok = outcome.is_ok();
        let (result, error) = match outcome {
            Ok(result) => (Some(result), None),
            Err(failure) => (None, Some(failure)),
        };
        Self { id, ok, header, result, error }
    }
}

/// The header of a reply: which node answers, and from which state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub node: NodeName,
    /// The replication mode (raft, causal or broadcast) of the keys in the request.
    #[serde(default, deserialize_with = "if_known", skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// In raft mode: the node's current term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// In raft mode: the store's revision when the node answered. For a write, it is at least that
    /// write's revision. In causal and broadcast mode: the node's Lamport clock. It never decreases
    /// while the node runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// In causal mode: the raft revision at which this node last saw a prefix's replication mode
    /// change. A client can use it to avoid outdated nodes. A node that is behind this revision may
    /// not know yet that the key is in causal mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modes_revision: Option<u64>,
    /// For a read: how fresh the returned state is.
    #[serde(default, deserialize_with = "if_known", skip_serializing_if = "Option::is_none")]
    pub served: Option<Served>,
    /// For a prefix or range outside a transaction: the kinds of key that the answer has left out.
    /// It is an empty object if there are none, and missing if the daemon is older than 0.9.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<Box<Omitted>>,
}

impl Header {
    /// Creates the header for an answer that is not about keys.
    pub fn of(node: NodeName) -> Self {
        Self {
            node,
            mode: None,
            term: None,
            revision: None,
            modes_revision: None,
            served: None,
            omitted: None,
        }
    }
}

/// The freshness of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Served {
    /// The read sees every write that was acknowledged before it began.
    Linearizable,
    /// The read sees at least everything that the client has seen before.
    Session,
    /// The read may be out of date, because the client asked for a stale read.
    Stale,
    /// The read saw this node's own copy of the data, which may differ from that of other nodes.
    Local,
}

/// The result of any operation, with one variant for each type of result.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Reply {
    Hello(Box<Hello>),
    /// The result of `put`, `add`, `remove`, `resolve` and `queue_finish`.
    Put(Written),
    Get(Box<Get>),
    Delete(Delete),
    List(List),
    /// The result of `incr`.
    Count(Count),
    Conflicts(Conflicts),
    /// The first answer to `watch`, which confirms that the watch has begun.
    Watch(WatchBegun),
    /// The result of `cancel`.
    Cancel(Cancelled),
    Status(Box<Status>),
    Wait(Waited),
    /// The result of `live` and `ready`.
    Check(Check),
    Health(Health),
    Sync(Synced),
    Fault(Faults),
    Trace(Trace),
    /// The result of `member_remove` and `member_promote`.
    MemberChanged(MemberChanged),
    /// The result of `transfer_leader`.
    Transferred(Transferred),
    /// The result of `mode_set` and `modes`.
    Modes(Modes),
    Explain(Box<Explain>),
    History(History),
    PrefixHistory(PrefixHistory),
    Diff(Diff),
    Compacted(Compacted),
    /// The result of `txn`.
    Txn(TxnDone),
    /// The result of `lease_grant`, `lease_keep_alive` and `lease_show`.
    Lease(Lease),
    /// The result of `lease_list`.
    Leases(Leases),
    /// The result of `lease_revoke`.
    Revoked(Revoked),
    /// The result of `lock` and `elect`.
    Claimed(Claimed),
    Unlocked(Unlocked),
    /// The result of `leader`.
    Holder(Holder),
    Invited(Invited),
    Withdrawn(Withdrawn),
    Invitations(OpenInvitations),
    Rotating(Rotating),
    /// The result of `init`.
    Initialized(Initialized),
    Secrets(SecretList),
    AccessRules(AccessRules),
    Verdict(Verdict),
    Backup(BackupPiece),
    BackedUp(BackedUp),
    /// The result of `member_seats` and `upgrade_finalize`.
    Settings(Settings),
    Report(Report),
    Metrics(Metrics),
    /// The result of `scan`.
    Page(Page),
    /// The result of `transact`.
    Transacted(Transacted),
    /// The result of `delete_range`.
    RangeDeleted(RangeDeleted),
    /// The result of `progress`.
    Progressed(Progressed),
    /// The result of `member_urls`.
    UrlsSet(UrlsSet),
    /// The result of `members`.
    MemberList(MemberList),
    AgentRevoked(AgentRevoked),
    Agents(AgentPage),
    /// The result of `invitations` when some open invitation is for agents (nodes that only relay
    /// requests to members).
    #[doc(hidden)]
    InvitationList(InvitationList),
    /// The result of `member_prune`.
    Pruned(Pruned),
    /// The result of `leader_zone`.
    PreferredZone(PreferredZone),
    /// The result of `queue_push`.
    Pushed(Pushed),
    /// The result of `queue_take`.
    Taken(Taken),
    #[doc(hidden)]
    AuthChanged(AuthChanged),
    #[doc(hidden)]
    AuthFacts(Box<AuthFacts>),
}

impl Reply {
    /// Returns the fields that the results of puts, deletions and increments share, or `None` for
    /// other results.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others answer no write")]
    pub fn written(&self) -> Option<&Written> {
        match self {
            Self::Put(written)
            | Self::Delete(Delete { written, .. })
            | Self::Count(Count { written, .. }) => Some(written),
            _ => None,
        }
    }
}

/// The result of a successful write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The revision of the write. For a deletion that removed nothing, the store's current
    /// revision.
    pub revision: u64,
    /// In broadcast mode: the number of peers that the write was sent to. They do not acknowledge
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_to: Option<usize>,
    /// In causal mode: the members that have confirmed that the write is on their disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks: Option<Vec<NodeName>>,
    /// In causal mode: the `context` for the client's next request. It identifies the writes that
    /// the client has seen, including this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The previous value, if it was requested and there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<TextBytes>,
    /// The key's previous value in base64. Replaces `previous` if the value is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_b64: Option<Base64Bytes>,
    /// The lease that was created for the key, if the put had `ttl_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
    /// True if the request was a retry of a write that had already run, so it was not run again.
    /// Retries are recognized by the request's `request` id or idempotency key (`once`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

impl Written {
    /// Creates a result that reports only the write's revision.
    pub fn at(revision: u64) -> Self {
        Self { revision, ..Self::default() }
    }
}

/// The result of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The number of keys that were deleted.
    pub deleted: u64,
    #[serde(flatten)]
    pub written: Written,
}

/// The result of `incr`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// The counter's new value. In causal mode, it lacks increments that have not reached this node
    /// yet.
    pub value: i64,
    #[serde(flatten)]
    pub written: Written,
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// Whether the key exists.
    pub found: bool,
    /// The key and its value; present only if `found` is true. In causal mode, a key can have
    /// several concurrent values. The conflict resolver set for its prefix then picks one, or
    /// merges them for a counter or a set.
    #[serde(flatten)]
    pub item: Option<Item>,
    /// In causal mode: whether the key has concurrent values that a client has to resolve.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub conflict: bool,
    /// In causal mode: all concurrent values of a key that has a conflict, starting with the one in
    /// `item`. If the key is a set: its elements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<Sibling>,
    /// In causal mode: identifies the writes that the client has now seen. Send it as `context`
    /// with a write to replace the values that this read returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

impl Get {
    /// Creates the result of `get` for a mode in which a key has at most one value.
    pub fn of(item: Option<Item>) -> Self {
        Self { found: item.is_some(), item, conflict: false, siblings: Vec::new(), context: None }
    }
}

/// A page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// The keys in byte order; empty with `count_only`.
    pub items: Vec<Item>,
    /// The number of keys on this page. If the request has `count_only`, the number in the whole
    /// range.
    pub count: u64,
    /// Whether another page follows.
    pub more: bool,
    /// The key to send as `start` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
    /// In causal mode: the `context` for the client's next request. It identifies the writes that
    /// the client has now seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// The answer to `cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancelled {
    /// Whether there was a watch or a waiting request with this id.
    pub cancelled: bool,
}

/// The answer to `wait`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waited {
    /// The condition that `wait` waited for, which now holds.
    pub became: String,
    /// After waiting for a key in causal mode: the `context` for the client's next request, which
    /// identifies the writes that it has now seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// The answer to `sync`, which merges the peers' keys into this node's. A dry run only compares
/// them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synced {
    /// The peers whose keys `sync` merged or compared.
    pub from: Vec<NodeName>,
    /// The number of keys that `sync` changed on this node, or would change in a dry run.
    pub changed: u64,
    /// In a dry run: the keys that `sync` would change on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differing: Option<Vec<Key>>,
}
