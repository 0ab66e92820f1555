//! The table of all operations, and [`Call`], which wraps a request with its id, timeout and
//! sender.

mod etcd_user;
pub(super) mod feature;
pub(super) mod need;
pub(super) mod txn;

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::access::{Actor, User};
use crate::ops::Id;
use crate::ops::access::{Allow, Disallow, Inquiry};
use crate::ops::admin::{
    Cancel, Explain, Inspect, ModeSet, OfMember, Recent, RemoveMember, Seats, Sync, TransferLeader,
    Watch,
};
use crate::ops::agents::{AgentInvite, AgentList, AgentRevoke};
use crate::ops::backup::{Backup, BackupMore};
use crate::ops::codec::{
    FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, field_via_serde,
};
use crate::ops::condition::Condition;
use crate::ops::etcd_auth::{self, AuthChange, AuthQuery};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::fault::Fault;
use crate::ops::fenced::FencedTransaction;
use crate::ops::fences::Fences;
use crate::ops::forming::{self, Init, Secrets};
use crate::ops::keys::{
    Compact, Conflicts, Delete, Diff, Element, Get, History, Incr, PrefixHistory, Put, Range,
    Resolve,
};
use crate::ops::locks::{Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Unlock};
use crate::ops::permission::Permission;
use crate::ops::placement::{self, LeaderZone, Prune, Swap};
use crate::ops::put_many::PutMany;
use crate::ops::queue::{self, QueueFinish, QueuePush, QueueTake};
use crate::ops::range_watch::{Progress, WatchRange};
#[doc(hidden)]
pub use crate::ops::request::etcd_user::OfEtcdUser;
use crate::ops::request::feature::VersionGatedFeature;
use crate::ops::request::need::Need;
use crate::ops::request::txn::Txn;
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::transaction::Transaction;
use crate::ops::trust::{Invite, RotateKey, Withdraw};
use crate::ops::urls::MemberUrls;

/// The kind of an operation, which decides where and how it is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An operation that changes keys, leases, locks or replication modes. It is replicated by
    /// Raft, causally or by broadcast, depending on the keys' mode. A retry with the same `request`
    /// id is not executed again, except in broadcast mode.
    Write,
    /// Reads keys, leases or locks.
    Read,
    /// Executed by the Raft leader, whichever node receives the request.
    Lead,
    /// Executed by the node that receives the request, without involving other nodes.
    Own,
}

/// Links an operation to the types of its arguments and its answer.
pub trait Operation {
    /// The operation's arguments; `()` if it has none.
    type Arguments;
    type Answer: DeserializeOwned;

    /// Builds the request with these arguments.
    fn request(arguments: Self::Arguments) -> Request;
}

/// Defines [`Request`], and all other code that lists the operations, from a table with one row per
/// operation. `make manual` generates the manual's protocol page from that table and from the doc
/// comments of the types that it names.
///
/// A row begins with `since N:` if the operation needs the cluster version N, and a supported
/// cluster may be older than that.
macro_rules! operations {
    ($(
        $(#[$about:meta])*
        $(since $since:literal:)?
        $name:literal $variant:ident $(($type:ty))? -> $answer:ty: $kind:ident needs $need:ident,
    )*) => {
        /// An operation and its arguments.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Request {
            $(
                $(#[$about])*
                #[doc = concat!("is answered with [`crate::ops::", stringify!($answer), "`].")]
                $variant $(($type))?,
            )*
            /// A request that the etcd gateway sends on behalf of an etcd user, whose permissions
            /// restrict it.
            #[serde(skip)]
            #[doc(hidden)]
            OfEtcdUser(Box<OfEtcdUser>),
        }

        /// A type for each operation, which pairs its arguments with its answer: see [`Operation`].
        pub mod op {
            $(
                /// A marker type that stands for one operation of the client protocol. Operation
                /// name:
                #[doc = concat!("`", $name, "`.")]
                #[derive(Debug)]
                pub enum $variant {}
            )*
        }

        const _: () = {
            use crate::ops::{access, agents, backup, cluster, conflict, fault, metrics, reply};
            use crate::ops::{range_watch, scan, status, trace, transaction, trust, urls, watching};
            $(impl Operation for op::$variant {
                type Arguments = arguments!($($type)?);
                type Answer = $answer;

                fn request(_arguments: Self::Arguments) -> Request {
                    Request::$variant $((bound!(_arguments $type)))?
                }
            })*
        };

        /// The protocol names of all operations that this version supports.
        pub const OPERATION_NAMES: &[&str] = &[$($name),*];

        impl Request {
            /// Returns the operation's name in the protocol, which is the request's `op` field.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $name,)*
                    Self::OfEtcdUser(wrapped) => wrapped.request.name(),
                }
            }

            /// Returns where and how the operation is executed.
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$variant { .. } => Kind::$kind,)*
                    Self::OfEtcdUser(wrapped) => wrapped.request.kind(),
                }
            }

            /// Returns the permissions that the operation needs.
            pub fn need(&self) -> Need {
                match self {
                    $(Self::$variant { .. } => Need::$need,)*
                    Self::OfEtcdUser(wrapped) => wrapped.request.need(),
                }
            }

            /// Returns the cluster version that this operation needs, or `None` if every supported
            /// cluster has the operation.
            pub(super) fn operation_feature(&self) -> Option<&'static VersionGatedFeature> {
                match self {
                    $(Self::$variant { .. } => feature!($name $(, $since)?),)*
                    Self::OfEtcdUser(wrapped) => wrapped.request.operation_feature(),
                }
            }

            pub(super) fn read_fields(
                name: &str,
                from: &mut JsonFieldReader<'_>,
            ) -> Result<Self, Failure> {
                Ok(match name {
                    $($name => Self::$variant $((<$type as FieldGroup>::read(from)?))?,)*
                    _ => return Err(unknown(name)),
                })
            }

            pub(super) fn write_fields(&self, to: &mut JsonObjectWriter) {
                match self {
                    $(Self::$variant $((bound!(arguments $type)))? => {
                        $(<$type as FieldGroup>::write(arguments, to))?
                    })*
                    Self::OfEtcdUser(wrapped) => {
                        wrapped.request.write_fields(to);
                        wrapped.user.put("etcd_user", to);
                    }
                }
            }
        }

        /// Parses `result` as the answer type of the operation `name`, and serializes it again.
        #[cfg(test)]
        pub(super) fn reread(name: &str, result: &str) -> serde_json::Result<serde_json::Value> {
            use crate::ops::{access, agents, backup, cluster, conflict, fault, metrics, reply};
            use crate::ops::{range_watch, scan, status, trace, transaction, trust, urls, watching};
            match name {
                $($name => serde_json::to_value(serde_json::from_str::<$answer>(result)?),)*
                _ => panic!("the operation {name} is gone"),
            }
        }
    };
}

/// Expands to the type of an operation's arguments, or to `()` if it has none.
macro_rules! arguments {
    () => {
        ()
    };
    ($type:ty) => {
        $type
    };
}

/// Expands to the feature of an operation that has a `since` version, and to `None` otherwise.
macro_rules! feature {
    ($name:literal) => {
        None
    };
    ($name:literal, $version:literal) => {
        Some(&VersionGatedFeature { version: $version, name: $name })
    };
}

/// Expands to `$variable`, and ignores `$type`.
///
/// It lets another macro emit a variable only if an operation has an argument type:
/// `$(bound!(arguments $type))?`. A plain `$(arguments)?` would not compile, because Rust needs
/// `$type` inside the group to decide whether to emit it.
macro_rules! bound {
    ($variable:ident $type:ty) => {
        $variable
    };
}

operations! {
    // Don't reorder these rows: the log and peer messages encode an operation as its row's index.
    //
    // To add an operation that is written to the log:
    // - Put its row after the last operation that is written to the log.
    // - Give it `since N`, where N is a new cluster version (`cluster::hello::PROTOCOL`). Older
    //   members can't apply it.

    /// Stores a value.
    /// `{"op":"put","key":"name","value":"bob","previous":true}`
    "put" Put(Put) -> reply::Written: Write needs Write,
    /// Deletes a key, or all keys with a prefix.
    /// `{"op":"delete","key":"name"}`
    "delete" Delete(Delete) -> reply::Delete: Write needs Write,
    /// Adds to a counter.
    /// `{"op":"incr","key":"visits","delta":5}`
    "incr" Incr(Incr) -> reply::Count: Write needs Change,
    /// Runs several operations atomically: `put`, `delete`, `get`, `list` and `incr`.
    /// `{"op":"txn","then":[{"op":"incr","key":"visits"}]}`
    "txn" Txn(Txn) -> reply::TxnDone: Write needs Parts,
    /// Reads a key.
    /// `{"op":"get","key":"name"}`
    "get" Get(Get) -> reply::Get: Read needs Read,
    /// Reads a page of keys, in byte order.
    /// `{"op":"list","prefix":"config/","limit":100}`
    "list" List(Range) -> reply::List: Read needs ReadSome,
    /// Adds an element to a set.
    /// `{"op":"add","key":"tags/web1","value":"blue"}`
    "add" Add(Element) -> reply::Written: Write needs Write,
    /// Removes an element from a set.
    /// `{"op":"remove","key":"tags/web1","value":"blue"}`
    "remove" Remove(Element) -> reply::Delete: Write needs Write,
    /// Replaces the concurrent values (siblings) of a key in causal mode with one value.
    /// `{"op":"resolve","key":"presence/web1","value":"up"}`
    "resolve" Resolve(Resolve) -> reply::Written: Write needs Write,
    /// Removes old history.
    /// `{"op":"compact","keep_ms":600000}`
    "compact" Compact(Compact) -> reply::Compacted: Write needs Admin,
    /// Creates a lease.
    /// `{"op":"lease_grant","ttl_ms":600000,"lease":"2b"}`
    "lease_grant" LeaseGrant(LeaseGrant) -> reply::Lease: Write needs Lease,
    /// Revokes a lease, and deletes its keys.
    /// `{"op":"lease_revoke","lease":"2b"}`
    "lease_revoke" LeaseRevoke(NamedLease) -> reply::Revoked: Write needs Lease,
    /// Renews a lease for its full TTL.
    /// `{"op":"lease_keep_alive","lease":"1a"}`
    "lease_keep_alive" LeaseKeepAlive(NamedLease) -> reply::Lease: Write needs Lease,
    /// Claims a lock, and waits until it is free.
    /// `{"op":"lock","name":"backup","lease":"1a"}`
    "lock" Lock(Lock) -> reply::Claimed: Write needs Lock,
    /// Campaigns in a client election, and waits until the caller has won it.
    /// `{"op":"elect","name":"primary","lease":"1a","value":"web1"}`
    "elect" Elect(Lock) -> reply::Claimed: Write needs Lock,
    /// Releases a lock.
    /// `{"op":"unlock","name":"backup","lease":"1a"}`
    "unlock" Unlock(Unlock) -> reply::Unlocked: Write needs Lock,
    /// Gives up the caller's leadership of a client election.
    /// `{"op":"resign","name":"primary","lease":"1a"}`
    "resign" Resign(Unlock) -> reply::Unlocked: Write needs Lock,
    /// Sets the mode of all keys with a prefix.
    /// `{"op":"mode_set","prefix":"cache/","mode":"causal"}`
    "mode_set" ModeSet(ModeSet) -> cluster::Modes: Write needs Admin,
    /// Removes a member from the cluster. This is refused if the member may hold causal-mode writes
    /// that no other connected member has, because they could be lost.
    /// `{"op":"member_remove","member":"node3","dry_run":true}`
    "member_remove" MemberRemove(RemoveMember) -> cluster::MemberChanged: Lead needs Admin,
    /// Makes a learner a voter.
    /// `{"op":"member_promote","member":"node3","dry_run":true}`
    "member_promote" MemberPromote(OfMember) -> cluster::MemberChanged: Lead needs Admin,
    /// Transfers the cluster's leadership.
    /// `{"op":"transfer_leader","member":"node2"}`
    "transfer_leader" TransferLeader(TransferLeader) -> cluster::Transferred: Lead needs Admin,
    /// Creates a token with which a new member can join. A repeated request creates another token.
    /// `{"op":"member_invite","name":"node4","ttl_ms":600000}`
    "member_invite" MemberInvite(Invite) -> trust::Invited: Write needs Admin,
    /// Revokes an invitation.
    /// `{"op":"member_withdraw","invitation":"5f0c93e1a7b2d648"}`
    "member_withdraw" MemberWithdraw(Withdraw) -> trust::Withdrawn: Write needs Admin,
    /// Grants permissions to a user or a group.
    /// `{"op":"access_allow","who":"@ops","rights":["admin"],"yes":true}`
    "access_allow" AccessAllow(Allow) -> access::AccessRules: Write needs Admin,
    /// Revokes permissions.
    /// `{"op":"access_remove","who":"@ops","yes":true}`
    "access_remove" AccessRemove(Disallow) -> access::AccessRules: Write needs Admin,
    /// Reports that a backup is stored, so that `health` can report its age.
    /// `{"op":"backup_done"}`
    "backup_done" BackupDone -> backup::BackedUp: Write needs Admin,
    /// Sets the number of voters.
    /// `{"op":"member_seats","seats":3}`
    "member_seats" MemberSeats(Seats) -> cluster::Settings: Lead needs Admin,
    /// Raises the cluster version, if all members support it. This cannot be undone.
    /// `{"op":"upgrade_finalize"}`
    "upgrade_finalize" UpgradeFinalize -> cluster::Settings: Lead needs Admin,
    /// Runs steps atomically: `put`, `delete_range`, `scan`, `incr`, and a nested `transact`.
    /// `{"op":"transact","then":[{"op":"put","key":"name","keep_value":true}]}`
    "transact" Transact(Transaction) -> transaction::Transacted: Write needs Parts,
    /// Deletes a range of keys in raft mode.
    /// `{"op":"delete_range","start":"a","end":"c","previous":true}`
    "delete_range" DeleteRange(DeleteRange) -> scan::RangeDeleted: Write needs Write,
    /// Sets the URLs at which etcd clients reach this node's etcd gateway.
    /// `{"op":"member_urls","urls":["http://127.0.0.1:2379"]}`
    "member_urls" MemberUrls(MemberUrls) -> urls::UrlsSet: Write needs Urls,
    /// Stores values in raft mode with one log entry, each at a revision of its own.
    /// `{"op":"put_many","puts":[{"key":"a","value":"1"}]}`
    "put_many" PutMany(PutMany) -> reply::Written: Write needs Write,
    /// Runs a transaction like `transact`, with two more kinds of checks. `fence` requires a lock's
    /// fencing token to be still valid. `counts` requires ranges to hold given numbers of keys.
    /// `{"op":"transact_fenced","counts":[{"prefix":"jobs/","count":0}]}`
    "transact_fenced" TransactFenced(FencedTransaction) -> transaction::Transacted: Write needs Parts,
    /// Creates an unlogged lease: the voters keep its renewals in memory instead of in the Raft
    /// log. A restart can therefore extend the lease by one TTL. Renewals are not deduplicated, so
    /// a retry with the same `request` id renews the lease again.
    /// `{"op":"lease_grant_unlogged","ttl_ms":600000,"lease":"3c"}`
    "lease_grant_unlogged" LeaseGrantUnlogged(LeaseGrant) -> reply::Lease: Write needs Lease,
    /// Renews a lease, and makes it unlogged: its renewals are kept in memory, not in the Raft log.
    /// A later `lease_keep_alive` may make it an ordinary lease again.
    /// `{"op":"lease_keep_alive_unlogged","lease":"1a"}`
    "lease_keep_alive_unlogged" LeaseKeepAliveUnlogged(NamedLease) -> reply::Lease: Write needs Lease,
    /// Lists the cluster's secrets, or adds or removes one.
    /// `{"op":"secrets"}`
    "secrets" Secrets(Secrets) -> forming::SecretList: Write needs Admin,
    /// Creates a token with which agents enrol. An agent is a node that only relays requests to
    /// members. It gets the permissions that are granted to the name in `role`. Repeating the
    /// request creates another token.
    /// `{"op":"agent_invite","role":"web","uses":10}`
    "agent_invite" AgentInvite(AgentInvite) -> trust::Invited: Write needs Admin,
    /// Revokes an agent, and ends its connections.
    /// `{"op":"agent_revoke","name":"web1"}`
    "agent_revoke" AgentRevoke(AgentRevoke) -> agents::AgentRevoked: Write needs Admin,
    /// Removes the members that are down and do not vote.
    /// `{"op":"member_prune","down_for_ms":3600000}`
    "member_prune" MemberPrune(Prune) -> placement::Pruned: Lead needs Admin,
    /// Exchanges the roles of a voter and an observer (a non-voting member). The old voter is
    /// demoted just after the response.
    /// `{"op":"member_swap","voter":"node2","observer":"node3"}`
    "member_swap" MemberSwap(Swap) -> cluster::MemberChanged: Lead needs Admin,
    /// Sets or reads the zone that is preferred for the leader.
    /// `{"op":"leader_zone"}`
    "leader_zone" LeaderZone(LeaderZone) -> placement::PreferredZone: Lead needs Admin,
    /// Changes the users and roles of etcd's clients.
    /// `{"op":"etcd_auth_change","change":{"add_role":{"role":"app"}}}`
    "etcd_auth_change" EtcdAuthChange(AuthChange) -> etcd_auth::AuthChanged: Write needs Admin,
    /// Adds an item at the end of a queue. It is refused while the quota is nearly full.
    /// `{"op":"queue_push","queue":"q","value":"to alice"}`
    since 7: "queue_push" QueuePush(QueuePush) -> queue::Pushed: Write needs Queue,
    /// Takes the oldest free item of a queue under a new lease, and counts the try. If no item is
    /// free, the request is a read, so it may overtake its connection's writes.
    /// `{"op":"queue_take","queue":"q","ttl_ms":10000}`
    since 7: "queue_take" QueueTake(QueueTake) -> queue::Taken: Write needs Queue,
    /// Records how the work on an item has ended, and revokes its lease. It fails with `lease_lost`
    /// if another worker has taken the item since.
    /// `{"op":"queue_finish","queue":"q","item":"1","lease":"1a","revision":9}`
    since 7: "queue_finish" QueueFinish(QueueFinish) -> reply::Written: Write needs Queue,
    // The operations below are never in logs or sent to peers.
    /// Begins a backup, and reads its first chunk.
    /// `{"op":"backup","no_history":true}`
    #[serde(skip)]
    "backup" Backup(Backup) -> backup::BackupPiece: Read needs Admin,
    /// Reads the next chunk of this connection's backup.
    /// `{"op":"backup_more"}`
    #[serde(skip)]
    "backup_more" BackupMore(BackupMore) -> backup::BackupPiece: Own needs Admin,
    /// Lists the access rules.
    /// `{"op":"access_list"}`
    #[serde(skip)]
    "access_list" AccessList -> access::AccessRules: Read needs Look,
    /// Checks a permission of a user or group on this node.
    /// `{"op":"access_check","who":"deploy","right":"write","key":"name"}`
    #[serde(skip)]
    "access_check" AccessCheck(Inquiry) -> access::Verdict: Own needs Oneself,
    /// Reads the users and roles of etcd's clients, or checks a login. The field `ask` selects the
    /// query. For example, this request lists the roles:
    /// `{"op":"etcd_auth","ask":"roles"}`
    #[serde(skip)]
    "etcd_auth" EtcdAuth(AuthQuery) -> etcd_auth::AuthFacts: Read needs Accounts,
    /// Lists the open invitations to join the cluster. An invitation for agents (nodes that only
    /// relay requests to members) also shows their `role`.
    /// `{"op":"invitations"}`
    #[serde(skip)]
    "invitations" Invitations -> trust::OpenInvitations: Read needs Admin,
    /// Lists the agents.
    /// `{"op":"agents"}`
    #[serde(skip)]
    "agents" Agents(AgentList) -> agents::AgentPage: Read needs Look,
    /// Rotates a member's key.
    /// `{"op":"member_rotate_key","member":"node2"}`
    #[serde(skip)]
    "member_rotate_key" MemberRotateKey(RotateKey) -> trust::Rotating: Own needs Admin,
    /// Creates a cluster, unless this node or one of its seeds has one.
    /// `{"op":"init"}`
    #[serde(skip)]
    "init" Init(Init) -> forming::Initialized: Own needs Admin,
    /// Reads and counts a range of keys in raft mode.
    /// `{"op":"scan","prefix":"n","sort":"mod","descending":true,"limit":10}`
    #[serde(skip)]
    "scan" Scan(Scan) -> scan::Page: Read needs ReadSome,
    /// Lists the versions of a key.
    /// `{"op":"history","key":"name"}`
    #[serde(skip)]
    "history" History(History) -> reply::History: Read needs Read,
    /// Lists the changes of the keys with a prefix, the newest first.
    /// `{"op":"prefix_history","prefix":"app/","limit":5}`
    #[serde(skip)]
    "prefix_history" PrefixHistory(PrefixHistory) -> reply::PrefixHistory: Read needs ReadSome,
    /// Lists the keys that differ between two revisions.
    /// `{"op":"diff","from":1}`
    #[serde(skip)]
    "diff" Diff(Diff) -> reply::Diff: Read needs ReadSome,
    /// Reads a lease.
    /// `{"op":"lease_show","lease":"1a"}`
    #[serde(skip)]
    "lease_show" LeaseShow(LeaseShow) -> reply::Lease: Read needs Lease,
    /// Lists the leases that the user may use.
    /// `{"op":"lease_list"}`
    #[serde(skip)]
    "lease_list" LeaseList(LeaseList) -> reply::Leases: Read needs Lease,
    /// Reads who holds a lock, or who leads an election.
    /// `{"op":"leader","name":"primary"}`
    #[serde(skip)]
    "leader" Leader(Leader) -> reply::Holder: Read needs Observe,
    /// Lists the keys in causal mode that have concurrent values (siblings).
    /// `{"op":"conflicts","prefix":"presence/"}`
    #[serde(skip)]
    "conflicts" Conflicts(Conflicts) -> conflict::Conflicts: Read needs ReadSome,
    /// Watches changes.
    /// `{"op":"watch","id":7,"prefix":"config/"}`
    #[serde(skip)]
    "watch" Watch(Watch) -> watching::WatchBegun: Own needs ReadSome,
    /// Watches a range of keys in raft mode. Each event is a **RangeEvent**.
    /// `{"op":"watch_range","id":7,"start":"a","end":"c"}`
    #[serde(skip)]
    "watch_range" WatchRange(WatchRange) -> watching::WatchBegun: Own needs ReadSome,
    /// Reports the revision up to which this connection's watches have been sent all their events.
    /// `{"op":"progress"}`
    #[serde(skip)]
    "progress" Progress(Progress) -> range_watch::Progressed: Own needs Nothing,
    /// Ends a watch or a waiting request, as if it had timed out. A write that is already in flight
    /// can't be cancelled.
    /// `{"op":"cancel","target":7}`
    #[serde(skip)]
    "cancel" Cancel(Cancel) -> reply::Cancelled: Own needs Nothing,
    /// Waits for a condition.
    /// `{"op":"wait","for":"members=3"}`
    #[serde(skip)]
    "wait" Wait(Condition) -> reply::Waited: Own needs Read,
    /// Returns the node's identity, features and limits.
    /// `{"op":"hello"}`
    #[serde(skip)]
    "hello" Hello -> status::Hello: Own needs Nothing,
    /// Returns the state of the node and its peers.
    /// `{"op":"status"}`
    #[serde(skip)]
    "status" Status -> status::Status: Own needs Nothing,
    /// Reads the node's metrics.
    /// `{"op":"metrics"}`
    #[serde(skip)]
    "metrics" Metrics -> metrics::Metrics: Own needs Nothing,
    /// Lists the members of the cluster.
    /// `{"op":"members"}`
    #[serde(skip)]
    "members" Members -> urls::MemberList: Own needs Nothing,
    /// Reads the mode table, which assigns a replication mode to each key prefix.
    /// `{"op":"modes"}`
    #[serde(skip)]
    "modes" Modes -> cluster::Modes: Own needs Nothing,
    /// Checks that the daemon responds.
    /// `{"op":"live"}`
    #[serde(skip)]
    "live" Live -> status::Check: Own needs Nothing,
    /// Checks that the node is ready.
    /// `{"op":"ready"}`
    #[serde(skip)]
    "ready" Ready -> status::Check: Own needs Nothing,
    /// Checks that the node and the cluster are healthy.
    /// `{"op":"health"}`
    #[serde(skip)]
    "health" Health -> status::Health: Own needs Nothing,
    /// Explains why reads or writes work or fail.
    /// `{"op":"explain","for":"write"}`
    #[serde(skip)]
    "explain" Explain(Explain) -> cluster::Explain: Own needs Nothing,
    /// Repairs this node's keys in causal or broadcast mode, by merging those of every connected
    /// peer.
    /// `{"op":"sync","dry_run":true}`
    #[serde(skip)]
    "sync" Sync(Sync) -> reply::Synced: Own needs Admin,
    /// Sets, clears or lists the faults of this node's links, disk and clock.
    /// `{"op":"fault","set":"delay","peers":["node2"],"amount":50}`
    #[serde(skip)]
    "fault" Fault(Option<Fault>) -> fault::Faults: Own needs Admin,
    /// Reads the node's recent events.
    /// `{"op":"trace","limit":10}`
    #[serde(skip)]
    "trace" Trace(Recent) -> trace::Trace: Own needs Look,
    /// Returns a node's diagnostics.
    /// `{"op":"inspect","member":"node2"}`
    #[serde(skip)]
    "inspect" Inspect(Inspect) -> cluster::Report: Own needs Report,
}

/// A client's request with its id, timeout and other options, parsed and validated from one line.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    /// The request id, which the reply echoes. Without an id, replies are matched by order: the
    /// node answers this request before it reads the next one.
    pub id: Option<Id>,
    /// How long the client waits for the answer.
    pub timeout: Option<Duration>,
    /// The client's id and sequence number for this write, so that a retry is not executed twice.
    /// Broadcast mode ignores them, because its writes are idempotent anyway.
    pub tag: Option<RequestTag>,
    /// An id that makes a write in raft mode execute only once within a day, whoever sends it.
    pub once: Option<OnceId>,
    /// The lock and the lease on which a write of keys in raft mode depends.
    pub fences: Fences,
    /// The permissions that the whole command needs. The request is refused unless the user has
    /// them too.
    pub needs: Vec<Permission>,
    /// The Unix user who sent the request, as reported by the kernel. The daemon sets this field; a
    /// client can't supply it in the JSON.
    pub user: Option<Arc<User>>,
    pub request: Request,
}

impl Call {
    /// A call with defaults for everything but the request.
    pub fn new(request: Request) -> Self {
        let fences = Fences::default();
        let needs = Vec::new();
        Self { id: None, timeout: None, tag: None, once: None, fences, needs, user: None, request }
    }

    /// Adds the permissions that the whole command needs.
    #[must_use]
    pub fn needing(self, needs: Vec<Permission>) -> Self {
        Self { needs, ..self }
    }

    /// Returns the user who sent the call, if the daemon has set one.
    pub fn actor(&self) -> Option<Actor> {
        self.user.as_ref().map(|user| user.actor.clone())
    }
}

/// The `request` field of a call. It identifies one write of one client, so that nodes can
/// deduplicate retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestTag {
    /// The client's id: 128 random bits, as 32 hexadecimal digits.
    pub client: String,
    /// A sequence number that increases with each write of the client.
    pub seq: u64,
}

/// The maximum length of a write's idempotency key (the request field `once`), in bytes.
pub const ONCE_BYTES_MAX: usize = 256;

/// An idempotency key. Writes with the same id are executed only once within a day, whoever sends
/// them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OnceId(Arc<str>);

impl OnceId {
    /// Creates an id. Returns `None` unless `text` has 1 to 256 bytes.
    pub fn new(text: Arc<str>) -> Option<Self> {
        (1..=ONCE_BYTES_MAX).contains(&text.len()).then_some(Self(text))
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

field_via_serde!(RequestTag);

impl JsonField for OnceId {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(text) = from.read::<Arc<str>>(name)? else { return Ok(None) };
        Self::new(text).map(Some).ok_or_else(|| from.invalid(name, "expected 1 to 256 bytes"))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", self.as_str());
    }
}

/// Converts a request from and to the JSON that it has as one of the operations in a `txn`.
impl FieldGroup for Request {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let op: String = from.require("op")?;
        if !OPERATION_NAMES.contains(&&*op) {
            return Err(from.invalid("op", &format!("unknown operation {op:?}")));
        }
        Self::read_fields(&op, from)
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        to.json("op", "", self.name());
        self.write_fields(to);
    }
}

/// Returns the failure for an unknown operation, which may be misspelt or from a later version.
#[doc(hidden)]
pub fn unknown(op: &str) -> Failure {
    let op: String = op.chars().take(40).collect();
    Failure::new(ErrorCode::UnknownOp, format!("unknown operation {op:?}"))
        .with_hint(format!("this node supports: {}", OPERATION_NAMES.join(", ")))
}

/// Returns an example JSON request for each operation. The examples are extracted from this source
/// file, where the doc comments in `operations!` contain them.
#[cfg(test)]
pub(super) fn examples() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("request.rs").lines();
    let quoted = lines.filter_map(|line| line.strip_prefix("    /// `")?.strip_suffix('`'));
    quoted.filter(|line| line.starts_with(r#"{"op":"#))
}
