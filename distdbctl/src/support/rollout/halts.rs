//! What other commands say about rollouts that are halted or unfinished.
//!
//! All of it is advice. So it reads the node's own copy, waits only briefly, and leaves out what it
//! can't or may not read.

use std::collections::BTreeMap;
use std::time::Duration;

use common::ops::keys::{Moment, Range, Read};
use common::ops::reply::List;
use common::ops::request::{Call, Request};

use crate::support::rollout::records::{self, RolloutRecord, RolloutRecords};
use crate::support::rollout::{self, ROLLOUTS, UNITS};
use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::output::CliOutputStreams;
use crate::term::quoting::quoted;

const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// At most so many keys of processes are read for each rollout.
const PAGE_KEYS: u64 = 100;

/// The records of a rollout, or those that are set apart for one of its prefixes.
#[derive(Default)]
pub(crate) struct ListedRollout {
    pub(crate) name: String,
    /// Unknown if all its processes are of 0.5.0.
    prefix: Option<String>,
    records: RolloutRecords,
}

/// The rollouts that are halted, each with its `failed`.
pub(crate) fn halted(client: &mut CliNodeClient) -> Vec<(ListedRollout, RolloutRecord)> {
    let deadline = Deadline::after(LOOKUP_MAX);
    let mut halted = Vec::new();
    for rollout in rollouts(client, deadline) {
        let Some(failed) = rollout.records.failed.clone() else { continue };
        // While no process runs, nobody deletes the record of an earlier state.
        let is_outdated = rollout.has_changed_since(&failed, None, client, deadline) == Some(true);
        if !is_outdated && !rollout.is_foreign(&failed, client, deadline) {
            halted.push((rollout, failed));
        }
    }
    halted
}

/// Warns of each halted rollout that has any of these keys. Call it before they are changed.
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

/// Warns of each rollout whose last good state is lost, now that history begins at `floor`.
pub(crate) fn warn_of_lost_states(
    client: &mut CliNodeClient,
    floor: u64,
    output: &CliOutputStreams,
) {
    let deadline = Deadline::after(LOOKUP_MAX);
    for rollout in rollouts(client, deadline) {
        let Some(good) = rollout.records.good.as_ref().filter(|it| it.revision < floor) else {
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
    /// Whether the prefix is known to have had another number of keys at the record's revision.
    fn is_foreign(
        &self,
        record: &RolloutRecord,
        client: &mut CliNodeClient,
        deadline: Deadline,
    ) -> bool {
        let Some(prefix) = record.prefix.as_ref().or(self.prefix.as_ref()) else { return false };
        let at = Some(Moment::Revision(record.revision));
        let range = Range { prefix: prefix.clone(), at, count_only: true, ..Range::new() };
        // A user without the permission counts no keys.
        list(client, range, deadline)
            .is_some_and(|page| page.count > 0 && page.count != record.keys as u64)
    }

    /// Whether the prefix had changed since the record, if that can be read.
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
            if page.items.iter().any(|it| it.mod_revision > record.revision) {
                return Some(true);
            }
            keys += page.items.len();
            let Some(next) = page.next else { break };
            range.start = Some(next.as_str().to_owned());
        }
        // A list is empty for a user without the permission.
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
            // `failed` sorts first.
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
        range.start = Some(match split(last.key.as_str()) {
            Some((name, part)) if part.starts_with(UNITS) => rollout::directory(name) + "~",
            Some(_) | None => format!("{} ", last.key.as_str()),
        });
    }
    rollouts.into_values().collect()
}

/// The name of a key's rollout, and the rest of the key.
fn split(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix(ROLLOUTS)?.split_once('/')
}

fn list(client: &mut CliNodeClient, range: Range, deadline: Deadline) -> Option<List> {
    let call = Call::new(Request::List(Range { read: Some(Read::Stale), ..range }));
    decode::result(&client.call_once(&call, deadline).ok()?).ok()
}
