//! The rules of a request that involve more than one of its fields.

use std::time::Duration;

use crate::key::check_prefix;
use crate::ops::access::check_who;
use crate::ops::acks::Acks;
use crate::ops::admin::Watch;
use crate::ops::codec::key_failure;
use crate::ops::failure::Failure;
use crate::ops::keys::{Delete, Put, Selection, one_of};
use crate::ops::locks::{Sharing, check_ttl};
use crate::ops::range_watch::WatchRange;
use crate::ops::request::Request;
use crate::ops::view::{Action, Keys};

/// The shortest interval for progress notifications. With a shorter one, an idle watch would cause
/// constant traffic.
const PROGRESS_MIN: Duration = Duration::from_millis(10);

impl Request {
    #[expect(clippy::use_self, reason = "the short name keeps the table narrow")]
    #[rustfmt::skip] // The last arm would take a line for each operation.
    pub(in crate::ops) fn check(&self) -> Result<(), Failure> {
        use Request as R;
        self.view().try_each(|access| check_keys(access.keys))?;
        self.unwrapped().check_binary()?;
        match self.unwrapped() {
            R::Put(put) => put.check(),
            R::Delete(delete) => delete.check(),
            R::Scan(scan) if scan.revision.and(scan.at_ms).is_some() => {
                Err(one_of("revision", "at_ms"))
            }
            R::Scan(scan) if scan.checksum.is_some() && scan.limit > 0 => {
                Err(one_of("checksum", "limit"))
            }
            R::Txn(txn) => txn.check(),
            R::Transact(transaction) => transaction.check(),
            R::TransactFenced(fenced) => fenced.check(),
            R::MemberUrls(urls) => urls.check(),
            R::LeaderZone(zone) => zone.check(),
            R::PutMany(puts) => puts.check(),
            R::QueuePush(_) => Ok(()),
            R::QueueTake(take) => take.check(),
            R::QueueFinish(finish) => finish.check(),
            R::Secrets(secrets) => secrets.check(),
            R::AccessAllow(allow) => allow.check(),
            R::AgentInvite(invite) => invite.terms().check(),
            R::AgentRevoke(_) | R::Agents(_) => Ok(()),
            R::AccessCheck(inquiry) => check_who(&inquiry.who),
            R::MemberInvite(invite) => invite.check(),
            R::LeaseGrant(grant) | R::LeaseGrantUnlogged(grant) => check_ttl(grant.ttl_ms),
            R::Elect(lock) if lock.sharing != Sharing::Exclusive => Err(Failure::bad_request(
                "an election has a single winner; it can't be shared or have slots",
            )),
            R::Watch(Watch { progress, .. })
            | R::WatchRange(WatchRange { progress, .. }) => check_progress(*progress),
            R::Incr(_) | R::Add(_) | R::Remove(_) | R::Resolve(_) | R::DeleteRange(_) | R::Get(_)
            | R::List(_) | R::Scan(_) | R::Diff(_) | R::Conflicts(_) | R::History(_)
            | R::PrefixHistory(_)
            | R::Compact(_) | R::LeaseRevoke(_) | R::LeaseKeepAlive(_) | R::LeaseShow(_)
            | R::LeaseKeepAliveUnlogged(_) | R::EtcdAuth(_) | R::EtcdAuthChange(_)
            | R::OfEtcdUser(_) | R::Init(_)
            | R::LeaseList(_) | R::Lock(_) | R::Elect(_) | R::Unlock(_) | R::Resign(_)
            | R::Leader(_) | R::ModeSet(_) | R::MemberRemove(_) | R::MemberPromote(_)
            | R::TransferLeader(_) | R::MemberWithdraw(_) | R::MemberSeats(_)
            | R::MemberPrune(_) | R::MemberSwap(_)
            | R::MemberRotateKey(_) | R::Invitations | R::UpgradeFinalize | R::AccessRemove(_)
            | R::AccessList | R::Backup(_) | R::BackupDone | R::BackupMore(_) | R::Progress(_)
            | R::Cancel(_) | R::Wait(_) | R::Hello | R::Status | R::Metrics | R::Members
            | R::Modes | R::Live | R::Ready | R::Health | R::Explain(_) | R::Sync(_)
            | R::Fault(_) | R::Trace(_) | R::Inspect(_) => Ok(()),
        }
    }

    /// Refuses a binary (non-text) key in the two places that support only text: as a lock's name,
    /// and as the key of a `watch`.
    fn check_binary(&self) -> Result<(), Failure> {
        let Some(access) = self.view().only() else { return Ok(()) };
        let is_binary = matches!(access.keys, Keys::One(key) if key.is_binary());
        if is_binary && (access.action == Action::Name || self.is_watch()) {
            return Err(Failure::bad_request(format!("{} accepts no binary key", self.name())));
        }
        Ok(())
    }
}

fn check_keys(keys: Keys<'_>) -> Result<(), Failure> {
    let Keys::Prefix(prefix) = keys else { return Ok(()) };
    check_prefix(prefix).map_err(|error| {
        key_failure(Failure::bad_request(format!("field `prefix`: {error}")), error)
    })
}

fn check_progress(interval: Option<Duration>) -> Result<(), Failure> {
    if interval.is_some_and(|interval| interval < PROGRESS_MIN) {
        return Err(Failure::bad_request("field `progress_ms`: expected 10 or more"));
    }
    Ok(())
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

/// Validates `acks`, the requested number of acknowledgements, for a write that needs Raft, such as
/// a conditional one. Raft always waits for a majority. So only `majority` is accepted, and 1
/// because it is the default.
fn check_acks(acks: Acks) -> Result<(), Failure> {
    match acks {
        Acks::Majority | Acks::Nodes(1) => Ok(()),
        Acks::Nodes(_) | Acks::All => {
            Err(Failure::bad_request("with a condition, `acks` can only be majority"))
        }
    }
}
