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
use distdb_protocol::ops::keys::{Diff, Get, Moment, Range};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::reply::{self, Difference, Item, List};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::{DeleteRange, Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{
    Assign, Comparison, PLAIN_STEPS_MAX, Step, Transacted, Transaction,
};
use distdb_protocol::sizes::LINE_BYTES_MAX;
use distdb_protocol::value::Value;

use crate::cmd::printing::differences;
use crate::cmd::ranges::KeyScope;
use crate::connect::binary_keys;
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer;
use crate::rollout::halts;

/// How many requests for single keys are sent before their answers are read. Even with the longest
/// keys, this many fit into a socket's buffer.
const GETS_PER_BATCH: usize = 64;

/// If more than one in this many keys of a prefix are needed, a list of all is cheaper.
const LIST_SHARE: u64 = 8;

/// The bytes to reserve in a request line for two fields that the client adds when it sends it: the
/// timeout and the idempotency id.
const CALL_ENVELOPE_BYTES: usize = 160;

/// Returns all permissions for bringing a key, or the keys with a prefix, into a wanted state.
pub(crate) fn needs(keys: String, is_dry_run: bool) -> Vec<Permission> {
    vec![if is_dry_run { Permission::to_read(keys) } else { Permission::to_change(keys) }]
}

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
    /// The keys with `prefix` that the snapshot covers.
    span: Span,
    modes: ModeTable,
    /// Whether the snapshot covers binary keys too.
    pub(crate) has_binary: bool,
    /// What the node has left out when it read the keys.
    pub(crate) omitted: Option<Omitted>,
    /// A key with a `mod_revision` above this was written after the snapshot, which is how
    /// concurrent puts are detected.
    revision: u64,
    pub(crate) settings: BTreeMap<Key, ValueWithLease>,
    /// How many keys `settings` leaves out, because they have not changed; see `read_changed`.
    unchanged: u64,
}

impl PrefixSnapshot {
    pub(crate) fn read(
        client: &mut CliNodeClient,
        prefix: &str,
        at: Option<Moment>,
    ) -> Result<Self, CliError> {
        let modes = raft_modes(client, prefix)?;
        let at = at.map_or_else(|| latest(client, prefix).map(Moment::Revision), Ok)?;
        let (items, omitted) = list_at(client, prefix, at, &modes)?;
        Ok(Self { omitted, ..Self::of(prefix, modes, items)? })
    }

    fn of(prefix: &str, modes: ModeTable, items: Vec<Item>) -> Result<Self, CliError> {
        let revision = items.iter().map(|item| item.mod_revision).max().unwrap_or(0);
        let settings = items.iter().map(|item| Ok((item.key.clone(), ValueWithLease::of(item)?)));
        let settings = settings.collect::<Result<_, CliError>>()?;
        let (prefix, span) = (prefix.to_owned(), Span::prefix(prefix));
        Ok(Self {
            prefix,
            span,
            modes,
            has_binary: false,
            omitted: None,
            revision,
            settings,
            unchanged: 0,
        })
    }

    /// Reads the keys that were written or deleted since `at`, as they were then and as they are
    /// now, including binary keys. It costs as much as these keys, however many others the prefix
    /// has, unless a binary key was deleted.
    pub(crate) fn read_changed(
        client: &mut CliNodeClient,
        scope: &KeyScope,
        at: Moment,
    ) -> Result<(Self, Self), CliError> {
        let KeyScope { prefix, span, .. } = scope;
        let modes = raft_modes(client, prefix)?;
        let now = count_at(client, span, None)?;
        let from = match at {
            Moment::Revision(revision) => revision,
            Moment::UnixMs(_) => count_at(client, span, Some(at))?.revision.min(now.revision),
        };
        let at = Moment::Revision(from);
        let mut keys = differing_keys(client, prefix, from, now.revision)?;
        let then = count_at(client, span, Some(at))?;
        let has_binary = then.binary + now.binary > 0;
        let scanned = if has_binary { span.with_binary() } else { span.clone() };
        // A diff lacks binary keys, and keys that got their old values again, perhaps with new leases.
        let mut written = binary_keys::scan(scanned, Some(Moment::Revision(now.revision)));
        written.min_mod_revision = from + 1;
        let written = scan_items(client, written)?;
        keys.extend(written.iter().map(|item| item.key.clone()));
        keys.retain(|key| scope.has(key) && modes.mode_of(key.as_str()) == Mode::Raft);
        let mut old = if keys.len() as u64 > now.text / LIST_SHARE {
            items_at(client, prefix, at, &modes)?
        } else {
            items_of(client, keys.iter().filter(|key| !key.is_binary()), at)?
        };
        old.retain(|item| keys.contains(&item.key));
        old.extend(items_of(client, keys.iter().filter(|key| key.is_binary()), at)?);
        let unchanged_binary = now.binary.saturating_sub(count_binary(&written));
        if then.binary > unchanged_binary + count_binary(&old) {
            old.extend(deleted_binary_items(client, prefix, at, Moment::Revision(now.revision))?);
            old.retain(|item| scope.has(&item.key));
        }
        let unchanged = (now.text + now.binary).saturating_sub(written.len() as u64);
        let written = Self::of(prefix, modes.clone(), written)?;
        let span = span.clone();
        let written = Self {
            span,
            revision: now.revision,
            unchanged,
            has_binary,
            omitted: now.omitted,
            ..written
        };
        Ok((Self::of(prefix, modes, old)?, written))
    }

    /// How many keys the prefix has.
    pub(crate) fn key_count(&self) -> u64 {
        self.settings.len() as u64 + self.unchanged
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
    /// One condition on the keys' revisions detects puts. If there was no put, a deletion shows in
    /// the number of keys.
    fn unless_changed(&self, mut transaction: Transaction) -> Request {
        let all = if self.has_binary { self.span.with_binary() } else { self.span.clone() };
        let no_put = Comparison::new(all.clone(), Relation::Less, Target::Mod(self.revision + 1));
        transaction.compares.push(no_put);
        let mut counted = FencedTransaction::new(transaction);
        counted.counts.push(KeyCount::new(all, self.key_count()));
        Request::TransactFenced(counted)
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
    count_at(client, &Span::prefix(prefix), None).map(|counts| counts.revision)
}

/// How many text keys and binary keys a range had at a revision.
struct KeyCounts {
    revision: u64,
    text: u64,
    binary: u64,
    omitted: Option<Omitted>,
}

fn count_at(
    client: &mut CliNodeClient,
    span: &Span,
    at: Option<Moment>,
) -> Result<KeyCounts, CliError> {
    let mut scan = binary_keys::scan(span.clone(), at);
    scan.count_only = true;
    let reply = decode::reply(&client.call_raw(&Request::Scan(scan), None)?)?;
    let page: Page = reply.result.expect("a success has a result");
    let omitted = reply.header.omitted.map(|omitted| *omitted);
    let (revision, text) = page.revision.zip(page.count).ok_or_else(decode::contradictory)?;
    Ok(KeyCounts { revision, text, binary: page.omitted.unwrap_or(0), omitted })
}

fn count_binary(items: &[Item]) -> u64 {
    items.iter().filter(|item| item.key.is_binary()).count() as u64
}

/// The text keys with `prefix` whose values differ between two revisions.
fn differing_keys(
    client: &mut CliNodeClient,
    prefix: &str,
    from: u64,
    to: u64,
) -> Result<BTreeSet<Key>, CliError> {
    let mut keys = BTreeSet::new();
    let diff = Diff { prefix: prefix.to_owned(), to: Some(to), ..Diff::new(from) };
    client.pages(Request::Diff(diff), |_, page: reply::Diff| {
        keys.extend(page.items.into_iter().map(|difference| difference.key));
        Ok(())
    })?;
    Ok(keys)
}

/// The binary keys with `prefix` that existed `then`, but not `now`. It reads all keys twice.
fn deleted_binary_items(
    client: &mut CliNodeClient,
    prefix: &str,
    then: Moment,
    now: Moment,
) -> Result<Vec<Item>, CliError> {
    let mut deleted = BTreeMap::new();
    let span = Span::prefix(prefix);
    omissions::binary_pages(client, &span, Some(then), |items| {
        deleted.extend(items.into_iter().map(|item| (item.key.clone(), item)));
        Ok(())
    })?;
    omissions::binary_pages(client, &span, Some(now), |items| {
        for item in items {
            deleted.remove(&item.key);
        }
        Ok(())
    })?;
    Ok(deleted.into_values().collect())
}

pub(crate) fn scan_items(client: &mut CliNodeClient, scan: Scan) -> Result<Vec<Item>, CliError> {
    let mut items = Vec::new();
    client.pages(Request::Scan(scan), |_, page: Page| {
        items.extend(page.items);
        Ok(())
    })?;
    Ok(items)
}

/// Reads those of `keys` that existed at `at`.
fn items_of<'a>(
    client: &mut CliNodeClient,
    keys: impl Iterator<Item = &'a Key>,
    at: Moment,
) -> Result<Vec<Item>, CliError> {
    let get = |key: &Key| Request::Get(Get { at: Some(at), ..Get::new(key.clone()) });
    let mut items = Vec::new();
    for gets in Vec::from_iter(keys.map(get)).chunks(GETS_PER_BATCH) {
        for line in client.call_all(gets)? {
            items.extend(decode::result::<reply::Get>(&line)?.item);
        }
    }
    Ok(items)
}

/// Reads the mode table. Fails if no key with `prefix` can be in raft mode.
pub(crate) fn raft_modes(client: &mut CliNodeClient, prefix: &str) -> Result<ModeTable, CliError> {
    let modes = modes(client)?;
    if !modes.may_have(prefix, Mode::Raft) {
        return Err(needs_raft(prefix, modes.mode_of(prefix)));
    }
    Ok(modes)
}

/// Lists the keys with `prefix` as they were at the revision or time `at`. Omits keys that are not
/// in raft mode.
pub(crate) fn items_at(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Moment,
    modes: &ModeTable,
) -> Result<Vec<Item>, CliError> {
    list_at(client, prefix, at, modes).map(|(items, _)| items)
}

/// Like [`items_at`], and returns what the node has left out.
fn list_at(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Moment,
    modes: &ModeTable,
) -> Result<(Vec<Item>, Option<Omitted>), CliError> {
    let range = Range { prefix: prefix.to_owned(), at: Some(at), ..Range::new() };
    let mut items = Vec::new();
    let mut omitted: Option<Omitted> = None;
    client.pages(Request::List(range), |header, page: List| {
        if let Some(of_page) = &header.omitted {
            omitted.get_or_insert_default().add_page(of_page);
        }
        items.extend(
            page.items.into_iter().filter(|item| modes.mode_of(item.key.as_str()) == Mode::Raft),
        );
        Ok(())
    })?;
    Ok((items, omitted))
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
    modes_of(&client.await_status()?).ok_or_else(decode::contradictory)
}
