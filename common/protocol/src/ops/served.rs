//! Which part of a node serves which operations.
//!
//! Each part matches on an enum of only its own operations, and needs no wildcard. So the compiler
//! requires three things for a new operation: a line here, a handler in each part that lists it,
//! and a route in `node/routing.rs`.

use crate::ops::access::{Allow, Disallow, Inquiry};
use crate::ops::admin::{
    Cancel, Explain, FilteredWatch, Inspect, ModeSet, OfMember, Recent, Seats, Sync,
    TransferLeader, Watch,
};
use crate::ops::agents::{AgentInvite, AgentList, AgentRevoke};
use crate::ops::backup::{Backup, BackupMore};
use crate::ops::condition::Condition;
use crate::ops::etcd_auth::{AuthChange, AuthQuery};
use crate::ops::fault::Fault;
use crate::ops::fenced::FencedTransaction;
use crate::ops::forming::{Init, Secrets};
use crate::ops::keys::{
    Compact, Conflicts, Delete, Diff, Element, Get, History, Incr, Put, Range, Resolve,
};
use crate::ops::locks::{Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Unlock};
use crate::ops::placement::{LeaderZone, Prune, Swap};
use crate::ops::put_many::PutMany;
use crate::ops::range_watch::{Progress, WatchRange};
use crate::ops::request::Request;
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::transaction::Transaction;
use crate::ops::trust::{Invite, RotateKey, Withdraw};
use crate::ops::txn::Txn;
use crate::ops::urls::MemberUrls;

/// Defines the enums. Their variants have the names of those of [`Request`].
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
                /// `None` if the request is for another part.
                $visibility fn of(request: $source) -> Option<Self> {
                    match request {
                        $(Request::$variant $((bound!(it $type)))? => {
                            Some(Self::$variant $((bound!(it $type)))?)
                        })*
                        _ => None,
                    }
                }
            }
        )*

        // If this match lacks an operation, no part serves it.
        #[allow(unreachable_patterns, reason = "several parts may serve an operation")]
        const _: fn(&Request) = |request| match request {
            $($(Request::$variant { .. } => {})*)*
            // These are unwrapped first.
            Request::OfEtcdUser(_) | Request::ForcedMemberRemove(_) => {}
        };
    };
}

/// Names a variable only where the operation has arguments.
macro_rules! bound {
    ($it:ident $type:ty) => {
        $it
    };
}

served! {
    /// Raft mode: the entries of the log, which every member applies to its state.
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

    /// Raft mode: reads of the state. `ModeSet` is a dry run here, and `Transact` only reads.
    pub enum RaftReadRequest<'a> from &'a Request {
        Get(&'a Get),
        List(&'a Range),
        Scan(&'a Scan),
        Transact(&'a Transaction),
        TransactFenced(&'a FencedTransaction),
        History(&'a History),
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

    /// Raft mode: what only the leader does.
    pub enum LeaderOp<'a> from &'a Request {
        MemberRemove(&'a OfMember),
        MemberPromote(&'a OfMember),
        MemberSeats(&'a Seats),
        MemberPrune(&'a Prune),
        MemberSwap(&'a Swap),
        LeaderZone(&'a LeaderZone),
        TransferLeader(&'a TransferLeader),
        UpgradeFinalize,
    }

    /// Causal mode: writes.
    pub enum CausalWrite from Request {
        Put(Put),
        Delete(Delete),
        Incr(Incr),
        Add(Element),
        Remove(Element),
        Resolve(Resolve),
    }

    /// Causal mode: all others.
    pub enum CausalRead from Request {
        Get(Get),
        List(Range),
        Conflicts(Conflicts),
        Sync(Sync),
    }

    /// Broadcast mode.
    pub enum BroadcastModeRequest from Request {
        Put(Put),
        Delete(Delete),
        Get(Get),
        List(Range),
        Sync(Sync),
    }

    /// The membership: the keys of all members, and the members of a cluster without a log.
    pub enum MembershipOp<'a> from &'a Request {
        MemberRemove(&'a OfMember),
        MemberRotateKey(&'a RotateKey),
        UpgradeFinalize,
    }

    /// What the node answers without a protocol. Invitations and backups come here only in a
    /// cluster without a log.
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
        FilteredWatch(FilteredWatch),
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

    /// What the daemon answers, because it has the links, the files and the recent events. Under
    /// another driver, the node answers the first five without these facts.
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
