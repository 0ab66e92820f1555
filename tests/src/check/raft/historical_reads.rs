//! Historical reads: a key's value at a revision, its history, and the difference between two
//! revisions all match the committed entries, as far back as history is kept.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::join;
use distdb_protocol::ops::keys::{Diff, Get, History, Moment, PrefixHistory};
use distdb_protocol::ops::reply::{Item, Reply, Version};
use distdb_protocol::ops::request::Request;

use super::clients::value_of;
use super::ledger::CommittedLedger;

/// Looks at an answer that was given at the revision `state`.
pub(super) fn judge(
    ledger: &CommittedLedger,
    asked: &Request,
    reply: &Reply,
    state: u64,
) -> Result<(), String> {
    match (asked, reply) {
        (Request::Get(Get { key, at: Some(Moment::Revision(revision)), .. }), Reply::Get(get)) => {
            compare(value_of(get)?.as_ref(), ledger.value_at(key, *revision))
        }
        (Request::History(History { key, .. }), Reply::History(told)) => {
            let value = |version: &Version| {
                join(version.value.clone(), version.value_b64.clone())
                    .map_err(|failure| failure.to_string())
            };
            let versions =
                told.versions.iter().map(|version| Ok((version.revision, value(version)?)));
            let versions = versions.collect::<Result<Vec<_>, String>>()?;
            let upto = told.next.map_or(state, |next| next - 1);
            compare(versions, ledger.versions(key, told.floor, upto))
        }
        (Request::PrefixHistory(PrefixHistory { prefix, .. }), Reply::PrefixHistory(told)) => {
            let all = ledger.changes(told.floor, state);
            let all = all.filter(|change| change.key.as_str().starts_with(prefix));
            let mut expected = Vec::from_iter(all.map(|change| (change.revision, &change.key)));
            expected.reverse();
            if told.more {
                expected.truncate(told.changes.len());
            }
            let told = told.changes.iter().map(|change| (change.version.revision, &change.key));
            compare(told.collect(), expected)
        }
        (Request::Diff(Diff { prefix, from, .. }), Reply::Diff(told)) => {
            let [before, after] = [*from, told.to]
                .map(|revision| ledger.range_at(prefix, revision).collect::<BTreeMap<_, _>>());
            let keys: BTreeSet<_> = before.keys().chain(after.keys()).copied().collect();
            let is_told = |key: &&Key| told.next.as_ref().is_none_or(|next| *key < next);
            let keys = keys.into_iter().filter(is_told);
            let differ = keys.filter(|key| before.get(key) != after.get(key));
            compare(told.items.iter().map(|item| &item.key).collect::<Vec<_>>(), differ.collect())
        }
        (Request::Scan(scan), Reply::Page(page)) => {
            let held = ledger.range_at("", scan.revision.unwrap_or(state));
            let held = held.filter(|(key, _)| scan.span.contains(key.as_str()));
            let mut held: Vec<_> =
                held.map(|(key, stored)| (key, Ok(Some(stored.clone())))).collect();
            if scan.descending {
                held.reverse();
            }
            let value = |item: &Item| join(item.value.clone(), item.value_b64.clone());
            let told = page.items.iter().map(|item| (&item.key, value(item))).collect();
            compare((page.count, told), (Some(held.len() as u64), held))
        }
        _ => Err("it answers another question".into()),
    }
}

fn compare<T: PartialEq + std::fmt::Debug>(told: T, held: T) -> Result<(), String> {
    if told == held { Ok(()) } else { Err(format!("it was {held:?}, and is told as {told:?}")) }
}
