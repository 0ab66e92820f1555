//! `history` outside a batch: prints the values that the keys had at the start of the retained
//! history, and then the retained changes.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, ChangeId, Get, Moment};
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::reply::{self, Item, KeyVersion, Version};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::Sort;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};
use serde::Serialize;

use crate::cmd::config::history::{HistoryArgs, cells, key_tail};
use crate::cmd::prefix_update;
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::{binary_keys, omissions};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// How many times a read at the oldest retained revision is tried. It can fail repeatedly, because
/// in a busy cluster compaction may delete that revision before the read arrives.
const ATTEMPTS_MAX: usize = 10;

/// How often the node reports its progress on the watch that `history --prefix` uses to replay
/// changes. Such a report tells the client that no more past changes will come.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How many `history` requests are sent before their answers are read. Even with the longest keys,
/// this many fit into a socket's buffer.
const REQUESTS_PER_BATCH: usize = 64;

/// How many rows are printed at once. On a terminal, columns are aligned within each such group.
const ALIGNED_ROWS: usize = 256;

#[derive(Serialize)]
struct HistoryRow {
    /// The key that has changed. Only `history --prefix` sets it, because `history KEY` shows a
    /// single key.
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
    let limit = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let (floor, rows) = match &args.key {
        Some(key) => rows_of_key(client, &args.binary.key(key)?, limit)?,
        None => rows_of_prefix(client, &operands::prefix(args.prefix.as_deref())?, limit, output)?,
    };
    let shown = &rows[rows.len().saturating_sub(limit)..];
    let may_be_cut =
        shown.len() < limit || shown.first().is_some_and(|row| row.version.revision < floor);
    if may_be_cut && let Some(warning) = &compaction_warning(floor) {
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

/// Returns the revision of the second-to-last change of `key`, to which `revert` can go back to
/// undo the last one. Returns `None` if that change is unavailable, or is not a put.
pub(crate) fn previous_put(client: &mut CliNodeClient, key: &Key) -> Option<u64> {
    let (_, rows) = rows_of_key(client, key, 2).ok()?;
    let previous = &rows.iter().nth_back(1)?.version;
    (previous.kind == EventKind::Put).then_some(previous.revision)
}

pub(super) fn compaction_warning(floor: u64) -> Option<String> {
    (floor > 1)
        .then(|| format!("history begins at revision {floor}; earlier changes were compacted"))
}

/// Returns the oldest retained revision, and the rows that `history KEY` prints: at least the last
/// `limit`, if there are that many.
fn rows_of_key(
    client: &mut CliNodeClient,
    key: &Key,
    limit: usize,
) -> Result<(u64, Vec<HistoryRow>), CliError> {
    let (mut floor, mut versions) = key_tail::last_versions(client, key, limit)?;
    if floor > 1 && versions.len() < limit {
        let oldest;
        (floor, oldest) = at_oldest(floor, |at| item_at(client, key, at))?;
        // Older history was compacted, so prepend a row for the value that the key had at the
        // compaction revision. Skip that row if the key has not changed since (`first` is 0):
        // scripts rely on empty output in that case.
        let first = versions.front().map_or(0, |first| first.revision);
        if let Some(item) = oldest.filter(|item| item.mod_revision < first) {
            versions.push_front(last_put(item));
        }
    }
    Ok((floor, versions.into_iter().map(|version| HistoryRow { key: None, version }).collect()))
}

/// Returns the oldest retained revision, and the rows that `history --prefix` prints: at least the
/// last `limit`, if there are that many.
fn rows_of_prefix(
    client: &mut CliNodeClient,
    prefix: &str,
    limit: usize,
    output: &CliOutputStreams,
) -> Result<(u64, Vec<HistoryRow>), CliError> {
    let modes = prefix_update::raft_modes(client, prefix)?;
    let changes = match last_changes(client, prefix, limit, output) {
        Ok((floor, changes)) if changes.len() == limit => return Ok((floor, changes)),
        // Nothing was compacted, so no key is older than these changes.
        Ok((..=1, changes)) => return Ok((1, changes)),
        Ok((_, changes)) => Some(changes),
        // A daemon of release 0.7.0.
        Err(error) if error.code == CliErrorCode::Node(ErrorCode::UnknownOp) => None,
        Err(error) => return Err(error),
    };
    let (first, items) = at_oldest(1, |at| newest_items(client, prefix, at, &modes, limit))?;
    let older = items.into_iter().filter(|item| item.mod_revision < first);
    let mut rows = Vec::from_iter(
        older.map(|item| HistoryRow { key: Some(item.key.clone()), version: last_put(item) }),
    );
    rows.sort_by_key(|row| row.version.revision);
    if let Some(changes) = changes {
        rows.extend(changes.into_iter().filter(|row| row.version.revision >= first));
        return Ok((first, rows));
    }
    let last = prefix_update::latest(client, prefix)?;
    let (floor, events) = replay_events(client.another(), prefix, (first, last), limit)?;
    rows.extend(rows_of_events(client, events)?);
    Ok((floor, rows))
}

/// Returns the oldest retained revision, and the last `limit` retained changes with `prefix`.
/// Prints a note for each kind of key that is left out.
fn last_changes(
    client: &mut CliNodeClient,
    prefix: &str,
    limit: usize,
    output: &CliOutputStreams,
) -> Result<(u64, Vec<HistoryRow>), CliError> {
    let mut request = keys::PrefixHistory::new(prefix.to_owned());
    let mut rows = Vec::new();
    loop {
        request.limit = Some((limit - rows.len()).max(1) as u64);
        let line = client.call_raw(&Request::PrefixHistory(request.clone()), None)?;
        let reply = decode::reply(&line)?;
        if request.before.is_none() {
            omissions::note_binary(reply.header.omitted.as_deref(), output);
            omissions::note_forbidden(reply.header.omitted.as_deref(), prefix, output);
        }
        let page: reply::PrefixHistory = reply.result.expect("a success has a result");
        request.before = page
            .changes
            .last()
            .map(|change| ChangeId { revision: change.version.revision, key: change.key.clone() });
        rows.extend(page.changes.into_iter().map(|KeyVersion { key, version }| HistoryRow {
            key: Some(key),
            version: Version { version: None, ..version },
        }));
        if !page.more || rows.len() >= limit {
            rows.truncate(limit);
            rows.reverse();
            return Ok((page.floor, rows));
        }
    }
}

/// Returns at least the `limit` most recently written keys with `prefix`, as of the revision or
/// time `at` (or all keys, if there are fewer). Among keys written in the same revision, the one
/// whose name sorts last counts as the newest.
fn newest_items(
    client: &mut CliNodeClient,
    prefix: &str,
    at: Moment,
    modes: &ModeTable,
    limit: usize,
) -> Result<Vec<Item>, CliError> {
    if limit == usize::MAX {
        return prefix_update::items_at(client, prefix, at, modes);
    }
    let mut scan = binary_keys::scan(Span::prefix(prefix), Some(at));
    scan.descending = true;
    scan.sort = Sort::Mod;
    // Request at least one key, because a scan treats the limit 0 as unlimited.
    scan.limit = limit.max(1) as u64;
    let mut items = prefix_update::scan_items(client, scan.clone())?;
    if let Some(oldest) = items.get(limit.max(1) - 1).map(|item| item.mod_revision) {
        // The scan's limit may have split the keys that were written together in the revision
        // `oldest`. It then kept those that sort first, but `history` must show those that sort
        // last. So fetch that revision's keys again, in descending key order.
        items.retain(|item| item.mod_revision > oldest);
        scan.sort = Sort::Key;
        scan.min_mod_revision = oldest;
        scan.max_mod_revision = oldest;
        scan.limit -= items.len() as u64;
        items.extend(prefix_update::scan_items(client, scan)?);
    }
    // The scan may have returned keys that are no longer in raft mode, which `history` doesn't
    // show. Just filtering them out could leave fewer than `limit` keys. So fall back to reading
    // the prefix without a limit.
    if items.iter().any(|item| modes.mode_of(item.key.as_str()) != Mode::Raft) {
        return prefix_update::items_at(client, prefix, at, modes);
    }
    items.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(items)
}

fn rows_of_events(
    client: &mut CliNodeClient,
    events: Vec<WatchEvent>,
) -> Result<Vec<HistoryRow>, CliError> {
    let times = revision_times(client, &events)?;
    let row = |WatchEvent { kind, key, value, value_b64, revision, by, .. }| {
        let unix_ms = times.get(&revision).copied();
        let version = Version { kind, revision, value, value_b64, version: None, by, unix_ms };
        HistoryRow { key: Some(key), version }
    };
    Ok(events.into_iter().map(row).collect())
}

/// Maps each revision in `events` to its time in Unix milliseconds. Watch events carry no time, so
/// this sends a `history` request for one changed key of each revision.
fn revision_times(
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
    for batch in revisions.chunks(REQUESTS_PER_BATCH) {
        for line in client.call_all(&Vec::from_iter(batch.iter().copied().map(request)))? {
            match decode::result::<reply::History>(&line) {
                // The revision has been compacted since the watch delivered it, so its time stays
                // unknown.
                Err(CliError { floor: Some(_), .. }) => {}
                // The key is no longer in raft mode, so the node doesn't report its history. The
                // revision's time stays unknown.
                Err(CliError { code: CliErrorCode::Node(ErrorCode::ModeMismatch), .. }) => {}
                page => times.extend(
                    page?
                        .versions
                        .first()
                        .and_then(|version| Some((version.revision, version.unix_ms?))),
                ),
            }
        }
    }
    Ok(times)
}

/// Reads the changes under `prefix` from the revision `first` to `last`, through a watch. Returns
/// the first of these revisions that was not yet compacted, and the last `limit` changes.
fn replay_events(
    mut client: CliNodeClient,
    prefix: &str,
    (first, last): (u64, u64),
    limit: usize,
) -> Result<(u64, Vec<WatchEvent>), CliError> {
    let mut watch = WatchRange::new(Span::prefix(prefix));
    watch.from = Some(first);
    watch.progress = Some(PROGRESS_INTERVAL);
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
            Some(Event::Begun(..) | Event::Omitted(..) | Event::Behind(..)) => {}
            Some(Event::Silent | Event::Responding) => {}
            None => {
                return Err(Failure::new(ErrorCode::Timeout, "the node is not responding").into());
            }
        }
    }
    Ok((first.max(watches.skipped_to()), changes.into()))
}

/// Calls `read` at `revision`. If that revision has been compacted, retries at the oldest revision
/// that the node still has. Returns the revision that was read, and the result.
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

/// Reconstructs from a key's stored value the history entry of the put that wrote it. This is used
/// when compaction has deleted the real entry, so the author and time are unknown.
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
