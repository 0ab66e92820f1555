//! `export`: prints keys and values as JSON, one object per line. A last line marks the export as
//! complete.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;

use clap::{Args as ClapArgs, ValueEnum};
use distdb_protocol::client::prefix::folder_of;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable, Resolver};
use distdb_protocol::ops::conflict::Conflicts;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Moment, Range, Read};
use distdb_protocol::ops::locks::LeaseList;
use distdb_protocol::ops::reply::{Get, Item, Leases, List};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;

use crate::cmd::prefix_checks;
use crate::cmd::prefix_update::modes;
use crate::cmd::ranges::{KeyScope, RangeFlags};
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::files::privacy::make_private;
use crate::flags::FreshnessFlags;
use crate::formats::env_variables::EnvNamingFlags;
use crate::formats::export_lines::{ExportLine, ExportTrailer, TTL_MS_MIN};
use crate::output::CliOutputStreams;
use crate::output::answer;

pub(crate) const ALL_KEYS_HINT: &str = "to export all keys, omit the prefix";

#[derive(Debug, ClapArgs)]
pub(crate) struct ExportArgs {
    /// Only keys with this prefix
    pub(crate) prefix: Option<OsString>,
    #[command(flatten)]
    bounds: RangeFlags,
    #[command(flatten)]
    pub(crate) freshness: FreshnessFlags,
    /// The format of the output
    #[arg(long, alias = "to", value_enum, default_value_t = ExportFormat::Json)]
    format: ExportFormat,
    #[command(flatten)]
    naming: EnvNamingFlags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// One object per line
    Json,
    /// Lines of NAME=VALUE, with the names that exec uses
    #[value(alias = "dotenv")]
    Env,
}

/// Runs `export`. It reads page by page; in raft mode, all pages are as of the same revision.
pub(crate) fn export(
    client: &mut CliNodeClient,
    export: &ExportArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let scope = export.bounds.select(export.prefix.as_deref(), ALL_KEYS_HINT)?;
    protect_output(&scope)?;
    let read = export.freshness.read();
    if export.format == ExportFormat::Env {
        if scope.is_range {
            return Err(CliError::usage("--format env takes a folder, and no --start or --end"));
        }
        let prefix = folder_of(&scope.named);
        let range = Range { prefix, read, ..Range::new() };
        return export_variables(client, range, &export.naming, output);
    }
    if export.naming != EnvNamingFlags::default() {
        return Err(CliError::usage("--upper and --allow need --format env"));
    }
    let prefix = scope.prefix.clone();
    prefix_checks::refuse_ambiguous(client, scope.named.as_bytes(), read)?;
    let mut lookup = KeyMetadataLookup::new(client, &prefix, read)?;
    let mut lines = 0;
    let why_inconsistent = read_all(client, Range { read, ..scope.to_list() }, |mut items| {
        items.retain(|item| scope.has(&item.key));
        lookup.find_ttls(&items)?;
        for item in items {
            for line in lookup.lines(item)? {
                output.json(&line)?;
                lines += 1;
            }
        }
        Ok(())
    })?;
    refuse_nothing(&scope, lines)?;
    output.json(&ExportTrailer { end: true, lines })?;
    if let Some(why) = why_inconsistent {
        output.note(&format!("the export is not a point-in-time snapshot: {why}"));
    }
    if output.is_verbose() || output.has_spectator() {
        output.note("not exported: modes, rules, locks, history; distdbctl backup includes them");
    }
    Ok(CliExitCode::DONE)
}

/// Makes a file on stdout private if the export is not limited to a prefix, and so may hold every
/// secret. The export of a prefix keeps its mode, because another user's service often reads it.
pub(crate) fn protect_output(scope: &KeyScope) -> Result<(), CliError> {
    if scope.named.is_empty() { make_private(io::stdout()) } else { Ok(()) }
}

/// Fails if an export has no `lines`, so that a mistyped prefix leaves no file that is marked as
/// complete. An empty cluster may be exported as a whole.
pub(crate) fn refuse_nothing(scope: &KeyScope, lines: u64) -> Result<(), CliError> {
    if lines > 0 || scope.prefix.is_empty() && !scope.is_range {
        return Ok(());
    }
    let failure = Failure::new(ErrorCode::NotFound, scope.no_key());
    Err(failure.with_hint("export takes no wildcards, and writes to stdout").into())
}

/// Reads the keys to export, and passes them to `take`: first the UTF-8 keys, then the binary ones.
/// Returns `None` if they form a consistent snapshot, or else the reason why they don't.
fn read_all(
    client: &mut CliNodeClient,
    range: Range,
    mut take: impl FnMut(Vec<Item>) -> Result<(), CliError>,
) -> Result<Option<&'static str>, CliError> {
    let span = Span::bounded(&range.prefix, range.start.as_deref(), range.end.as_deref());
    let mut spans_revisions = false;
    let mut revision = None;
    let omitted =
        omissions::whole_pages(client, Request::List(range), &span, |header, page: List| {
            spans_revisions |= page.more && header.mode != Some(Mode::Raft);
            revision = revision.or(header.term.and(header.revision));
            take(page.items)
        })?;
    let why_inconsistent = spans_revisions.then_some("some keys are in causal or broadcast mode");
    let Some(at) = revision.map(Moment::Revision) else { return Ok(why_inconsistent) };
    if !omissions::has_binary(client, omitted.as_ref(), &span, Some(at))? {
        return Ok(why_inconsistent);
    }
    let mut has_begun = false;
    let outcome = omissions::binary_pages(client, &span, Some(at), |items| {
        has_begun = true;
        take(items)
    });
    match outcome {
        // The revision of the `list` has been compacted in the meantime.
        Err(CliError { floor: Some(_), .. }) if !has_begun => {
            omissions::binary_pages(client, &span, None, take)?;
            Ok(why_inconsistent.or(Some("history was compacted, so its binary keys are newer")))
        }
        outcome => outcome.map(|()| why_inconsistent),
    }
}

/// Exports the keys as a .env file. That format has no end marker, so nothing is printed until all
/// keys have been read.
fn export_variables(
    client: &mut CliNodeClient,
    range: Range,
    naming: &EnvNamingFlags,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prefix = range.prefix.clone();
    let span = Span::prefix(&prefix);
    let mut values = BTreeMap::new();
    let omitted = omissions::whole_pages(client, Request::List(range), &span, |_, page: List| {
        for item in page.items {
            values.insert(item.key.clone(), answer::of(&item)?);
        }
        Ok(())
    })?;
    omissions::refuse_binary_variables(client, omitted.as_ref(), &prefix)?;
    let text = naming.to_file(&prefix, &values)?;
    output.bytes(text.as_bytes()).map(|()| CliExitCode::DONE)
}

/// Fetches the data that `export` needs but a `list` reply lacks: each key's replication mode, the
/// elements of sets, siblings, and the TTLs of leases.
struct KeyMetadataLookup {
    client: CliNodeClient,
    read: Option<Read>,
    modes: ModeTable,
    /// The keys that had siblings when the export began.
    conflicting: BTreeSet<Key>,
    ttls: BTreeMap<LeaseId, u64>,
}

impl KeyMetadataLookup {
    fn new(client: &mut CliNodeClient, prefix: &str, read: Option<Read>) -> Result<Self, CliError> {
        let modes = modes(client)?;
        let mut conflicting = BTreeSet::new();
        if modes.may_have(prefix, Mode::Causal) {
            let query = keys::Conflicts { prefix: prefix.to_owned(), ..keys::Conflicts::new() };
            client.pages(Request::Conflicts(query), |_, page: Conflicts| {
                conflicting.extend(page.items.into_iter().map(|item| item.key));
                Ok(())
            })?;
        }
        Ok(Self { client: client.another(), read, modes, conflicting, ttls: BTreeMap::new() })
    }

    /// Fetches the remaining TTLs of the leases that `items` are attached to, unless all are
    /// cached. A lease that the node doesn't list has just ended, or is hidden from this user.
    fn find_ttls(&mut self, items: &[Item]) -> Result<(), CliError> {
        let Self { client, read, ttls, .. } = self;
        let leases = items.iter().filter_map(|item| item.lease);
        if leases.clone().all(|lease| ttls.contains_key(&lease)) {
            return Ok(());
        }
        let all = Request::LeaseList(LeaseList { read: *read, ..LeaseList::new() });
        let listed = client.pages(all, |_, page: Leases| {
            ttls.extend(
                page.leases.iter().map(|lease| (lease.lease, lease.remaining_ms.max(TTL_MS_MIN))),
            );
            Ok(())
        });
        listed.or_else(|error| {
            if error.code == CliErrorCode::Node(ErrorCode::Denied) { Ok(()) } else { Err(error) }
        })?;
        for item in items {
            let Some(lease) = item.lease.filter(|lease| !ttls.contains_key(lease)) else {
                continue;
            };
            let now: Get = client.call(&Request::get(item.key.clone(), *read))?;
            if now.item.and_then(|now| now.lease) != Some(lease) {
                ttls.insert(lease, TTL_MS_MIN);
            }
        }
        Ok(())
    }

    fn lines(&mut self, item: Item) -> Result<Vec<ExportLine>, CliError> {
        let rule = self.modes.rule_of(item.key.as_str());
        let mode = rule.mode();
        let element = rule.resolver() == Some(Resolver::Set);
        let mut values = vec![(item.value, item.value_b64)];
        if element || self.conflicting.contains(&item.key) {
            let now: Get = self.client.call(&Request::get(item.key.clone(), self.read))?;
            if element || now.conflict {
                let parts = now.siblings.into_iter();
                values = parts.map(|sibling| (sibling.value, sibling.value_b64)).collect();
            }
        }
        let sibling = !element && values.len() > 1;
        if sibling {
            // `get` lists the latest value first, and `import` must write it last.
            values.reverse();
        }
        let key = item.key;
        let ttl_ms = item.lease.and_then(|lease| self.ttls.get(&lease).copied());
        let lease = item.lease.filter(|_| ttl_ms.is_none());
        let line = |(value, value_b64)| ExportLine {
            key: key.clone(),
            mode,
            element,
            sibling,
            ttl_ms,
            lease,
            value,
            value_b64,
        };
        Ok(values.into_iter().map(line).collect())
    }
}
