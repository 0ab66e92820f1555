//! Reads of the state: keys, their history, leases, locks and the tables of the cluster.

use std::ops::Bound;

use distdb_protocol::access::Actor;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::access::{AccessRules, By};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::agents::{InvitationList, ListedInvitation};
use distdb_protocol::ops::bytes::{self, ESCAPE_BYTES};
use distdb_protocol::ops::cluster::Modes;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::forming::SecretList;
use distdb_protocol::ops::keys::{Diff, Get, History, Moment, PrefixHistory, Range, at_most};
use distdb_protocol::ops::locks::{Leader, LeaseList, LeaseShow, Sharing};
use distdb_protocol::ops::reply::KeyVersion;
use distdb_protocol::ops::reply::{self, Difference, Holder, Item, Lease, Leases, Reply, Version};
use distdb_protocol::ops::request::{Request, unknown};
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::served::RaftReadRequest;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::trust::OpenInvitations;
use distdb_protocol::sizes::{
    ANSWER_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, VALUE_JSON_BYTES_MAX,
};
use distdb_protocol::term::Stamp;
use distdb_store::kv::history::Event;
use distdb_store::kv::history::compacted;
use distdb_store::kv::page::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, page};
use distdb_store::kv::state::State;
use distdb_store::kv::{lease, store};

use crate::modes::raft::refused_commands::refused;
use crate::step::ReplyFacts;

pub(super) fn look_up(state: &State, stamp: Stamp, request: &Request) -> Result<Reply, Failure> {
    Ok(match RaftReadRequest::of(request).ok_or_else(|| unknown(request.name()))? {
        RaftReadRequest::Get(args) => Reply::Get(Box::new(get(state, args)?)),
        RaftReadRequest::List(range) => Reply::List(list(state, range)?),
        RaftReadRequest::Scan(scan) if scan.at_ms.is_some() => {
            Reply::Page(state.scan(&resolve_time(state, scan)).map_err(refused)?)
        }
        RaftReadRequest::Scan(scan) => Reply::Page(state.scan(scan).map_err(refused)?),
        RaftReadRequest::Transact(_) | RaftReadRequest::TransactFenced(_) => {
            let outcome = state.evaluate(request).map_err(refused)?;
            outcome.into_reply(false).expect("a transaction has a reply")
        }
        RaftReadRequest::History(History { key, from, limit, .. }) => {
            Reply::History(history_of(state, key, *from, *limit)?)
        }
        RaftReadRequest::PrefixHistory(args) => Reply::PrefixHistory(prefix_history(state, args)),
        RaftReadRequest::Diff(args @ Diff { from, to, .. }) => {
            let from = check_revision(state, *from)?;
            let to = to.unwrap_or(state.revision);
            let to = check_revision(state, to)?;
            Reply::Diff(diff(state, args, from, to))
        }
        RaftReadRequest::LeaseShow(args @ LeaseShow { lease: id, .. }) => {
            let lease = state.leases.get(*id).ok_or_else(no_lease)?;
            let (keys, next) = keys_of(lease, args);
            let keys = Some(keys);
            let more = next.is_some();
            Reply::Lease(Lease { keys, more, next, ..lease_reply(stamp, *id, lease) })
        }
        RaftReadRequest::LeaseList(LeaseList { start, .. }) => {
            let mut leases = state.leases.since(*start);
            let page = leases.by_ref().take(PAGE_ITEMS_MAX);
            let page = page.map(|(id, lease)| lease_reply(stamp, id, lease)).collect();
            let next = leases.next().map(|(id, _)| id);
            Reply::Leases(Leases { leases: page, more: next.is_some(), next })
        }
        RaftReadRequest::EtcdAuth(args) => {
            Reply::AuthFacts(Box::new(state.accounts.answer(&args.ask, stamp.unix_ms)?))
        }
        RaftReadRequest::Leader(Leader { name, .. }) => Reply::Holder(holder(state, name)),
        RaftReadRequest::ModeSet(ModeSet { prefix, rule, .. }) => {
            state.check_mode(prefix, *rule).map_err(refused)?;
            let mut modes = state.modes.clone();
            modes.set(prefix.clone(), *rule);
            Reply::Modes(Modes { modes: modes.to_rows(), changed: Some(false) })
        }
        RaftReadRequest::Modes => {
            Reply::Modes(Modes { modes: state.modes.to_rows(), changed: None })
        }
        RaftReadRequest::Secrets(_) => {
            Reply::Secrets(SecretList::from_fields(state.invitations.secrets(), false))
        }
        RaftReadRequest::Invitations => invitations(state, Stamp { log_ms: state.log_ms, ..stamp }),
        RaftReadRequest::Agents(list) => {
            Reply::Agents(state.agents.page(list.start.as_ref(), stamp))
        }
        RaftReadRequest::AccessList => {
            Reply::AccessRules(AccessRules { rules: state.rules.rows().collect() })
        }
        RaftReadRequest::Backup(args) => ReplyFacts::BackupAllowed(args.clone()).into_bare_reply(),
    })
}

fn invitations(state: &State, now: Stamp) -> Reply {
    let of_members = OpenInvitations::of(&state.invitations, now, true);
    let mut all = OpenInvitations::of(state.agents.invitations(), now, true).invitations;
    if all.is_empty() {
        return Reply::Invitations(of_members);
    }
    all.extend(of_members.invitations);
    all.sort_by_key(|invitation| invitation.expires_ms);
    let listed = all.into_iter().map(|open| {
        let role = state.agents.role_of(open.invitation).cloned();
        ListedInvitation::from_fields(open, role)
    });
    Reply::InvitationList(InvitationList::from_fields(listed.collect()))
}

fn get(state: &State, Get { key, at, .. }: &Get) -> Result<reply::Get, Failure> {
    let held = match at {
        Some(at) => state.history.at(&state.store, key, revision_at(state, *at)?),
        None => {
            state.check_raft(key.as_str()).map_err(refused)?;
            state.store.get(key)
        }
    };
    Ok(reply::Get::of(held.map(|item| Item::from(item.row(key)))))
}

fn list(state: &State, range: &Range) -> Result<reply::List, Failure> {
    let revision = range.at.map(|at| revision_at(state, at)).transpose()?;
    if revision.is_none() && state.modes.is_uniform(&range.prefix) {
        state.check_raft(&range.prefix).map_err(refused)?;
    }
    let span = Span::bounded(&range.prefix, range.start.as_deref(), range.end.as_deref());
    if range.count_only && range.visible.first().is_none() {
        let count = state.count(&span, revision);
        return Ok(reply::List { count, ..page(range, std::iter::empty()) });
    }
    Ok(page(range, state.within(&span, revision).map(|(key, item)| item.row(key))))
}

/// Converts a paginated read (list, diff or scan) to a scan of the same keys at the same revision.
/// Returns `None` for other requests.
pub(super) fn as_scan(state: &State, request: &Request) -> Option<Scan> {
    if let Request::List(list) = request {
        let mut scan =
            Scan::new(Span::bounded(&list.prefix, list.start.as_deref(), list.end.as_deref()));
        scan.revision = list.at.map(|at| state.revision_of(at));
        scan.limit = list.limit.unwrap_or(0);
        scan.visible = list.visible.clone();
        Some(scan)
    } else if let Request::Diff(diff) = request {
        let mut scan = Scan::new(Span::bounded(&diff.prefix, diff.start.as_deref(), None));
        scan.limit = diff.limit.unwrap_or(0);
        scan.revision = Some(diff.from.min(diff.to.unwrap_or(u64::MAX)));
        Some(scan)
    } else if let Request::Scan(scan) = request {
        Some(resolve_time(state, scan))
    } else {
        None
    }
}

/// Returns a copy of `scan`. If the scan asks for the keys as of a wall-clock time (`at_ms`), the
/// copy's `revision` is the revision that was current at that time.
fn resolve_time(state: &State, scan: &Scan) -> Scan {
    let mut resolved = scan.clone();
    resolved.revision =
        scan.at_ms.map(|ms| state.revision_of(Moment::UnixMs(ms))).or(scan.revision);
    resolved
}

/// Resolves a time or a revision to a revision. Fails if that is compacted or in the future.
fn revision_at(state: &State, at: Moment) -> Result<u64, Failure> {
    check_revision(state, state.revision_of(at))
}

fn check_revision(state: &State, revision: u64) -> Result<u64, Failure> {
    // Report a revision that does not exist yet as `BadRequest`, because released clients don't
    // know the error code `Future`.
    state.check_revision(revision).map(|()| revision).map_err(|why| match refused(why) {
        failure if failure.code == ErrorCode::Future => {
            Failure { code: ErrorCode::BadRequest, ..failure }
        }
        other => other,
    })
}

fn history_of(
    state: &State,
    key: &Key,
    from: Option<u64>,
    limit: Option<u64>,
) -> Result<reply::History, Failure> {
    let State { store, history, .. } = state;
    let floor = history.floor();
    if from.is_some_and(|from| from < floor) {
        return Err(compacted(floor));
    }
    let from = from.unwrap_or(floor);
    let limit = at_most(limit);
    let mut versions = Vec::new();
    let mut bytes = 0;
    for event in history.of_since(store, key, from) {
        if versions.len() >= limit.min(PAGE_ITEMS_MAX) || bytes >= PAGE_BYTES_MAX {
            let next = Some(event.revision);
            return Ok(reply::History { versions, more: true, next, floor });
        }
        bytes += version_bytes(event);
        versions.push(version_of(event));
    }
    Ok(reply::History { versions, more: false, next: None, floor })
}

fn prefix_history(state: &State, request: &PrefixHistory) -> reply::PrefixHistory {
    let PrefixHistory { prefix, before, limit, visible, .. } = request;
    let is_shown = |key: &Key| {
        !key.is_binary() && key.as_str().starts_with(prefix) && visible.shows(key.as_str())
    };
    let floor = state.history.floor();
    let mut page = reply::PrefixHistory { changes: Vec::new(), more: false, floor };
    // The answer must not tell whether a hidden key has changed at some revision.
    if before.as_ref().is_some_and(|before| !is_shown(&before.key)) {
        return page;
    }
    let events = state.history.backwards(before.as_ref().map(|id| (id.revision, &id.key)));
    let mut bytes = 0;
    for event in events.filter(|event| is_shown(&event.key)) {
        bytes += event.key.as_bytes().len() + version_bytes(event);
        page.changes.push(KeyVersion { key: event.key.clone(), version: version_of(event) });
        if page.changes.len() >= at_most(*limit).min(PAGE_ITEMS_MAX) || bytes >= PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
    }
    page
}

fn version_bytes(event: &Event) -> usize {
    let value = event.after.as_ref().map_or(0, |item| item.bytes().len());
    value + event.author.actor.as_ref().map_or(0, Actor::bytes)
}

fn version_of(event: &Event) -> Version {
    let (value, value_b64) =
        event.after.as_ref().map_or((None, None), |item| bytes::split(item.value()));
    Version {
        kind: event.kind,
        revision: event.revision,
        value,
        value_b64,
        version: event.after.as_ref().map(|item| item.version),
        by: By::of(event.author.actor.as_ref()),
        unix_ms: Some(event.author.unix_ms).filter(|ms| *ms > 0),
    }
}

/// The JSON overhead of one item in a `diff` reply, beyond its key and values.
const DIFFERENCE_LINE_BYTES: usize = 48;

const _: () = assert!(
    ESCAPE_BYTES * PAGE_BYTES_MAX
        + PAGE_ITEMS_MAX * DIFFERENCE_LINE_BYTES
        + 2 * VALUE_JSON_BYTES_MAX
        < ANSWER_BYTES_MAX - 2 * KEY_BYTES_MAX
);

fn diff(
    state: &State,
    Diff { prefix, start, limit, visible, .. }: &Diff,
    from: u64,
    to: u64,
) -> reply::Diff {
    let at = |key: &Key, revision| state.history.at(&state.store, key, revision);
    let limit = at_most(*limit);
    let mut items = Vec::new();
    let mut bytes = 0;
    let span = Span::bounded(prefix, start.as_deref(), None);
    for key in state.changed_after(&span, from.min(to)).filter(|key| visible.shows(key.as_str())) {
        let before = at(key, from);
        let after = at(key, to);
        if before.map(store::Item::bytes) == after.map(store::Item::bytes) {
            continue;
        }
        let size = |item: Option<&store::Item>| item.map_or(0, |item| item.bytes().len());
        // End the page before a key with a very long value. A diff has both the old and the new
        // value, so with other items it could exceed the size limit of a reply.
        let is_too_long = !items.is_empty() && size(before).max(size(after)) > VALUE_BYTES_MAX;
        if items.len() >= limit.min(PAGE_ITEMS_MAX) || bytes >= PAGE_BYTES_MAX || is_too_long {
            return reply::Diff { items, more: true, next: Some(key.clone()), to };
        }
        bytes += key.as_str().len() + size(before) + size(after);
        let split = |item: Option<&store::Item>| {
            item.map_or((None, None), |item| bytes::split(item.value()))
        };
        let (before, before_b64) = split(before);
        let (after, after_b64) = split(after);
        items.push(Difference { key: key.clone(), before, before_b64, after, after_b64 });
    }
    reply::Diff { items, more: false, next: None, to }
}

fn lease_reply(stamp: Stamp, id: LeaseId, lease: &lease::Lease) -> Lease {
    Lease {
        lease: id,
        ttl_ms: lease.ttl_ms,
        remaining_ms: lease.remaining_ms(stamp.log_ms),
        keys_count: lease.keys.len() as u64,
        owner: lease.owner.as_ref().map(|owner| owner.user().to_owned()),
        keys: None,
        more: false,
        next: None,
        duplicate: false,
    }
}

/// Returns a page of a lease's keys, and the first key of the next page, if there is one.
fn keys_of(lease: &lease::Lease, args: &LeaseShow) -> (Vec<Key>, Option<Key>) {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let binary = args.start_bytes();
    let start = binary.as_deref().or(args.start.as_deref().map(str::as_bytes)).unwrap_or_default();
    let from = Key::from_bytes(start).map_or(Bound::Unbounded, Bound::Included);
    let is_shown = |key: &&Key| key.as_bytes() >= start && (binary.is_some() || !key.is_binary());
    for key in lease.keys.range((from, Bound::Unbounded)).filter(is_shown) {
        if bytes >= PAGE_BYTES_MAX {
            return (keys, Some(key.clone()));
        }
        bytes += key.as_bytes().len();
        keys.push(key.clone());
    }
    (keys, None)
}

fn holder(state: &State, name: &Key) -> Holder {
    let held = state.locks.held(name);
    let value = held.first.map(|(_, claim)| claim.value.clone());
    let (value, value_b64) = value.map_or((None, None), bytes::split);
    let sharing = held.first.map(|(_, claim)| claim.sharing);
    Holder {
        found: held.first.is_some(),
        token: held.first.map(|(token, _)| token),
        value,
        value_b64,
        lease: held.first.map(|(_, claim)| claim.lease),
        shared: sharing == Some(Sharing::Shared),
        slots: if let Some(Sharing::Slots(slots)) = sharing { Some(slots) } else { None },
        holders: held.holders as u64,
        waiting: held.waiting as u64,
    }
}

fn no_lease() -> Failure {
    let message = "no such lease; it may have expired or been revoked";
    Failure::new(ErrorCode::NotFound, message)
}
