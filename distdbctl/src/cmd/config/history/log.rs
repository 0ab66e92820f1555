//! `history`: the kept changes, after the values that the keys had when history begins.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use common::client::watch::{Event, Watches};
use common::key::Key;
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Get, Moment};
use common::ops::range_watch::WatchRange;
use common::ops::reply::{self, Item, Version};
use common::ops::request::Request;
use common::ops::span::Span;
use common::ops::watching::{EventKind, WatchEvent};
use distdb_client::raw::Clock;
use serde::Serialize;

use crate::cmd::config::history::{HistoryArgs, cells};
use crate::support::{binary_keys, operands, prefix_update, prefix_warnings};
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, decode};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

/// How often a read follows the start of history, which moves while the cluster is written to.
const ATTEMPTS_MAX: usize = 10;

/// How soon a node says that it has no further changes.
const PROGRESS: Duration = Duration::from_millis(100);

/// The requests that are sent at once. With the longest keys, they still fit into a socket.
const BATCH: usize = 64;

/// The rows that are copied for printing at once. On a terminal, their columns are aligned.
const ALIGNED_ROWS: usize = 256;

#[derive(Serialize)]
struct HistoryRow {
    /// Only with `--prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Key>,
    #[serde(flatten)]
    version: Version,
}

pub(crate) fn print(
    client: &mut CliNodeClient,
    args: &HistoryArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let limit = args.limit.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    let (floor, rows) = match &args.key {
        Some(key) => of_key(client, &args.binary.key(key)?, limit)?,
        None => {
            let prefix = operands::prefix(args.prefix.as_deref())?;
            let (floor, rows) = of_prefix(client, &prefix, limit)?;
            binary_keys::note_omitted(
                client,
                &Span::prefix(&prefix),
                &[Some(Moment::Revision(floor)), None],
                output,
            );
            prefix_warnings::if_partly_hidden(client, &prefix, output);
            (floor, rows)
        }
    };
    let shown = &rows[rows.len().saturating_sub(limit)..];
    let may_be_cut =
        shown.len() < limit || shown.first().is_some_and(|row| row.version.revision < floor);
    if may_be_cut && let Some(warning) = &cut_at(floor) {
        output.note(warning);
    }
    for page in shown.chunks(ALIGNED_ROWS) {
        let mut lines = Vec::new();
        for row in page {
            let mut line = cells(&row.version)?;
            line.splice(4..4, row.key.as_ref().map(|key| key.as_str().into()));
            lines.push(line);
        }
        output.answer(&CommandOutput::each(TextOutput::Cells(lines), Vec::from_iter(page)))?;
    }
    Ok(CliExitCode::DONE)
}

/// The revision of the value that the last change of a key has replaced, if the history shows one.
pub(crate) fn previous_put(client: &mut CliNodeClient, key: &Key) -> Option<u64> {
    let (_, rows) = of_key(client, key, 2).ok()?;
    let previous = &rows.iter().nth_back(1)?.version;
    (previous.kind == EventKind::Put).then_some(previous.revision)
}

pub(super) fn cut_at(floor: u64) -> Option<String> {
    (floor > 1)
        .then(|| format!("history begins at revision {floor}; earlier changes were compacted"))
}

/// The first kept revision, and at least the last `limit` rows.
fn of_key(
    client: &mut CliNodeClient,
    key: &Key,
    limit: usize,
) -> Result<(u64, Vec<HistoryRow>), CliError> {
    let (mut floor, mut versions) = versions(client, key, limit)?;
    if floor > 1 && versions.len() < limit {
        let oldest;
        (floor, oldest) = at_oldest(floor, |at| item_at(client, key, at))?;
        // A key without any kept change has no row: scripts test for that.
        let first = versions.front().map_or(0, |first| first.revision);
        if let Some(item) = oldest.filter(|item| item.mod_revision < first) {
            versions.push_front(last_put(item));
        }
    }
    Ok((floor, versions.into_iter().map(|version| HistoryRow { key: None, version }).collect()))
}

fn of_prefix(
    client: &mut CliNodeClient,
    prefix: &str,
    limit: usize,
) -> Result<(u64, Vec<HistoryRow>), CliError> {
    let modes = prefix_update::modes(client)?;
    if !modes.may_have(prefix, Mode::Raft) {
        return Err(prefix_update::needs_raft(prefix, modes.mode_of(prefix)));
    }
    let (first, items) = at_oldest(1, |at| prefix_update::items_at(client, prefix, at, &modes))?;
    let last = prefix_update::latest(client, prefix)?;
    let older = items.into_iter().filter(|item| item.mod_revision < first);
    let mut rows = Vec::from_iter(
        older.map(|it| HistoryRow { key: Some(it.key.clone()), version: last_put(it) }),
    );
    rows.sort_by_key(|row| row.version.revision);
    let (floor, events) = events(client.another(), prefix, (first, last), limit)?;
    let times = times(client, &events)?;
    rows.extend(events.into_iter().map(
        |WatchEvent { kind, key, value, value_b64, revision, by, .. }| {
            let unix_ms = times.get(&revision).copied();
            HistoryRow {
                key: Some(key),
                version: Version { kind, revision, value, value_b64, version: None, by, unix_ms },
            }
        },
    ));
    Ok((floor, rows))
}

/// The time of each revision. A watch does not report it, but the history of any of its keys does.
fn times(
    client: &mut CliNodeClient,
    events: &[WatchEvent],
) -> Result<BTreeMap<u64, u64>, CliError> {
    let request = |changes: &[WatchEvent]| {
        let key = changes[0].key.clone();
        let from = Some(changes[0].revision);
        Request::History(keys::History { from, limit: Some(1), ..keys::History::new(key) })
    };
    let revisions = Vec::from_iter(events.chunk_by(|one, next| one.revision == next.revision));
    let mut times = BTreeMap::new();
    for batch in revisions.chunks(BATCH) {
        for line in client.call_all(&Vec::from_iter(batch.iter().copied().map(request)))? {
            match decode::result::<reply::History>(&line) {
                // It was compacted meanwhile.
                Err(CliError { floor: Some(_), .. }) => {}
                page => times
                    .extend(page?.versions.first().and_then(|it| Some((it.revision, it.unix_ms?)))),
            }
        }
    }
    Ok(times)
}

/// The first revision that was read, and the last `limit` changes.
fn events(
    mut client: CliNodeClient,
    prefix: &str,
    (first, last): (u64, u64),
    limit: usize,
) -> Result<(u64, Vec<WatchEvent>), CliError> {
    let mut watch = WatchRange::new(Span::prefix(prefix));
    watch.from = Some(first);
    watch.progress = Some(PROGRESS);
    let requests = vec![Request::WatchRange(watch)];
    let mut watches = Watches::replay(Clock::Monotonic.now(), requests, client.policy());
    let mut changes = VecDeque::new();
    let mut reached = 0;
    while reached < last {
        match client.next_event(&mut watches, Instant::now() + client.timeout())? {
            Some(Event::Changes(_, more)) => {
                reached = more.revision;
                let events = more.events.into_iter().filter(|event| event.revision <= last);
                changes.extend(events);
                changes.drain(..changes.len().saturating_sub(limit));
            }
            Some(Event::Progress(_, revision)) => reached = revision,
            Some(Event::Interrupted(error)) => return Err(error.into()),
            Some(Event::Begun(..) | Event::Behind(..) | Event::Silent | Event::Responding) => {}
            None => {
                return Err(Failure::new(ErrorCode::Timeout, "the node is not responding").into());
            }
        }
    }
    Ok((first.max(watches.skipped_to()), changes.into()))
}

/// The first kept revision, and the last `limit` changes. Finding them takes reading all.
fn versions(
    client: &mut CliNodeClient,
    key: &Key,
    limit: usize,
) -> Result<(u64, VecDeque<Version>), CliError> {
    let mut floor = None;
    let mut latest = VecDeque::new();
    client.pages(
        Request::History(keys::History::new(key.clone())),
        |_, page: reply::History| {
            floor.get_or_insert(page.floor);
            latest.extend(page.versions);
            latest.drain(..latest.len().saturating_sub(limit));
            Ok(())
        },
    )?;
    Ok((floor.unwrap_or(1), latest))
}

/// Reads at `revision`, or else at the first later one that is kept, which it also returns.
pub(crate) fn at_oldest<T>(
    mut revision: u64,
    mut read: impl FnMut(Moment) -> Result<T, CliError>,
) -> Result<(u64, T), CliError> {
    for _ in 1..ATTEMPTS_MAX {
        match read(Moment::Revision(revision)) {
            Err(CliError { floor: Some(floor), .. }) => revision = floor.get(),
            outcome => return Ok((revision, outcome?)),
        }
    }
    Ok((revision, read(Moment::Revision(revision))?))
}

pub(crate) fn item_at(
    client: &mut CliNodeClient,
    key: &Key,
    at: Moment,
) -> Result<Option<Item>, CliError> {
    let get = Request::Get(Get { at: Some(at), ..Get::new(key.clone()) });
    client.call(&get).map(|reply: reply::Get| reply.item)
}

/// What a key itself knows of a compacted change.
fn last_put(Item { value, value_b64, mod_revision, version, .. }: Item) -> Version {
    let version = Some(version);
    Version {
        kind: EventKind::Put,
        revision: mod_revision,
        value,
        value_b64,
        version,
        by: None,
        unix_ms: None,
    }
}
