//! Uniform access to the request options that sessions and access rules read and set. As in
//! [`crate::ops::view`], the match has no wildcard, so each new operation must be added to it.

use crate::access::Visible;
use crate::clock::context::Context;
use crate::ops::acks::Acks;
use crate::ops::backup::Backup;
use crate::ops::etcd_auth::AuthQuery;
use crate::ops::keys::{
    Conflicts, Delete, Diff, Element, Get, History, Incr, PrefixHistory, Put, Range, Read, Resolve,
};
use crate::ops::locks::{Leader, LeaseList};
use crate::ops::request::Request;
use crate::ops::scan::Scan;

/// Defines a struct of references to a request's options, and the `Request` method that returns it.
macro_rules! options {
    ($name:ident, $method:ident $(, $mutable:tt)?) => {
        /// References to a request's options. A field is `None` if the operation lacks that option.
        #[derive(Default)]
        #[allow(dead_code, reason = "some are only read, and some only set")]
        pub(crate) struct $name<'a> {
            pub(crate) read: Option<&'a $($mutable)? Option<Read>>,
            pub(crate) min_revision: Option<&'a $($mutable)? Option<u64>>,
            pub(crate) context: Option<&'a $($mutable)? Option<Context>>,
            pub(crate) acks: Option<&'a $($mutable)? Acks>,
            pub(crate) visible: Option<&'a $($mutable)? Visible>,
            /// The key at which a listing starts. If the user may read only some prefixes, the
            /// access check moves this forward to the first of them.
            pub(crate) start: Option<&'a $($mutable)? Option<String>>,
        }

        impl Request {
            #[inline]
            pub(crate) fn $method(&$($mutable)? self) -> $name<'_> {
                use Request as R;
                match self {
                    R::Put(Put { acks, context, .. })
                    | R::Delete(Delete { acks, context, .. })
                    | R::Incr(Incr { acks, context, .. })
                    | R::Add(Element { acks, context, .. })
                    | R::Remove(Element { acks, context, .. }) => some!($name: acks, context),
                    R::OfEtcdUser(wrapped) => wrapped.request.$method(),
                    R::Resolve(Resolve { context, .. }) => some!($name: context),
                    R::Get(Get { read, min_revision, context, .. }) => {
                        some!($name: read, min_revision, context)
                    }
                    R::List(Range { read, min_revision, context, visible, start, .. }) => {
                        some!($name: read, min_revision, context, visible, start)
                    }
                    R::Scan(Scan { read, min_revision, visible, .. }) => {
                        some!($name: read, min_revision, visible)
                    }
                    R::Diff(Diff { read, visible, start, .. }) => {
                        some!($name: read, visible, start)
                    }
                    R::PrefixHistory(PrefixHistory { read, visible, .. }) => {
                        some!($name: read, visible)
                    }
                    R::Conflicts(Conflicts { context, visible, start, .. }) => {
                        some!($name: context, visible, start)
                    }
                    R::History(History { read, .. })
                    | R::Backup(Backup { read, .. })
                    | R::EtcdAuth(AuthQuery { read, .. })
                    | R::LeaseList(LeaseList { read, .. })
                    | R::Leader(Leader { read, .. }) => some!($name: read),
                    R::Txn(_) | R::Transact(_) | R::TransactFenced(_) | R::DeleteRange(_)
                    | R::PutMany(_) | R::Compact(_) | R::LeaseGrant(_) | R::LeaseRevoke(_)
                    | R::LeaseGrantUnlogged(_) | R::LeaseKeepAliveUnlogged(_)
                    | R::QueuePush(_) | R::QueueTake(_) | R::QueueFinish(_)
                    | R::Init(_) | R::Secrets(_) | R::EtcdAuthChange(_)
                    | R::LeaseKeepAlive(_) | R::LeaseShow(_) | R::Lock(_) | R::Elect(_)
                    | R::Unlock(_) | R::Resign(_) | R::ModeSet(_) | R::MemberRemove(_)
                    | R::MemberPromote(_) | R::TransferLeader(_) | R::MemberInvite(_)
                    | R::MemberWithdraw(_) | R::MemberSeats(_) | R::MemberUrls(_)
                    | R::MemberPrune(_) | R::MemberSwap(_) | R::LeaderZone(_)
                    | R::MemberRotateKey(_) | R::Invitations | R::UpgradeFinalize
                    | R::AccessAllow(_) | R::AccessRemove(_) | R::AccessList | R::AccessCheck(_)
                    | R::AgentInvite(_) | R::AgentRevoke(_) | R::Agents(_)
                    | R::BackupDone | R::BackupMore(_) | R::Watch(_)
                    | R::WatchRange(_) | R::Progress(_) | R::Cancel(_) | R::Wait(_) | R::Hello
                    | R::Status | R::Metrics | R::Members | R::Modes | R::Live | R::Ready
                    | R::Health | R::Explain(_) | R::Sync(_) | R::Fault(_) | R::Trace(_)
                    | R::Inspect(_) => $name::default(),
                }
            }
        }
    };
}

/// Builds the struct `$name`, setting each listed field to `Some` of the variable with that name.
/// For example, `some!(T: a)` is `T { a: Some(a), ..T::default() }`.
macro_rules! some {
    ($name:ident: $($option:ident),*) => {
        $name { $($option: Some($option),)* ..$name::default() }
    };
}

options!(RequestOptions, options);
options!(RequestOptionsMut, options_mut, mut);
