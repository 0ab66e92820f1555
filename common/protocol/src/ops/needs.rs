//! The permissions that operations need. Each row of the table in [`super::request`] names one
//! [`Need`].

use crate::access::{Right, Rules, User, Visible};
use crate::key::Key;
use crate::ops::condition::Condition;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Conflicts, Delete, Diff, Put, Range, Selection};
pub use crate::ops::need::Need;
use crate::ops::request::Request;
use crate::ops::scan::Scan;
use crate::ops::transaction::{Step, Transaction};
use crate::ops::urls::URLS_RIGHT;

/// A user whom the rules limit.
#[derive(Debug, Clone, Copy)]
pub struct Limited<'a> {
    pub rules: &'a Rules,
    pub user: &'a User,
}

impl Limited<'_> {
    /// Checks a request. Returns the keys that its answer may show.
    ///
    /// # Errors
    ///
    /// `denied`, with the missing right.
    pub fn check(self, request: &Request) -> Result<Visible, Failure> {
        let Self { rules, user } = self;
        let all = |right| request.selections().iter().try_for_each(|it| self.require(right, it));
        let has = |right| rules.giving(user, right).next().is_some();
        match (request.need(), request) {
            (Need::Nothing, _) => {}
            (Need::Read, Request::Wait(Condition::Key(key))) => {
                self.require(Right::Read, &Selection::Key(key.clone()))?;
            }
            (Need::Read, _) => all(Right::Read)?,
            (Need::ReadSome, _) => {
                if let [Selection::Prefix(prefix)] = request.selections().as_slice()
                    && let Some(visible) = rules.visible(user, prefix)
                {
                    return Ok(visible);
                }
                all(Right::Read)?;
            }
            (Need::Write, _) if !request.reveals() => all(Right::Write)?,
            (Need::Write | Need::Change, _) => all(Right::Write).and(all(Right::Read))?,
            (Need::Lock, _) => all(Right::Lock)?,
            (Need::Observe, _) => all(Right::Lock).or(all(Right::Read))?,
            (Need::Lease, _) if has(Right::Write) || has(Right::Lock) => {}
            (Need::Lease, _) => return Err(self.lacks("write or lock, which leases require")),
            (Need::Urls, _) if rules.give(user, Right::Write, URLS_RIGHT) => {}
            (Need::Urls, _) => return Err(self.lacks(&format!("write for {URLS_RIGHT:?}"))),
            // An empty one would let anybody write to the log.
            (Need::Parts, _) if !has(Right::Read) && !has(Right::Write) => {
                return Err(self.lacks("read or write, which transactions require"));
            }
            (Need::Parts, Request::Transact(it)) => self.check_steps(it)?,
            (Need::Parts, Request::Txn(txn)) => {
                let compared = txn.compares.iter().map(|it| Selection::Key(it.key.clone()));
                let listed = txn.ops().filter(|op| op.lists()).flat_map(Request::selections);
                compared.chain(listed).try_for_each(|it| self.require(Right::Read, &it))?;
                txn.ops().try_for_each(|op| self.check(op).map(drop))?;
            }
            (Need::Oneself, Request::AccessCheck(it)) if user.names.contains(&it.who) => {}
            (Need::Parts | Need::Oneself | Need::Admin, _) => {
                return Err(self.lacks(&format!("admin, which {} requires", request.name())));
            }
        }
        Ok(Visible::default())
    }

    /// Checks all branches, whichever will be chosen.
    fn check_steps(self, transaction: &Transaction) -> Result<(), Failure> {
        transaction.comparisons().try_for_each(|it| self.require(Right::Read, &it.span.cover()))?;
        for step in transaction.steps() {
            let Some(keys) = step.span().map(|span| span.cover()) else { continue };
            if step.writes() {
                self.require(Right::Write, &keys)?;
            }
            if step.tells() || matches!(step, Step::Incr(_)) {
                self.require(Right::Read, &keys)?;
            }
        }
        Ok(())
    }

    /// Checks the keys of the user's own lease: an administrator may have attached others.
    #[doc(hidden)]
    pub fn knows<'k>(self, mut keys: impl Iterator<Item = &'k Key>) -> Result<(), Failure> {
        let give = |key: &Key, right| self.rules.give(self.user, right, key.as_str());
        let knows_all = keys.all(|key| give(key, Right::Read) || give(key, Right::Write));
        if knows_all { Ok(()) } else { Err(self.lacks("read for the lease's keys")) }
    }

    fn require(self, right: Right, selection: &Selection) -> Result<(), Failure> {
        let (kind, keys) = match selection {
            Selection::Key(key) => ("", key.as_str()),
            Selection::Prefix(prefix) => ("the prefix ", prefix.as_str()),
        };
        if self.rules.give(self.user, right, keys) {
            return Ok(());
        }
        Err(self.lacks(&format!("{right} for {kind}{keys:?}")))
    }

    /// The failure for a missing permission.
    #[doc(hidden)]
    pub fn lacks(self, right: &str) -> Failure {
        let message = format!("user {} lacks the right {right}", self.user.actor.user());
        Failure::new(ErrorCode::Denied, message)
            .with_hint("an administrator can grant it with distdbctl access allow")
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "each rule names those that it is about")]
impl Request {
    /// Whether the answer to a write tells something of the key's value.
    fn reveals(&self) -> bool {
        match self {
            Self::Put(Put { conditions, previous, .. })
            | Self::Delete(Delete { conditions, previous, .. }) => {
                *previous || !conditions.is_fence()
            }
            Self::DeleteRange(delete) => delete.previous,
            _ => false,
        }
    }

    /// Limits a list to these keys. Its pages and counts then tell nothing of others.
    #[doc(hidden)]
    pub fn show_only(&mut self, keys: Visible) {
        if let Self::List(Range { visible, start, .. })
        | Self::Diff(Diff { visible, start, .. })
        | Self::Conflicts(Conflicts { visible, start, .. }) = self
        {
            *start = start.take().max(keys.first().cloned());
            *visible = keys;
        } else if let Self::Scan(Scan { visible, .. }) = self {
            *visible = keys;
        }
    }

    /// Whether it changes the cluster, or many keys at once: the daemon logs who asked.
    pub fn administers(&self) -> bool {
        match self {
            Self::Delete(delete) => matches!(delete.selection, Selection::Prefix(_)),
            Self::Txn(txn) => txn.ops().any(Self::administers),
            Self::DeleteRange(delete) => delete.span.key().is_none(),
            Self::Transact(it) => it.steps().any(|step| step.writes() && step.is_of_range()),
            Self::MemberUrls(_) => true,
            _ => self.need() == Need::Admin && self.may_change(),
        }
    }
}
