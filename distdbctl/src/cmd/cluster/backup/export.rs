//! `backup export`: restores a backup in memory, and prints its keys.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use distdb_protocol::client::prefix::NeighbourSearch;
use distdb_protocol::modes::{Mode, Resolver};
use distdb_protocol::ops::keys::Moment;
use distdb_store::backup::directory::Chain;
use distdb_store::backup::format::BackupError;
use distdb_store::backup::{Contents, Doubt, RestoreError, Restored, restore, restore_moment};

use crate::cmd::cluster::backup::directory::names;
use crate::cmd::cluster::backup::inspect::{open, unreadable};
use crate::cmd::data::export::{protect_output, refuse_nothing};
use crate::cmd::prefix_checks;
use crate::cmd::ranges::KeyScope;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::formats::export_lines::{ExportLine, ExportTrailer};
use crate::operands;
use crate::output::CliOutputStreams;

pub(super) fn export(
    path: &Path,
    at: Option<Moment>,
    scope: &KeyScope,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    protect_output(scope)?;
    let Contents { state, causal, broadcast, .. } = read(path, at, output)?;
    let prefix = scope.prefix.as_str();
    let mut rows = Vec::new();
    let mut conflicting = BTreeSet::new();
    for (key, item) in state.store.range(prefix, None) {
        let remaining_ms =
            |id| state.leases.get(id).map_or(0, |lease| lease.remaining_ms(state.log_ms));
        rows.push((key, Mode::Raft, item.lease.map(remaining_ms), item.value()));
    }
    for (key, versions) in causal.store.from(prefix, None) {
        let resolver = state.modes.resolver_of(key.as_str()).unwrap_or_default();
        let view = resolver.view(versions);
        let mut values = if resolver == Resolver::Set { view.elements } else { vec![&*view.value] };
        if view.conflict {
            // The value that readers see comes last, so that `import` makes it the latest.
            let others = BTreeSet::from_iter(versions.iter().map(|version| &*version.value));
            values.splice(..0, others.into_iter().filter(|other| **other != *view.value));
            conflicting.insert(key);
        }
        for value in values {
            rows.push((key, Mode::Causal, None, operands::checked_value(value.to_vec())?));
        }
    }
    rows.extend(
        broadcast
            .range(prefix, None)
            .map(|(key, _, value)| (key, Mode::Broadcast, None, value.clone())),
    );
    rows.retain(|(key, mode, ..)| scope.has(key) && state.modes.mode_of(key.as_str()) == *mode);
    rows.sort_by_key(|(key, ..)| (key.is_binary(), *key));
    let search = NeighbourSearch::among(scope.named.as_bytes(), rows.iter().map(|(key, ..)| *key));
    prefix_checks::refuse_neighbour(&search)?;
    let lines = rows.len() as u64;
    refuse_nothing(scope, lines)?;
    for (key, mode, ttl_ms, value) in rows {
        let is_element = state.modes.resolver_of(key.as_str()) == Some(Resolver::Set);
        let line = ExportLine::new(key.clone(), mode, is_element, ttl_ms, value);
        output.json(&ExportLine { sibling: conflicting.contains(key), ..line })?;
    }
    output.json(&ExportTrailer { end: true, lines })?;
    Ok(CliExitCode::DONE)
}

/// Restores the backup in memory, and prints its warnings. Like `distdbd --restore`, it fails if
/// the backup does not cover the time `at`.
fn read(path: &Path, at: Option<Moment>, output: &CliOutputStreams) -> Result<Contents, CliError> {
    let (Restored { contents, uncovered, .. }, doubts) = restore_path(path, at)?;
    for doubt in doubts.iter().filter(|doubt| Some(*doubt) != uncovered.as_ref()) {
        output.note(&format!("warning: {doubt}"));
    }
    let Some(doubt) = uncovered else { return Ok(contents) };
    let revision = contents.state.revision;
    Err(unreadable(path, &BackupError::Missing(doubt.to_string()))
        .with_hint(format!("to export the last state before that time, use --at {revision}")))
}

fn restore_path(path: &Path, at: Option<Moment>) -> Result<(Restored, Vec<Doubt>), CliError> {
    if !path.is_dir() {
        let restored =
            open(path).map_err(Into::into).and_then(|file| restore(file, io::empty(), at));
        let restored = restored.map_err(|error| unreadable(path, &error))?;
        let doubts = Vec::from_iter(restored.clock_doubt(at));
        return Ok((restored, doubts));
    }
    let names = names(path).map_err(|error| unreadable(path, &error.into()))?;
    let restored = restore_moment(&Chain::traces_among(&names), at, |file| open(&path.join(file)));
    restored.map_err(|error| match error {
        RestoreError::Damage(damage) => unreadable(&path.join(&damage.file), &damage.error),
        RestoreError::Other(error) => unreadable(path, &error),
    })
}
