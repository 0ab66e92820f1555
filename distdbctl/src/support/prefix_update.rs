//! Changes the keys with a prefix to a wanted state in one transaction, for `apply` and `revert`.
//!
//! The whole update must fit into one protocol line of 4 MiB, in which each key takes about 35
//! bytes of overhead.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::client::retry::modes_of;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::bytes;
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::fenced::{FencedTransaction, KeyCount};
use distdb_protocol::ops::keys::{Moment, Range};
use distdb_protocol::ops::reply::{Difference, Item, List};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::{DeleteRange, Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{
    Assign, Comparison, PLAIN_STEPS_MAX, STEPS_MAX, Step, Transacted, Transaction,
};
use distdb_protocol::sizes::LINE_BYTES_MAX;
use distdb_protocol::value::Value;

use crate::support::printing::differences;
use crate::support::rollout::halts;
use crate::support::{binary_keys, operands};
use crate::term::answer;
use crate::term::client::{CliNodeClient, decode};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

/// The most keys for which one transaction can check individually that they still exist.
///
/// Each check takes one of the transaction's `STEPS_MAX` conditions. One condition is reserved for
/// checking that no key was written meanwhile.
const INDIVIDUALLY_GUARDED_MAX: usize = STEPS_MAX - 1;

/// The bytes to reserve in a request line for two fields that the client adds when it sends it: the
/// timeout and the idempotency id.
const CALL_ENVELOPE_BYTES: usize = 160;

/// The current or wanted contents of a key: its value and its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValueWithLease {
    pub(crate) value: Value,
    pub(crate) lease: Option<LeaseId>,
}

impl ValueWithLease {
    pub(crate) fn of(item: &Item) -> Result<Self, CliError> {
        Ok(Self { value: operands::checked_value(answer::of(item)?)?, lease: item.lease })
    }
}

/// A snapshot of the keys under a prefix, for `apply`, `diff` and `revert`. It has only keys in
/// raft mode.
pub(crate) struct PrefixSnapshot {
    prefix: String,
    modes: ModeTable,
    at: Moment,
    /// Whether `add_binary` has added the binary keys to the snapshot.
    has_binary: bool,
    /// The highest `mod_revision` among the snapshot's keys. A key with a higher one was written
    /// after the snapshot, which is how concurrent puts are detected.
    revision: u64,
    pub(crate) settings: BTreeMap<Key, ValueWithLease>,
}

impl PrefixSnapshot {
    pub(crate) fn read(
        client: &mut CliNodeClient,
        prefix: &str,
        at: Option<Moment>,
    ) -> Result<Self, CliError> {
        let modes = modes(client)?;
        if !modes.may_have(prefix, Mode::Raft) {
            return Err(needs_raft(prefix, modes.mode_of(prefix)));
        }
        let at = at.map_or_else(|| latest(client, prefix).map(Moment::Revision), Ok)?;
        let mut revision = 0;
        let mut settings = BTreeMap::new();
        for item in items_at(client, prefix, at, &modes)? {
            revision = revision.max(item.mod_revision);
            settings.insert(item.key.clone(), ValueWithLease::of(&item)?);
        }
        Ok(Self { prefix: prefix.to_owned(), modes, at, has_binary: false, revision, settings })
    }

    /// Whether the prefix had binary (non-text) keys when the snapshot was taken. `read` leaves
    /// such keys out of the snapshot.
    pub(crate) fn omits_any(&self, client: &mut CliNodeClient) -> Result<bool, CliError> {
        binary_keys::has_any(client, &self.prefix, Some(self.at))
    }

    /// Reads the binary keys under the prefix, and adds them to the snapshot. `read` skips such
    /// keys.
    pub(crate) fn add_binary(&mut self, client: &mut CliNodeClient) -> Result<(), CliError> {
        self.has_binary = true;
        binary_keys::pages(client, &self.prefix, Some(self.at), |items| {
            for item in items {
                self.revision = self.revision.max(item.mod_revision);
                self.settings.insert(item.key.clone(), ValueWithLease::of(&item)?);
            }
            Ok(())
        })
    }

    /// Changes the keys with the prefix to `wanted` in one transaction, and prints the differences.
    /// Fails if any of them has changed since the snapshot was read.
    pub(crate) fn change_to(
        &self,
        wanted: &BTreeMap<Key, ValueWithLease>,
        is_dry_run: bool,
        client: &mut CliNodeClient,
        output: &mut CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        let mut modes = wanted.keys().map(|key| (key.as_str(), self.modes.mode_of(key.as_str())));
        if let Some((key, mode)) = modes.find(|(_, mode)| *mode != Mode::Raft) {
            return Err(needs_raft(key, mode));
        }
        if [Mode::Causal, Mode::Broadcast]
            .iter()
            .any(|mode| self.modes.may_have(&self.prefix, *mode))
        {
            output.note("keys in causal and broadcast mode stay as they are");
        }
        // Count the changes before collecting them, because a file may have a million keys.
        let count = differences(&self.settings, wanted).count();
        if count > PLAIN_STEPS_MAX {
            return Err(too_large(count, "keys", PLAIN_STEPS_MAX).applied(Applied::No));
        }
        let changes = Vec::from_iter(differences(&self.settings, wanted));
        if changes.is_empty() {
            output.note("nothing to change");
            return Ok(CliExitCode::DONE);
        }
        let request = self.request(&changes, wanted).map_err(|error| error.applied(Applied::No))?;
        let keys: Vec<_> = changes.iter().map(|change| change.key.as_str()).collect();
        halts::warn_of_change(client, &keys, output);
        if is_dry_run {
            return output.answer(&differences::changed(changes, output)?);
        }
        let done: Transacted = client.call(&request)?;
        if !done.succeeded {
            let message = format!(
                "another client has changed {:?} meanwhile; nothing was applied",
                self.prefix
            );
            let error = CliError::from(Failure::new(ErrorCode::ConditionFailed, message));
            return Err(error.with_hint("check its history, and try again").applied(Applied::No));
        }
        let printed =
            output.answer(&differences::changed(changes, output)?).and_then(|_| output.flush());
        printed.map_err(|error| error.applied(Applied::Yes))?;
        output.note(&format!("written as revision {}", done.revision));
        Ok(CliExitCode::DONE)
    }

    fn request(
        &self,
        changes: &[Difference],
        wanted: &BTreeMap<Key, ValueWithLease>,
    ) -> Result<Request, CliError> {
        let steps = changes.iter().map(|change| self.step(&change.key, wanted.get(&change.key)));
        let call = Call::new(self.unless_changed(Transaction::of(steps)));
        let bytes = call.to_line().len() + CALL_ENVELOPE_BYTES;
        if bytes > LINE_BYTES_MAX {
            Err(too_large(bytes, "bytes", LINE_BYTES_MAX))
        } else {
            Ok(call.request)
        }
    }

    /// Adds conditions to `transaction`, so that it fails if a key under the prefix has changed
    /// since this snapshot.
    ///
    /// One condition on the keys' revisions detects puts. Deletions are detected by checking that
    /// each key still exists. If there are too many keys for that, the number of keys is compared
    /// instead.
    fn unless_changed(&self, mut transaction: Transaction) -> Request {
        let all = Span::prefix(&self.prefix);
        let all = if self.has_binary { all.with_binary() } else { all };
        let no_put = Comparison::new(all.clone(), Relation::Less, Target::Mod(self.revision + 1));
        transaction.compares.push(no_put);
        if self.settings.len() > INDIVIDUALLY_GUARDED_MAX {
            let mut counted = FencedTransaction::new(transaction);
            counted.counts.push(KeyCount::new(all, self.settings.len() as u64));
            return Request::TransactFenced(counted);
        }
        let exists =
            |key: &Key| Comparison::new(key.clone().into(), Relation::Greater, Target::Version(0));
        transaction.compares.extend(self.settings.keys().map(exists));
        Request::Transact(transaction)
    }

    fn step(&self, key: &Key, wanted: Option<&ValueWithLease>) -> Step {
        let Some(ValueWithLease { value, lease }) = wanted else {
            return Step::DeleteRange(DeleteRange::new(key.clone().into()));
        };
        let mut put = Assign::new(key.clone());
        put.value = Some(value.clone());
        put.keep_lease =
            lease.is_some() && self.settings.get(key).is_some_and(|now| now.lease == *lease);
        put.lease = lease.filter(|_| !put.keep_lease);
        Step::Put(put)
    }
}

fn too_large(size: usize, unit: &str, limit: usize) -> CliError {
    let message =
        format!("the change has {size} {unit}, but one transaction is limited to {limit}");
    let failure = Failure::new(ErrorCode::TooLarge, message);
    failure.with_hint("nothing was applied; split it by longer prefixes").into()
}

/// Returns the cluster's current revision in raft mode, from a count-only scan of `prefix`. The
/// scan works even if some keys under `prefix` use another replication mode.
pub(crate) fn latest(client: &mut CliNodeClient, prefix: &str) -> Result<u64, CliError> {
    let mut scan = Scan::new(Span::prefix(prefix));
    scan.count_only = true;
    client.call::<Page>(&Request::Scan(scan))?.revision.ok_or_else(decode::contradictory)
}

/// Lists the keys with `prefix` as they were at the revision or time `at`. Omits keys that are not
/// in raft mode.
pub(crate) fn items_at(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Moment,
    modes: &ModeTable,
) -> Result<Vec<Item>, CliError> {
    let range = Range { prefix: prefix.to_owned(), at: Some(at), ..Range::new() };
    let mut items = Vec::new();
    client.pages(Request::List(range), |_, page: List| {
        items.extend(
            page.items.into_iter().filter(|item| modes.mode_of(item.key.as_str()) == Mode::Raft),
        );
        Ok(())
    })?;
    Ok(items)
}

/// Returns the keys whose values differ between two states. Leases are not compared.
pub(crate) fn differences<'a>(
    before: &'a BTreeMap<Key, ValueWithLease>,
    after: &'a BTreeMap<Key, ValueWithLease>,
) -> impl Iterator<Item = Difference> {
    let keys = BTreeSet::from_iter(before.keys().chain(after.keys()));
    keys.into_iter().filter_map(|key| difference(key, before.get(key), after.get(key)))
}

pub(crate) fn difference(
    key: &Key,
    before: Option<&ValueWithLease>,
    after: Option<&ValueWithLease>,
) -> Option<Difference> {
    let values = [before, after].map(|setting| setting.map(|setting| setting.value.clone()));
    (values[0] != values[1]).then(|| {
        let [(before, before_b64), (after, after_b64)] =
            values.map(|value| value.map_or((None, None), bytes::split));
        Difference { key: key.clone(), before, before_b64, after, after_b64 }
    })
}

pub(crate) fn needs_raft(name: &str, mode: Mode) -> CliError {
    let message =
        format!("{name:?} is in {} mode, but this command needs raft mode", mode.as_str());
    Failure::new(ErrorCode::ModeMismatch, message).into()
}

/// Reads the mode table from the node's status.
pub(crate) fn modes(client: &mut CliNodeClient) -> Result<ModeTable, CliError> {
    modes_of(&client.call(&Request::Status)?).ok_or_else(decode::contradictory)
}
