//! Which part of a node serves which operations.
//!
//! Each part matches on an enum of only its own operations, and needs no wildcard. So the compiler
//! requires three things for a new operation: a line in this file, a handler in each part that
//! lists the operation, and a route in `node/routing.rs`.

use crate::ops::access::{Allow, Disallow, Inquiry};
use crate::ops::admin::{
    Cancel, Explain, Inspect, ModeSet, OfMember, Recent, RemoveMember, Seats, Sync, TransferLeader,
    Watch,
};
use crate::ops::agents::{AgentInvite, AgentList, AgentRevoke};
use crate::ops::backup::{Backup, BackupMore};
use crate::ops::condition::Condition;
use crate::ops::etcd_auth::{AuthChange, AuthQuery};
use crate::ops::fault::Fault;
use crate::ops::fenced::FencedTransaction;
use crate::ops::forming::{Init, Secrets};
use crate::ops::keys::{
    Compact, Conflicts, Delete, Diff, Element, Get, History, Incr, PrefixHistory, Put, Range,
    Resolve,
};
use crate::ops::locks::{Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Unlock};
use crate::ops::placement::{LeaderZone, Prune, Swap};
use crate::ops::put_many::PutMany;
use crate::ops::queue::{QueueFinish, QueuePush, QueueTake};
use crate::ops::range_watch::{Progress, WatchRange};
use crate::ops::request::Request;
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::transaction::Transaction;
use crate::ops::trust::{Invite, RotateKey, Withdraw};
use crate::ops::txn::Txn;
use crate::ops::urls::MemberUrls;

/// Defines one enum for each component of a node, such as raft mode. Each enum holds the subset of
/// the [`Request`] variants that its component handles, under the same names.
macro_rules! served {
    ($(
        $(#[$about:meta])*
        $visibility:vis enum $name:ident $(<$lifetime:lifetime>)? from $source:ty {
            $($variant:ident $(($type:ty))?,)*
        }
    )*) => {
        $(
            $(#[$about])*
            #[derive(Debug)]
            #[allow(dead_code, reason = "a part may have no use for an operation's arguments")]
            #[allow(clippy::large_enum_variant, reason = "it is matched at once, and never stored")]
            $visibility enum $name $(<$lifetime>)? {
                $($variant $(($type))?,)*
            }

            impl $(<$lifetime>)? $name $(<$lifetime>)? {
                /// Converts a request to this enum. Returns `None` if the enum has no variant for
                /// the request's operation.
                $visibility fn of(request: $source) -> Option<Self> {
                    match request {
                        $(Request::$variant $((bound!(arguments $type)))? => {
                            Some(Self::$variant $((bound!(arguments $type)))?)
                        })*
                        _ => None,
                    }
                }
            }
        )*

        // A compile-time check: this match has no wildcard, so it fails to compile if an operation
        // is in none of the enums that this macro defines.
        #[allow(unreachable_patterns, reason = "several parts may serve an operation")]
        const _: fn(&Request) = |request| match request {
            $($(Request::$variant { .. } => {})*)*
            // This variant only wraps another request. It is unwrapped before routing, so no
            // component has to serve it.
            Request::OfEtcdUser(_) => {}
        };
    };
}

/// Expands to `$variable`, and ignores `$type`.
///
/// It lets another macro emit a variable only if an enum variant has a payload type:
/// `$(bound!(arguments $type))?`. A plain `$(arguments)?` would not compile, because Rust needs
/// `$type` inside the group to decide whether to emit it.
macro_rules! bound {
    ($variable:ident $type:ty) => {
        $variable
    };
}

served! {
    /// The requests that raft mode writes to the log, and that every member applies to its state.
    pub enum RaftLoggedRequest<'a> from &'a Request {
        Put(&'a Put),
        Delete(&'a Delete),
        Incr(&'a Incr),
        Txn(&'a Txn),
        Transact(&'a Transaction),
        TransactFenced(&'a FencedTransaction),
        DeleteRange(&'a DeleteRange),
        MemberUrls(&'a MemberUrls),
        PutMany(&'a PutMany),
        QueuePush(&'a QueuePush),
        QueueTake(&'a QueueTake),
        QueueFinish(&'a QueueFinish),
        EtcdAuthChange(&'a AuthChange),
        Compact(&'a Compact),
        LeaseGrant(&'a LeaseGrant),
        LeaseRevoke(&'a NamedLease),
        LeaseKeepAlive(&'a NamedLease),
        LeaseGrantUnlogged(&'a LeaseGrant),
        LeaseKeepAliveUnlogged(&'a NamedLease),
        Lock(&'a Lock),
        Elect(&'a Lock),
        Unlock(&'a Unlock),
        Resign(&'a Unlock),
        ModeSet(&'a ModeSet),
        AgentInvite(&'a AgentInvite),
        AgentRevoke(&'a AgentRevoke),
        MemberInvite(&'a Invite),
        MemberWithdraw(&'a Withdraw),
        Secrets(&'a Secrets),
        AccessAllow(&'a Allow),
        AccessRemove(&'a Disallow),
        BackupDone,
    }

    /// The read-only requests that raft mode answers without a log entry. Some operations that can
    /// write come here when they don't: for example, `ModeSet` as a dry run, or a `Transact` with
    /// only reads.
    pub enum RaftReadRequest<'a> from &'a Request {
        Get(&'a Get),
        List(&'a Range),
        Scan(&'a Scan),
        Transact(&'a Transaction),
        TransactFenced(&'a FencedTransaction),
        History(&'a History),
        PrefixHistory(&'a PrefixHistory),
        Diff(&'a Diff),
        LeaseShow(&'a LeaseShow),
        LeaseList(&'a LeaseList),
        EtcdAuth(&'a AuthQuery),
        Leader(&'a Leader),
        ModeSet(&'a ModeSet),
        Modes,
        Secrets(&'a Secrets),
        Agents(&'a AgentList),
        Invitations,
        AccessList,
        Backup(&'a Backup),
    }

    /// The requests that only the Raft leader executes.
    pub enum LeaderOp<'a> from &'a Request {
        MemberRemove(&'a RemoveMember),
        MemberPromote(&'a OfMember),
        MemberSeats(&'a Seats),
        MemberPrune(&'a Prune),
        MemberSwap(&'a Swap),
        LeaderZone(&'a LeaderZone),
        TransferLeader(&'a TransferLeader),
        UpgradeFinalize,
    }

    /// The writes that causal mode serves.
    pub enum CausalWrite from Request {
        Put(Put),
        Delete(Delete),
        Incr(Incr),
        Add(Element),
        Remove(Element),
        Resolve(Resolve),
    }

    /// The requests other than writes that causal mode serves.
    pub enum CausalRead from Request {
        Get(Get),
        List(Range),
        Conflicts(Conflicts),
        Sync(Sync),
    }

    /// The requests that broadcast mode serves.
    pub enum BroadcastModeRequest from Request {
        Put(Put),
        Delete(Delete),
        Get(Get),
        List(Range),
        Sync(Sync),
    }

    /// The requests that the cluster membership layer serves. It always serves `MemberRotateKey`.
    /// It serves the other two only if the cluster has no Raft log.
    pub enum MembershipOp<'a> from &'a Request {
        MemberRemove(&'a RemoveMember),
        MemberRotateKey(&'a RotateKey),
        UpgradeFinalize,
    }

    /// The requests that a node answers locally, without a replication protocol. Requests about
    /// invitations and backups are answered locally only in a cluster without a Raft log; otherwise
    /// raft mode serves them.
    pub enum NodeLocalRequest from Request {
        Hello,
        Status,
        Members,
        Live,
        Ready,
        Health,
        Explain(Explain),
        AccessCheck(Inquiry),
        Watch(Watch),
        WatchRange(WatchRange),
        Progress(Progress),
        Wait(Condition),
        Cancel(Cancel),
        MemberInvite(Invite),
        MemberWithdraw(Withdraw),
        Secrets(Secrets),
        Invitations,
        Backup(Backup),
        BackupDone,
    }

    /// The requests that the daemon answers itself, because they need its connections, files or
    /// event trace, which the node's state machine lacks.
    ///
    /// The simulator has no daemon. There, the state machine answers `Hello`, `Status`, `Ready`,
    /// `Health` and `Explain`, without the daemon's details.
    pub enum DaemonOp<'a> from &'a Request {
        Hello,
        Status,
        Ready,
        Health,
        Explain(&'a Explain),
        Metrics,
        Init(&'a Init),
        Fault(&'a Option<Fault>),
        Trace(&'a Recent),
        Inspect(&'a Inspect),
        BackupMore(&'a BackupMore),
    }
}
