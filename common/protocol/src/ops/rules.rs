//! Properties of operations, for the code that handles or forwards them.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::clock::context::Context;
use crate::key::{Key, check_prefix};
use crate::ops::access::{Allow, check_who};
use crate::ops::acks::Acks;
use crate::ops::admin::{FilteredWatch, ModeSet, OfMember, Sync, Watch};
use crate::ops::backup::Backup;
use crate::ops::compare::Target;
use crate::ops::failure::Failure;
use crate::ops::keys::{
    Conflicts, Delete, Diff, Element, Get, History, Incr, Put, Range, Read, Resolve, Selection,
    one_of,
};
use crate::ops::locks::{Leader, LeaseGrant, LeaseList, Lock, Sharing, Unlock, check_ttl};
use crate::ops::members::key_failure;
use crate::ops::range_watch::WatchRange;
use crate::ops::request::{Kind, Request};
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::span::Span;
use crate::ops::transaction::Step;
use crate::sizes::VALUE_BYTES_MAX;
use crate::value::Value;

/// With a shorter interval, a quiet watch would cause constant traffic.
const PROGRESS_MIN: Duration = Duration::from_millis(10);

#[expect(clippy::wildcard_enum_match_arm, reason = "each rule names those that it is about")]
impl Request {
    /// A put without options.
    pub fn put(key: Key, value: Value) -> Self {
        Self::Put(Put::new(key, value))
    }

    /// A get without options.
    pub fn get(key: Key, read: Option<Read>) -> Self {
        Self::Get(Get { read, ..Get::new(key) })
    }

    /// A delete without options.
    pub fn delete(selection: Selection) -> Self {
        Self::Delete(Delete::new(selection))
    }

    /// Whether it changes keys, leases, locks or modes.
    pub fn is_write(&self) -> bool {
        self.kind() == Kind::Write && !self.is_rehearsal()
    }

    /// Whether it may have changed something if its answer was lost.
    pub fn may_change(&self) -> bool {
        let is_own =
            matches!(self, Self::Fault(Some(_)) | Self::Sync(_) | Self::MemberRotateKey(_));
        !self.is_rehearsal() && (matches!(self.kind(), Kind::Write | Kind::Lead) || is_own)
    }

    /// Whether it is a dry run, or only reads.
    fn is_rehearsal(&self) -> bool {
        match self {
            Self::ModeSet(ModeSet { dry_run, .. })
            | Self::MemberRemove(OfMember { dry_run, .. })
            | Self::MemberPromote(OfMember { dry_run, .. })
            | Self::Sync(Sync { dry_run, .. }) => *dry_run,
            Self::MemberSeats(it) => it.seats.is_none(),
            Self::Transact(it) => !it.writes(),
            _ => false,
        }
    }

    /// Whether it begins a watch, with or without a filter.
    pub fn is_watch(&self) -> bool {
        matches!(self, Self::Watch(_) | Self::FilteredWatch(_) | Self::WatchRange(_))
    }

    /// Whether it may take any amount of time.
    pub fn is_long(&self) -> bool {
        match self {
            Self::Watch(_) | Self::FilteredWatch(_) | Self::WatchRange(_) | Self::Wait(_) => true,
            Self::Lock(lock) | Self::Elect(lock) => !lock.no_wait,
            Self::Leader(leader) => leader.after.is_some(),
            _ => false,
        }
    }

    /// Whether it needs more space. Requests that free space are accepted even on a full disk.
    pub fn stores(&self) -> bool {
        match self {
            Self::Put(_)
            | Self::PutMany(_)
            | Self::Incr(_)
            | Self::Add(_)
            | Self::Resolve(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::LeaseGrant(_) => true,
            Self::Txn(txn) => txn.ops().any(Self::stores),
            Self::Transact(it) => it.steps().any(Step::stores),
            _ => false,
        }
    }

    /// Whether the answer may be long, and comes soon. A client gets only a few of these until it
    /// has read them. New operations count as such unless they are listed as short here.
    pub fn tells(&self) -> bool {
        match self {
            Self::Hello | Self::Cancel(_) | Self::Live | Self::Ready | Self::Health => false,
            Self::Progress(_) => false,
            Self::DeleteRange(delete) => delete.previous,
            Self::Transact(it) => it.steps().any(Step::tells),
            Self::Put(put) => put.previous,
            Self::Delete(delete) => delete.previous,
            Self::Txn(txn) => txn.ops().any(Self::tells),
            // The answer is the whole table.
            Self::ModeSet(_) | Self::AccessAllow(_) | Self::AccessRemove(_) => true,
            _ => !self.is_write() && !self.is_long(),
        }
    }

    /// Whether the answer may be a long list.
    pub fn lists(&self) -> bool {
        match self {
            Self::List(_)
            | Self::Conflicts(_)
            | Self::History(_)
            | Self::Diff(_)
            | Self::LeaseShow(_)
            | Self::LeaseList(_) => true,
            Self::ModeSet(set) => set.dry_run,
            Self::Txn(txn) => txn.ops().any(Self::lists),
            Self::Scan(scan) => scan.span.key().is_none(),
            Self::DeleteRange(delete) => delete.previous && delete.span.key().is_none(),
            Self::Transact(it) => it.steps().any(|step| step.tells() && step.is_of_range()),
            _ => false,
        }
    }

    /// Whether the node answers it alone.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Status | Self::Metrics | Self::Members | Self::Modes | Self::Explain(_) => true,
            Self::Get(Get { read, .. })
            | Self::List(Range { read, .. })
            | Self::Scan(Scan { read, .. }) => *read == Some(Read::Stale),
            _ => false,
        }
    }

    /// Whether only raft mode can do it with keys: conditions, transactions, history, leases and
    /// locks.
    pub fn takes_consensus(&self) -> bool {
        match self {
            Self::Put(put) => put.takes_consensus(),
            Self::Delete(delete) => delete.takes_consensus(),
            Self::Get(Get { at, .. }) | Self::List(Range { at, .. }) => at.is_some(),
            Self::Txn(_)
            | Self::Transact(_)
            | Self::DeleteRange(_)
            | Self::Scan(_)
            | Self::MemberUrls(_)
            | Self::PutMany(_)
            | Self::Compact(_)
            | Self::History(_)
            | Self::Diff(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseKeepAlive(_)
            | Self::LeaseShow(_)
            | Self::LeaseList(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::Unlock(_)
            | Self::Resign(_)
            | Self::Leader(_) => true,
            _ => false,
        }
    }

    /// How fresh a read must be.
    pub fn read(&self) -> Option<Read> {
        match self {
            Self::Get(Get { read, .. })
            | Self::List(Range { read, .. })
            | Self::Scan(Scan { read, .. })
            | Self::History(History { read, .. })
            | Self::Diff(Diff { read, .. })
            | Self::Backup(Backup { read, .. })
            | Self::LeaseList(LeaseList { read, .. })
            | Self::Leader(Leader { read, .. }) => *read,
            _ => None,
        }
    }

    /// In causal mode: how many members must have the write before it is acknowledged.
    pub fn acks(&self) -> Acks {
        match self {
            Self::Put(Put { acks, .. })
            | Self::Delete(Delete { acks, .. })
            | Self::Incr(Incr { acks, .. })
            | Self::Add(Element { acks, .. })
            | Self::Remove(Element { acks, .. }) => *acks,
            _ => Acks::default(),
        }
    }

    /// In causal mode: what the client has seen, and the node must have seen too.
    pub fn context(&self) -> Option<&Context> {
        match self {
            Self::Put(Put { context, .. })
            | Self::Get(Get { context, .. })
            | Self::Delete(Delete { context, .. })
            | Self::List(Range { context, .. })
            | Self::Incr(Incr { context, .. })
            | Self::Add(Element { context, .. })
            | Self::Remove(Element { context, .. })
            | Self::Conflicts(Conflicts { context, .. })
            | Self::Resolve(Resolve { context, .. }) => context.as_ref(),
            _ => None,
        }
    }

    /// The same, to be changed; `None` if the operation has no context.
    pub fn context_mut(&mut self) -> Option<&mut Option<Context>> {
        match self {
            Self::Put(Put { context, .. })
            | Self::Get(Get { context, .. })
            | Self::Delete(Delete { context, .. })
            | Self::List(Range { context, .. })
            | Self::Incr(Incr { context, .. })
            | Self::Add(Element { context, .. })
            | Self::Remove(Element { context, .. })
            | Self::Conflicts(Conflicts { context, .. })
            | Self::Resolve(Resolve { context, .. }) => Some(context),
            _ => None,
        }
    }

    /// The keys that it concerns. A lock belongs to a mode like a key. For a range, it is a prefix
    /// that all its keys have.
    pub fn selections(&self) -> Vec<Selection> {
        if let Some(key) = self.key() {
            return vec![Selection::Key(key.clone())];
        }
        match self {
            Self::List(Range { prefix, .. })
            | Self::Diff(Diff { prefix, .. })
            | Self::Conflicts(Conflicts { prefix, .. })
            | Self::AccessAllow(Allow { prefix, .. })
            | Self::ModeSet(ModeSet { prefix, .. })
            | Self::Sync(Sync { prefix: Some(prefix), .. }) => {
                vec![Selection::Prefix(prefix.clone())]
            }
            Self::Delete(Delete { selection, .. })
            | Self::Watch(Watch { selection, .. })
            | Self::FilteredWatch(FilteredWatch { watch: Watch { selection, .. }, .. }) => {
                vec![selection.clone()]
            }
            Self::Txn(txn) => {
                let compared = txn.compares.iter().map(|it| Selection::Key(it.key.clone()));
                compared.chain(txn.ops().flat_map(Self::selections)).collect()
            }
            Self::Transact(it) => {
                let compared = it.comparisons().map(|it| it.span.cover());
                compared.chain(it.steps().filter_map(|step| Some(step.span()?.cover()))).collect()
            }
            Self::PutMany(it) => {
                it.puts.iter().map(|put| Selection::Key(put.key.clone())).collect()
            }
            _ => self.span().map(Span::cover).into_iter().collect(),
        }
    }

    /// The only key that it concerns, if it is only one.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Put(Put { key, .. })
            | Self::Get(Get { key, .. })
            | Self::Incr(Incr { key, .. })
            | Self::Add(Element { key, .. })
            | Self::Remove(Element { key, .. })
            | Self::Resolve(Resolve { key, .. })
            | Self::History(History { key, .. })
            | Self::Lock(Lock { name: key, .. })
            | Self::Elect(Lock { name: key, .. })
            | Self::Unlock(Unlock { name: key, .. })
            | Self::Resign(Unlock { name: key, .. })
            | Self::Leader(Leader { name: key, .. })
            | Self::Delete(Delete { selection: Selection::Key(key), .. })
            | Self::Watch(Watch { selection: Selection::Key(key), .. })
            | Self::FilteredWatch(FilteredWatch {
                watch: Watch { selection: Selection::Key(key), .. },
                ..
            }) => Some(key),
            _ => self.span()?.key(),
        }
    }

    /// The keys of an operation on a range.
    pub fn span(&self) -> Option<&Span> {
        match self {
            Self::Scan(Scan { span, .. })
            | Self::DeleteRange(DeleteRange { span, .. })
            | Self::WatchRange(WatchRange { span, .. }) => Some(span),
            _ => None,
        }
    }

    /// Whether it has a value that only raft mode accepts, from cluster version 2 on. General
    /// transactions need both anyway.
    #[doc(hidden)]
    pub fn has_long_value(&self) -> bool {
        let is_long = |value: &Value| value.as_bytes().len() > VALUE_BYTES_MAX;
        let has_another = match self {
            Self::Put(Put { conditions, .. }) | Self::Delete(Delete { conditions, .. }) => {
                conditions.if_value.as_ref().is_some_and(is_long)
            }
            Self::Lock(lock) | Self::Elect(lock) => is_long(&lock.value),
            Self::Txn(txn) => {
                let mut targets = txn.compares.iter().map(|it| &it.target);
                targets.any(|it| matches!(it, Target::Value(value) if is_long(value)))
                    || txn.ops().any(Self::has_long_value)
            }
            _ => false,
        };
        has_another || self.value().is_some_and(is_long)
    }

    /// The value that it writes.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Self::Put(Put { value, .. })
            | Self::Add(Element { value, .. })
            | Self::Remove(Element { value, .. })
            | Self::Resolve(Resolve { value, .. }) => Some(value),
            _ => None,
        }
    }

    /// Distinguishes writes with the same tag by their effect and keys. Timeout and context do not
    /// count.
    pub fn hash(&self) -> u64 {
        xxh3_64(&postcard::to_stdvec(self).expect("a write has no unsized part"))
    }

    /// Checks the rules that involve more than one member.
    pub(super) fn check(&self) -> Result<(), Failure> {
        for selection in self.selections() {
            if let Selection::Prefix(prefix) = selection {
                check_prefix(&prefix).map_err(|error| {
                    key_failure(Failure::bad_request(format!("field `prefix`: {error}")), error)
                })?;
            }
        }
        match self {
            Self::Put(put) => put.check(),
            Self::Delete(delete) => delete.check(),
            Self::Txn(txn) => txn.check(),
            Self::Transact(it) => it.check(),
            Self::MemberUrls(it) => it.check(),
            Self::PutMany(it) => it.check(),
            Self::AccessAllow(allow) => allow.check(),
            Self::AccessCheck(inquiry) => check_who(&inquiry.who),
            Self::MemberInvite(invite) => invite.check(),
            Self::LeaseGrant(LeaseGrant { ttl_ms, .. }) => check_ttl(*ttl_ms),
            Self::Elect(lock) if lock.sharing != Sharing::Exclusive => Err(Failure::bad_request(
                "an election has a single winner; it can't be shared or have slots",
            )),
            Self::Watch(Watch { progress, .. })
            | Self::FilteredWatch(FilteredWatch { watch: Watch { progress, .. }, .. })
            | Self::WatchRange(WatchRange { progress, .. })
                if progress.is_some_and(|it| it < PROGRESS_MIN) =>
            {
                Err(Failure::bad_request("field `progress_ms`: expected 10 or more"))
            }
            _ => Ok(()),
        }
    }
}

impl Put {
    fn check(&self) -> Result<(), Failure> {
        if self.lease.is_some() && self.ttl_ms.is_some() {
            return Err(one_of("lease", "ttl_ms"));
        }
        self.ttl_ms.map_or(Ok(()), check_ttl)?;
        if self.conditions.if_absent && self.conditions.if_exists {
            return Err(one_of("if_absent", "if_exists"));
        }
        if self.takes_consensus() { check_acks(self.acks) } else { Ok(()) }
    }
}

impl Delete {
    fn check(&self) -> Result<(), Failure> {
        if self.conditions.if_absent && self.conditions.if_exists {
            return Err(one_of("if_absent", "if_exists"));
        }
        let is_of_a_key = self.previous || !self.conditions.is_fence();
        if matches!(self.selection, Selection::Prefix(_)) && is_of_a_key {
            let message = "deleting a prefix can't be combined with a condition or `previous`";
            return Err(Failure::bad_request(message));
        }
        if self.takes_consensus() { check_acks(self.acks) } else { Ok(()) }
    }
}

/// Checks `acks` for an operation of raft mode: it is always on the disks of a majority before it
/// is acknowledged, so nothing else can be requested.
fn check_acks(acks: Acks) -> Result<(), Failure> {
    match acks {
        Acks::Majority | Acks::Nodes(1) => Ok(()),
        Acks::Nodes(_) | Acks::All => {
            Err(Failure::bad_request("with a condition, `acks` can only be majority"))
        }
    }
}
