//! The one description of what each request touches, changes and returns.
//!
//! Permissions, the ownership of leases, admission, routing and auditing all derive from it, so
//! none of them lists operations. Its match has no wildcard: a new operation does not compile until
//! it is described here.

mod key_access;

use std::convert::Infallible;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::admin::FilteredWatch;
use crate::ops::condition::Condition;
use crate::ops::fenced::KeyCount;
use crate::ops::keys::{Delete, Put};
use crate::ops::locks::{Claimant, Leader, Lock, Unlock};
use crate::ops::put_many::PlainPut;
use crate::ops::request::Request;
use crate::ops::transaction::Transaction;
use crate::ops::txn::Txn;
pub use crate::ops::view::key_access::{Action, KeyAccess, Keys};

/// What a request does. To make it takes constant time, and no memory.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    accesses: KeyAccesses<'a>,
    /// The request's effect and answer, beyond those of its key accesses.
    effect: RequestImpact,
    answer: ReplyShape,
    pub server: RequestAnswerer,
    /// The lease that it uses, beyond those that keys get.
    pub lease: Option<LeaseUse<'a>>,
}

/// Where the key accesses of a request are.
#[derive(Debug, Clone, Copy)]
enum KeyAccesses<'a> {
    None,
    One(KeyAccess<'a>),
    Puts(&'a [PlainPut]),
    Txn(&'a Txn),
    Steps(&'a Transaction, &'a [KeyCount]),
}

/// The most that a request may do to a node or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestImpact {
    None,
    /// A change that needs no space.
    Change,
    Growth,
}

/// The most that a client must expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyShape {
    Short,
    /// Values, or a report.
    Long,
    /// As many items as a page has.
    List,
    /// An answer that may take any amount of time.
    Awaited,
    /// The lines of a watch.
    Events,
}

/// What can answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestAnswerer {
    /// The mode of the request's keys, or of the cluster, decides.
    Any,
    /// Only raft mode.
    Raft,
    /// The node that receives the request reports on itself.
    Node,
}

/// How a request names a lease.
#[derive(Debug, Clone, Copy)]
pub enum LeaseUse<'a> {
    Id(LeaseId),
    /// The lease of the claim with this token to this lock.
    Claim(&'a Key, u64),
}

impl Request {
    /// What it does.
    #[doc(hidden)]
    #[inline(always)] // Most callers need one field, and then compute no other.
    #[rustfmt::skip] // It is a table.
    pub fn view(&self) -> View<'_> {
        use Action::{Await, Name, Read, Remove};
        use ReplyShape::{Awaited, Events, List, Long, Short};
        use Keys::Prefix;
        let reply = View::replying;
let changes = |answer| View::replying(answer).changing(true);
        match self.unwrapped() {
            Self::OfEtcdUser(_) => unreachable!("a request is wrapped only once"),
            Self::Put(it) => View::put(it),
            Self::Delete(it) => View::delete(it),
            Self::Incr(it) => View::of(KeyAccess::count(&it.key)),
            Self::Add(it) => View::of(KeyAccess::store(&it.key, Some(&it.value), None)),
            Self::Resolve(it) => View::of(KeyAccess::store(&it.key, Some(&it.value), None)),
            Self::Remove(it) => {
                View::of(KeyAccess { value: Some(&it.value), ..KeyAccess::new(Remove, &it.key) })
            }
            Self::DeleteRange(it) => {
                View::of(KeyAccess::new(Remove, &it.span).returning(it.previous)).in_raft()
            }
            Self::PutMany(it) => View::many(KeyAccesses::Puts(&it.puts)).growing(),
            // It is logged even if it only reads.
            Self::Txn(it) => View::many(KeyAccesses::Txn(it)).changing(true),
            Self::Transact(it) => View::many(KeyAccesses::Steps(it, &[])),
            Self::TransactFenced(it) => View::many(KeyAccesses::Steps(&it.transaction, &it.counts)),
            Self::Get(it) => reply(Long).on(Read, &it.key).in_raft_if(it.at.is_some()),
            Self::List(it) => reply(List).on(Read, Prefix(&it.prefix)).in_raft_if(it.at.is_some()),
            Self::Scan(it) => View::of(KeyAccess::scan(it)).in_raft(),
            Self::History(it) => reply(List).on(Read, &it.key).in_raft(),
            Self::Diff(it) => reply(List).on(Read, Prefix(&it.prefix)).in_raft(),
            Self::Conflicts(it) => reply(List).on(Read, Prefix(&it.prefix)),
            Self::Watch(watch) | Self::FilteredWatch(FilteredWatch { watch, .. }) => {
                reply(Events).on(Read, &watch.selection)
            }
            Self::WatchRange(it) => reply(Events).on(Read, &it.span),
            Self::Wait(Condition::Key(key)) => reply(Awaited).on(Await, key),
            Self::Wait(_) => reply(Awaited),
            Self::LeaseGrant(_) | Self::LeaseGrantUnlogged(_) => reply(Short).growing().in_raft(),
            Self::LeaseRevoke(it) | Self::LeaseKeepAlive(it) => changes(Short).using(it.lease),
            Self::LeaseKeepAliveUnlogged(it) => changes(Short).using(it.lease),
            Self::LeaseShow(it) => reply(List).using(it.lease),
            Self::LeaseList(_) | Self::Agents(_) => reply(List).in_raft(),
            Self::Lock(it) | Self::Elect(it) => View::lock(it),
            Self::Unlock(it) | Self::Resign(it) => View::unlock(it),
            Self::Leader(it) => View::leader(it),
            Self::EtcdAuthChange(it) if it.grows() => reply(Short).growing().in_raft(),
            Self::EtcdAuthChange(_) | Self::Compact(_) | Self::MemberUrls(_) | Self::AgentInvite(_)
            | Self::AgentRevoke(_) => changes(Short).in_raft(),
            Self::EtcdAuth(_) => reply(Long).in_raft(),
            Self::ModeSet(it) if it.dry_run => reply(List).on(Name, Prefix(&it.prefix)),
            Self::ModeSet(it) => changes(Long).on(Name, Prefix(&it.prefix)),
            Self::AccessAllow(it) => changes(Long).on(Name, Prefix(&it.prefix)),
            Self::Sync(it) => View::sync(it.prefix.as_deref()).changing(!it.dry_run),
            Self::MemberRemove(it) | Self::ForcedMemberRemove(it) | Self::MemberPromote(it) => {
                reply(Long).changing(!it.dry_run)
            }
            Self::MemberSeats(it) => reply(Long).changing(it.seats.is_some()),
            Self::Secrets(it) => reply(Short).changing(it.is_change()),
            Self::MemberPrune(it) => reply(Long).changing(!it.dry_run),
            Self::MemberSwap(it) => reply(Long).changing(!it.dry_run),
            Self::LeaderZone(it) => reply(Long).changing(it.zone.is_some()),
            Self::Fault(it) => reply(Long).changing(it.is_some()),
            Self::MemberInvite(_) | Self::MemberWithdraw(_) | Self::BackupDone => changes(Short),
            Self::AccessRemove(_) | Self::TransferLeader(_) | Self::UpgradeFinalize
            | Self::MemberRotateKey(_) | Self::Init(_) => changes(Long),
            Self::Backup(_) | Self::BackupMore(_) | Self::AccessList | Self::AccessCheck(_)
            | Self::Invitations | Self::Trace(_) | Self::Inspect(_) => reply(Long),
            Self::Status | Self::Metrics | Self::Members | Self::Modes | Self::Explain(_) => {
                View { server: RequestAnswerer::Node, ..reply(Long) }
            }
            Self::Hello | Self::Cancel(_) | Self::Live | Self::Ready | Self::Health
            | Self::Progress(_) => reply(Short),
        }
    }
}

impl<'a> View<'a> {
    /// The key access of a request that has no conditions or steps with keys of their own.
    #[inline]
    pub fn only(&self) -> Option<KeyAccess<'a>> {
        if let KeyAccesses::One(access) = self.accesses { Some(access) } else { None }
    }

    /// Visits all key accesses, in all branches: first the conditions, then the steps.
    #[inline]
    pub fn try_each<E>(
        &self,
        mut visit: impl FnMut(KeyAccess<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some(access) = self.only() {
            return visit(access);
        }
        let mut result = Ok(());
        self.accesses.all(&mut |access| {
            result = visit(access);
            result.is_ok()
        });
        result
    }

    /// Like [`Self::try_each`], for a visitor that can't fail.
    #[inline]
    pub fn each(&self, mut visit: impl FnMut(KeyAccess<'a>)) {
        let Ok(()) = self.try_each::<Infallible>(|access| {
            visit(access);
            Ok(())
        });
    }

    /// Whether any key access matches.
    #[inline]
    pub fn any(&self, is_such: impl Fn(KeyAccess<'a>) -> bool) -> bool {
        self.try_each(|access| if is_such(access) { Err(()) } else { Ok(()) }).is_err()
    }

    /// Whether it may have this effect, or a greater one.
    #[inline]
    pub fn may_cause(&self, effect: RequestImpact) -> bool {
        let of = |access: KeyAccess<'_>| match access.action {
            Action::Store => RequestImpact::Growth,
            Action::Remove => RequestImpact::Change,
            Action::Read | Action::Compare | Action::Await | Action::Name => RequestImpact::None,
        };
        self.effect >= effect || self.any(|access| of(access) >= effect)
    }

    /// What it is answered with.
    #[inline]
    pub fn answer(&self) -> ReplyShape {
        let mut answer = self.answer;
        self.each(|access| {
            let returned = access.keys.key().map_or(ReplyShape::List, |_| ReplyShape::Long);
            answer = answer.max(if access.returns { returned } else { ReplyShape::Short });
        });
        answer
    }

    /// The most results in its answer.
    pub fn results(&self) -> usize {
        match self.accesses {
            KeyAccesses::None | KeyAccesses::One(_) | KeyAccesses::Puts(_) => 1,
            KeyAccesses::Txn(txn) => txn.ops().count(),
            KeyAccesses::Steps(it, _) => it.steps().count(),
        }
    }

    fn replying(answer: ReplyShape) -> Self {
        Self {
            accesses: KeyAccesses::None,
            effect: RequestImpact::None,
            answer,
            server: RequestAnswerer::Any,
            lease: None,
        }
    }

    fn of(access: KeyAccess<'a>) -> Self {
        Self { accesses: KeyAccesses::One(access), ..Self::replying(ReplyShape::Short) }
    }

    fn many(accesses: KeyAccesses<'a>) -> Self {
        Self { accesses, ..Self::replying(ReplyShape::Short) }.in_raft()
    }

    fn on(self, action: Action, keys: impl Into<Keys<'a>>) -> Self {
        Self { accesses: KeyAccesses::One(KeyAccess::new(action, keys)), ..self }
    }

    fn changing(self, changes: bool) -> Self {
        Self { effect: if changes { RequestImpact::Change } else { RequestImpact::None }, ..self }
    }

    fn growing(self) -> Self {
        Self { effect: RequestImpact::Growth, ..self }
    }

    fn in_raft(self) -> Self {
        self.in_raft_if(true)
    }

    fn in_raft_if(self, takes_consensus: bool) -> Self {
        Self {
            server: if takes_consensus { RequestAnswerer::Raft } else { RequestAnswerer::Any },
            ..self
        }
    }

    fn using(self, lease: LeaseId) -> Self {
        Self { lease: Some(LeaseUse::Id(lease)), ..self }.in_raft()
    }

    #[inline]
    fn put(it: &'a Put) -> Self {
        let access = KeyAccess::store(&it.key, Some(&it.value), it.lease).only_if(&it.conditions);
        Self::of(access.returning(it.previous)).in_raft_if(it.takes_consensus())
    }

    fn delete(it: &'a Delete) -> Self {
        let access = KeyAccess::new(Action::Remove, &it.selection).only_if(&it.conditions);
        Self::of(access.returning(it.previous)).in_raft_if(it.takes_consensus())
    }

    fn lock(it: &'a Lock) -> Self {
        let access = KeyAccess { value: Some(&it.value), ..KeyAccess::new(Action::Name, &it.name) };
        let answer = if it.no_wait { ReplyShape::Short } else { ReplyShape::Awaited };
        Self { answer, ..Self::of(access) }.growing().using(it.lease)
    }

    fn unlock(Unlock { name, by }: &'a Unlock) -> Self {
        let lease = Some(match *by {
            Claimant::Lease(lease) => LeaseUse::Id(lease),
            Claimant::Token(token) => LeaseUse::Claim(name, token),
        });
        Self { lease, ..Self::of(KeyAccess::new(Action::Name, name)) }.changing(true).in_raft()
    }

    fn leader(it: &'a Leader) -> Self {
        let answer = if it.after.is_some() { ReplyShape::Awaited } else { ReplyShape::Long };
        Self::replying(answer).on(Action::Name, &it.name).in_raft()
    }

    fn sync(prefix: Option<&'a str>) -> Self {
        let all = Self::replying(ReplyShape::Long);
        prefix.map_or(all, |prefix| all.on(Action::Name, Keys::Prefix(prefix)))
    }
}

impl<'a> KeyAccesses<'a> {
    /// Visits the key accesses until a visit returns `false`. Returns whether none did.
    fn all(self, visit: &mut dyn FnMut(KeyAccess<'a>) -> bool) -> bool {
        match self {
            Self::None => true,
            Self::One(access) => visit(access),
            Self::Puts(puts) => {
                puts.iter().all(|it| visit(KeyAccess::store(&it.key, Some(&it.value), it.lease)))
            }
            Self::Txn(txn) => {
                txn.compares.iter().all(|it| visit(KeyAccess::compare(&it.key, &it.target)))
                    && txn.ops().all(|op| op.view().accesses.all(visit))
            }
            Self::Steps(it, counts) => {
                counts.iter().all(|it| visit(KeyAccess::new(Action::Compare, &it.span)))
                    && it.comparisons().all(|it| visit(KeyAccess::compare(&it.span, &it.target)))
                    && it.steps().filter_map(KeyAccess::of_step).all(visit)
            }
        }
    }
}

#[cfg(test)]
mod tests;
