//! Warnings that other commands print about halted or unfinished rollouts.
//!
//! The warnings are only advice. So this module uses stale reads with a short timeout, and ignores
//! what it can't or may not read.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::ops::keys::{Moment, Range, Read};
use distdb_protocol::ops::reply::List;
use distdb_protocol::ops::request::{Call, Request};

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::output::CliOutputStreams;
use crate::output::quoting::quoted;
use crate::rollout::records::{self, RolloutRecord, RolloutRecords};
use crate::rollout::{self, ROLLOUTS, UNITS};

const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// How many keys to request per page when searching `rollout/` for the state of every rollout.
const PAGE_KEYS: u64 = 100;

/// A rollout as found under `rollout/`, with its records of which configuration works (`good`), is
/// being tested (`trying`) and has failed (`failed`). If a rollout keeps separate records for
/// several key prefixes, each set is listed as a rollout of its own.
#[derive(Default)]
pub(crate) struct ListedRollout {
    pub(crate) name: String,
    /// The prefix of the keys that are rolled out. `None` if all of the rollout's processes run
    /// distdb 0.5.0, which does not store the prefix.
    prefix: Option<String>,
    records: RolloutRecords,
}

/// Returns the rollouts that have stopped because a process failed with the current configuration.
/// Each comes with its `failed` record, which names the process and the reason.
pub(crate) fn halted(client: &mut CliNodeClient) -> Vec<(ListedRollout, RolloutRecord)> {
    let deadline = Deadline::after(LOOKUP_MAX);
    let mut halted = Vec::new();
    for rollout in rollouts(client, deadline) {
        let Some(failed) = rollout.records.failed.clone() else { continue };
        // Ignore the failure if the configuration has changed since, because the rollout can then
        // continue. Such outdated `failed` records remain while no `exec --rollout` process is
        // running to delete them.
        let is_outdated = rollout.has_changed_since(&failed, None, client, deadline) == Some(true);
        if !is_outdated && !rollout.is_foreign(&failed, client, deadline) {
            halted.push((rollout, failed));
        }
    }
    halted
}

/// Warns if one of `keys` belongs to a rollout that has stopped after a failure. Call it before
/// changing the keys.
pub(crate) fn warn_of_change(client: &mut CliNodeClient, keys: &[&str], output: &CliOutputStreams) {
    for (rollout, failed) in halted(client) {
        let Some(prefix) = &rollout.prefix else { continue };
        if keys.iter().any(|key| key.starts_with(prefix)) {
            output.note(&format!(
                "warning: rollout {} is halted: {}; this change reaches the machines only if it \
                 also removes that cause, which distdbctl wait rollout {} shows",
                rollout.name,
                failed.describe_failure(),
                quoted(rollout.name.as_ref())
            ));
        }
    }
}

/// Warns about each rollout whose last working configuration can no longer be read, because
/// `compact` has discarded the history before the revision `floor`.
pub(crate) fn warn_of_lost_states(
    client: &mut CliNodeClient,
    floor: u64,
    output: &CliOutputStreams,
) {
    let deadline = Deadline::after(LOOKUP_MAX);
    for rollout in rollouts(client, deadline) {
        let Some(good) = rollout.records.good.as_ref().filter(|good| good.revision < floor) else {
            continue;
        };
        let at = Some(Moment::Revision(floor));
        let is_open = rollout.records.failed.is_some() || rollout.records.trying.is_some();
        if rollout.has_changed_since(good, at, client, deadline).unwrap_or(is_open) {
            let state = if rollout.records.failed.is_some() { "halted" } else { "under way" };
            output.note(&format!(
                "warning: rollout {} is {state}, and its last good revision, {}, is compacted; a \
                 process that starts gets the current keys, so apply working ones before a \
                 machine restarts",
                rollout.name, good.revision
            ));
        }
    }
}

impl ListedRollout {
    /// Whether a rollout's `record` was evidently copied from another cluster, as by `import`. A
    /// record says "the prefix had N keys at revision R". It is foreign if this cluster had a
    /// different number of keys at R.
    fn is_foreign(
        &self,
        record: &RolloutRecord,
        client: &mut CliNodeClient,
        deadline: Deadline,
    ) -> bool {
        let Some(prefix) = record.prefix.as_ref().or(self.prefix.as_ref()) else { return false };
        let at = Some(Moment::Revision(record.revision));
        let range = Range { prefix: prefix.clone(), at, count_only: true, ..Range::new() };
        // Ignore a count of 0: a user without permission to read the prefix always gets 0.
        list(client, range, deadline)
            .is_some_and(|page| page.count > 0 && page.count != record.keys as u64)
    }

    /// Whether a key under the rollout's prefix was written or deleted after `record.revision`, up
    /// to the revision or time `at` (`None` means now). Returns `None` if the keys can't be read.
    fn has_changed_since(
        &self,
        record: &RolloutRecord,
        at: Option<Moment>,
        client: &mut CliNodeClient,
        deadline: Deadline,
    ) -> Option<bool> {
        let prefix = record.prefix.as_ref().or(self.prefix.as_ref())?.clone();
        let mut range = Range { prefix, at, keys_only: true, ..Range::new() };
        let mut keys = 0;
        loop {
            let page = list(client, range.clone(), deadline)?;
            if page.items.iter().any(|item| item.mod_revision > record.revision) {
                return Some(true);
            }
            keys += page.items.len();
            let Some(next) = page.next else { break };
            range.start = Some(next.as_str().to_owned());
        }
        // No key was written, so the prefix has changed only if the number of keys differs. But if
        // the list has become empty, the answer is unknown. A user who may not read the prefix also
        // gets an empty list.
        (keys > 0 || record.keys == 0).then_some(keys != record.keys)
    }
}

fn rollouts(client: &mut CliNodeClient, deadline: Deadline) -> Vec<ListedRollout> {
    let mut rollouts = BTreeMap::<(String, String), ListedRollout>::new();
    let mut range = Range { prefix: ROLLOUTS.to_owned(), limit: Some(PAGE_KEYS), ..Range::new() };
    while let Some(page) = list(client, range.clone(), deadline) {
        for item in &page.items {
            let Some((name, part)) = split(item.key.as_str()) else { continue };
            let Some(record) = records::parse::<RolloutRecord>(item) else { continue };
            if !record.can_be_written_at(item.mod_revision) {
                continue;
            }
            let (part, apart) = part.split_once('/').unwrap_or((part, ""));
            let record = RolloutRecord { is_set_apart: !apart.is_empty(), ..record };
            let apart = if RolloutRecords::NAMES.contains(&part) { apart } else { "" };
            let rollout = rollouts.entry((name.to_owned(), apart.to_owned())).or_default();
            name.clone_into(&mut rollout.name);
            // A rollout's records each name the key prefix that is rolled out, and they may
            // disagree. The first one listed wins, in the alphabetical order `failed`, `good`,
            // `trying`.
            rollout.prefix = rollout.prefix.take().or(record.prefix.clone());
            match part {
                "good" => rollout.records.good = Some(record),
                "trying" => rollout.records.trying = Some(record),
                "failed" => rollout.records.failed = Some(record),
                _ => {}
            }
        }
        let Some(last) = page.items.last().filter(|_| page.items.len() as u64 == PAGE_KEYS) else {
            break;
        };
        // If the page ends among a rollout's many per-process keys, skip the rest of them.
        range.start = Some(match split(last.key.as_str()) {
            Some((name, part)) if part.starts_with(UNITS) => rollout::directory(name) + "~",
            Some(_) | None => format!("{} ", last.key.as_str()),
        });
    }
    rollouts.into_values().collect()
}

/// Splits `rollout/NAME/REST` into NAME and REST.
fn split(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix(ROLLOUTS)?.split_once('/')
}

fn list(client: &mut CliNodeClient, range: Range, deadline: Deadline) -> Option<List> {
    let call = Call::new(Request::List(Range { read: Some(Read::Stale), ..range }));
    decode::result(&client.call_once(&call, deadline).ok()?).ok()
}
