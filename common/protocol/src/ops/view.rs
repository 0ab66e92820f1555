//! The one description of what each request touches, changes and returns.
//!
//! Permissions, lease ownership, admission, routing and auditing are all derived from this
//! description, so none of them has its own list of operations. The match in `Request::view` has no
//! wildcard: a new operation does not compile until it is described there.

mod key_access;

use std::convert::Infallible;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::condition::Condition;
use crate::ops::fenced::KeyCount;
use crate::ops::keys::{Delete, Put};
use crate::ops::locks::{Claimant, Leader, Lock, Unlock};
use crate::ops::put_many::PlainPut;
use crate::ops::queue::{QueueFinish, QueuePush, QueueTake};
use crate::ops::request::Request;
use crate::ops::transaction::Transaction;
use crate::ops::txn::Txn;
pub use crate::ops::view::key_access::{Action, KeyAccess, Keys};

/// Describes what a request accesses, changes and returns. Building a view takes constant time and
/// allocates nothing.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    accesses: KeyAccesses<'a>,
    /// The request's impact, not counting its writes of keys. Use the method `may_cause` for the
    /// full impact.
    effect: RequestImpact,
    /// The kind of reply, not counting the keys that it returns. The method `answer` counts those
    /// too.
    answer: ReplyShape,
    pub server: RequestAnswerer,
    /// The lease that the request operates on, for example to renew or revoke it. A put's lease is
    /// not recorded here, but in [`KeyAccess::lease`].
    pub lease: Option<LeaseUse<'a>>,
}

/// The keys that a request accesses. For a request with many accesses, this borrows its list of
/// puts or its transaction, so that nothing is allocated.
#[derive(Debug, Clone, Copy)]
enum KeyAccesses<'a> {
    None,
    One(KeyAccess<'a>),
    Puts(&'a [PlainPut]),
    Txn(&'a Txn),
    Steps(&'a Transaction, &'a [KeyCount]),
    Push(&'a QueuePush),
    Take(&'a QueueTake),
    Finish(&'a QueueFinish),
}

/// The largest effect that a request may have on a node or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestImpact {
    None,
    /// A change that needs no additional storage.
    Change,
    /// A change that needs additional storage.
    Growth,
}

/// The kinds of reply that a request can get, in ascending order.
///
/// A larger reply ranks above a smaller one. A reply that may take indefinitely long ranks above
/// both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyShape {
    Short,
    /// An answer that may be large, because it contains values or a report.
    Long,
    /// A reply with one page of a listing, such as the keys with a prefix.
    List,
    /// An answer that is sent only once an event occurs, such as the grant of a lock. The wait has
    /// no bound.
    Awaited,
    /// The stream of a watch's events.
    Events,
}

/// Which part of the system can answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestAnswerer {
    /// The request works in any replication mode. It is handled by the mode of its keys, or by the
    /// cluster's mode if it has no keys.
    Any,
    /// Only raft mode can answer the request.
    Raft,
    /// The node that receives the request reports on itself.
    Node,
}

/// How a request identifies the lease that it uses.
#[derive(Debug, Clone, Copy)]
pub enum LeaseUse<'a> {
    Id(LeaseId),
    /// The lease with which a client holds or waits for a lock. The fields are the lock's name and
    /// that client's fencing token.
    Claim(&'a Key, u64),
}

impl Request {
    /// Returns whether the request may store or remove keys, so that [`Fences`](super::fences::Fences) concern it.
    pub fn writes_keys(&self) -> bool {
        self.view().any(|access| access.writes())
    }

    /// Returns the request's own field `fence`, or `None` if the operation has no such field.
    #[doc(hidden)]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no such field")]
    pub fn fence_mut(&mut self) -> Option<&mut Option<u64>> {
        match self {
            Self::Put(put) => Some(&mut put.conditions.fence),
            Self::Delete(delete) => Some(&mut delete.conditions.fence),
            Self::TransactFenced(fenced) => Some(&mut fenced.fence),
            _ => None,
        }
    }

    /// Returns a description of what the request accesses, changes and returns.
    #[doc(hidden)]
    #[inline(always)] // Most callers need one field, and inlining skips computing the others.
    #[rustfmt::skip] // Keeps the match as compact as a table.
    pub fn view(&self) -> View<'_> {
        use Action::{Await, Name, Read, Remove};
        use ReplyShape::{Awaited, Events, List, Long, Short};
        use Keys::Prefix;
        let reply = View::replying;
        let changes = |answer| View::replying(answer).changing(true);
        match self.unwrapped() {
            Self::OfEtcdUser(_) => unreachable!("a request is wrapped only once"),
            Self::Put(put) => View::put(put),
            Self::Delete(delete) => View::delete(delete),
            Self::Incr(incr) => View::of(KeyAccess::count(&incr.key)),
            Self::Add(add) => View::of(KeyAccess::store(&add.key, Some(&add.value), None)),
            Self::Resolve(put) => View::of(KeyAccess::store(&put.key, Some(&put.value), None)),
            Self::Remove(remove) => {
                let value = Some(&remove.value);
                View::of(KeyAccess { value, ..KeyAccess::new(Remove, &remove.key) })
            }
            Self::DeleteRange(delete) => {
                View::of(KeyAccess::new(Remove, &delete.span).returning(delete.previous)).in_raft()
            }
            Self::PutMany(many) => View::many(KeyAccesses::Puts(&many.puts)).growing(),
            // A `txn` request always counts as a change, because it is written to the Raft log even
            // if it only reads.
            Self::Txn(txn) => View::many(KeyAccesses::Txn(txn)).changing(true),
            Self::Transact(txn) => View::many(KeyAccesses::Steps(txn, &[])),
            Self::TransactFenced(txn) => {
                View::many(KeyAccesses::Steps(&txn.transaction, &txn.counts))
            }
            Self::QueuePush(push) => View::many(KeyAccesses::Push(push)),
            Self::QueueTake(take) => View { answer: Long, ..View::many(KeyAccesses::Take(take)) },
            Self::QueueFinish(end) => View::many(KeyAccesses::Finish(end)).using(end.lease),
            Self::Get(get) => reply(Long).on(Read, &get.key).in_raft_if(get.at.is_some()),
            Self::List(list) => {
                reply(List).on(Read, Prefix(&list.prefix)).in_raft_if(list.at.is_some())
            }
            Self::Scan(scan) => View::of(KeyAccess::scan(scan)).in_raft(),
            Self::History(history) => reply(List).on(Read, &history.key).in_raft(),
            Self::PrefixHistory(history) => reply(List).on(Read, Prefix(&history.prefix)).in_raft(),
            Self::Diff(diff) => reply(List).on(Read, Prefix(&diff.prefix)).in_raft(),
            Self::Conflicts(conflicts) => reply(List).on(Read, Prefix(&conflicts.prefix)),
            Self::Watch(watch) => reply(Events).on(Read, &watch.selection),
            Self::WatchRange(watch) => reply(Events).on(Read, &watch.span),
            Self::Wait(Condition::Key(key)) => reply(Awaited).on(Await, key),
            Self::Wait(_) => reply(Awaited),
            Self::LeaseGrant(_) | Self::LeaseGrantUnlogged(_) => reply(Short).growing().in_raft(),
            Self::LeaseRevoke(named) | Self::LeaseKeepAlive(named)
            | Self::LeaseKeepAliveUnlogged(named) => changes(Short).using(named.lease),
            Self::LeaseShow(show) => reply(List).using(show.lease),
            Self::LeaseList(_) | Self::Agents(_) => reply(List).in_raft(),
            Self::Lock(lock) | Self::Elect(lock) => View::lock(lock),
            Self::Unlock(unlock) | Self::Resign(unlock) => View::unlock(unlock),
            Self::Leader(leader) => View::leader(leader),
            Self::EtcdAuthChange(change) if change.grows() => reply(Short).growing().in_raft(),
            Self::EtcdAuthChange(_) | Self::Compact(_) | Self::MemberUrls(_) | Self::AgentInvite(_)
            | Self::AgentRevoke(_) => changes(Short).in_raft(),
            Self::EtcdAuth(_) => reply(Long).in_raft(),
            Self::ModeSet(set) if set.dry_run => reply(List).on(Name, Prefix(&set.prefix)),
            Self::ModeSet(set) => changes(Long).on(Name, Prefix(&set.prefix)),
            Self::AccessAllow(allow) => changes(Long).on(Name, Prefix(&allow.prefix)),
            Self::Sync(sync) => View::sync(sync.prefix.as_deref()).changing(!sync.dry_run),
            Self::MemberRemove(removal) => reply(Long).changing(!removal.dry_run),
            Self::MemberPromote(change) => reply(Long).changing(!change.dry_run),
            Self::MemberSeats(seats) => reply(Long).changing(seats.seats.is_some()),
            Self::Secrets(secrets) => reply(Short).changing(secrets.is_change()),
            Self::MemberPrune(prune) => reply(Long).changing(!prune.dry_run),
            Self::MemberSwap(swap) => reply(Long).changing(!swap.dry_run),
            Self::LeaderZone(setting) => reply(Long).changing(setting.zone.is_some()),
            Self::Fault(fault) => reply(Long).changing(fault.is_some()),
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
    /// Returns the request's single key access. Returns `None` if it has none, or is a transaction,
    /// a `put_many` or an operation on a queue.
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

    /// Returns whether any key access satisfies the predicate.
    #[inline]
    pub fn any(&self, predicate: impl Fn(KeyAccess<'a>) -> bool) -> bool {
        self.try_each(|access| if predicate(access) { Err(()) } else { Ok(()) }).is_err()
    }

    /// Returns whether the request's impact can be `effect` or greater, where `None` < `Change` <
    /// `Growth`.
    ///
    /// Storing a key counts as `Growth`, and removing a key as `Change`.
    #[inline]
    pub fn may_cause(&self, effect: RequestImpact) -> bool {
        let of = |access: KeyAccess<'_>| match access.action {
            Action::Store => RequestImpact::Growth,
            Action::Remove => RequestImpact::Change,
            Action::Read | Action::Compare | Action::Await | Action::Name => RequestImpact::None,
        };
        self.effect >= effect || self.any(|access| of(access) >= effect)
    }

    /// Returns the kind of reply to expect for the request: short, long, a list, and so on. If
    /// several kinds apply, it returns the one that `ReplyShape` declares last.
    #[inline]
    pub fn answer(&self) -> ReplyShape {
        let mut answer = self.answer;
        self.each(|access| {
            let returned = access.keys.key().map_or(ReplyShape::List, |_| ReplyShape::Long);
            answer = answer.max(if access.returns { returned } else { ReplyShape::Short });
        });
        answer
    }

    /// Returns an upper bound of the number of results in the request's answer.
    pub fn results(&self) -> usize {
        match self.accesses {
            KeyAccesses::None | KeyAccesses::One(_) | KeyAccesses::Puts(_) => 1,
            KeyAccesses::Push(_) | KeyAccesses::Take(_) | KeyAccesses::Finish(_) => 1,
            KeyAccesses::Txn(txn) => txn.ops().count(),
            KeyAccesses::Steps(transaction, _) => transaction.steps().count(),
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

    #[inline(always)] // For the same reason as `Request::view`.
    fn put(put: &'a Put) -> Self {
        let access =
            KeyAccess::store(&put.key, Some(&put.value), put.lease).only_if(&put.conditions);
        Self::of(access.returning(put.previous)).in_raft_if(put.takes_consensus())
    }

    fn delete(delete: &'a Delete) -> Self {
        let access = KeyAccess::new(Action::Remove, &delete.selection).only_if(&delete.conditions);
        Self::of(access.returning(delete.previous)).in_raft_if(delete.takes_consensus())
    }

    fn lock(lock: &'a Lock) -> Self {
        let access =
            KeyAccess { value: Some(&lock.value), ..KeyAccess::new(Action::Name, &lock.name) };
        let answer = if lock.no_wait { ReplyShape::Short } else { ReplyShape::Awaited };
        Self { answer, ..Self::of(access) }.growing().using(lock.lease)
    }

    fn unlock(Unlock { name, by }: &'a Unlock) -> Self {
        let lease = Some(match *by {
            Claimant::Lease(lease) => LeaseUse::Id(lease),
            Claimant::Token(token) => LeaseUse::Claim(name, token),
        });
        Self { lease, ..Self::of(KeyAccess::new(Action::Name, name)) }.changing(true).in_raft()
    }

    fn leader(leader: &'a Leader) -> Self {
        let answer = if leader.after.is_some() { ReplyShape::Awaited } else { ReplyShape::Long };
        Self::replying(answer).on(Action::Name, &leader.name).in_raft()
    }

    fn sync(prefix: Option<&'a str>) -> Self {
        let all = Self::replying(ReplyShape::Long);
        prefix.map_or(all, |prefix| all.on(Action::Name, Keys::Prefix(prefix)))
    }
}

impl<'a> KeyAccesses<'a> {
    /// Visits the key accesses until `visit` returns `false`. Returns `true` if it never did.
    fn all(self, visit: &mut dyn FnMut(KeyAccess<'a>) -> bool) -> bool {
        match self {
            Self::None => true,
            Self::One(access) => visit(access),
            Self::Puts(puts) => puts
                .iter()
                .all(|put| visit(KeyAccess::store(&put.key, Some(&put.value), put.lease))),
            Self::Txn(txn) => {
                txn.compares
                    .iter()
                    .all(|compare| visit(KeyAccess::compare(&compare.key, &compare.target)))
                    && txn.ops().all(|op| op.view().accesses.all(visit))
            }
            Self::Steps(transaction, counts) => {
                counts.iter().all(|count| visit(KeyAccess::new(Action::Compare, &count.span)))
                    && transaction
                        .comparisons()
                        .all(|compare| visit(KeyAccess::compare(&compare.span, &compare.target)))
                    && transaction.steps().filter_map(KeyAccess::of_step).all(visit)
            }
            Self::Push(push) => {
                visit(KeyAccess::count(push.queue.last()))
                    && visit(KeyAccess::in_folder(push.queue.items(), Some(&push.value)))
            }
            Self::Take(take) => {
                visit(KeyAccess::in_folder(take.queue.prefix(), Some(&take.worker)))
            }
            // A finish stores no more than it removes, so a full cluster accepts it.
            Self::Finish(finish) => {
                let mut queues = [&finish.queue].into_iter().chain(&finish.move_to);
                queues.all(|queue| visit(KeyAccess::in_folder(queue.prefix(), None)))
            }
        }
    }
}

#[cfg(test)]
mod tests;
