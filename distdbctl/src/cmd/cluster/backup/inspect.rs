//! `backup show` and `backup verify`. They contact no node.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use distdb_protocol::identity::{ClusterId, NodeName};
use distdb_protocol::modes::Mode;
use distdb_protocol::time::show_unix_ms;
use distdb_store::backup::directory::Chain;
use distdb_store::backup::format::{BackupError, Counts, Head, Reader};
use distdb_store::backup::timeline::{Damage, Scan, Span, survey};
use distdb_store::backup::{restore, verify_chain};
use serde::Serialize;

use crate::cmd::cluster::backup::directory::names;
use crate::cmd::cluster::backup::spans::{note_replaced, show_chains, show_spans};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// The description of one backup that `backup show` and `backup verify` print.
#[derive(Debug, Serialize)]
struct BackupSummary {
    cluster: ClusterId,
    node: NodeName,
    mode: Mode,
    time: String,
    revision: u64,
    hash: String,
    #[serde(flatten)]
    counts: Counts,
}

pub(super) fn show(
    path: &Path,
    as_spans: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if !path.is_dir() {
        let only = open(path).map_err(Into::into).and_then(|file| Reader::new(file).only());
        return summarize(only.map_err(|error| unreadable(path, &error))?.head, output);
    }
    let BackupDirectorySummary { names, scans, spans } = BackupDirectorySummary::of(path)?;
    let exit = if as_spans || output.is_for_people() {
        show_spans(&spans, output)?
    } else {
        show_chains(&scans, &spans, output)?
    };
    note_replaced(path, &names, output);
    warn_of_missing_changes(path, &scans, output);
    report_damages(path, scans.into_iter().filter_map(|scan| scan.damage).collect(), output)
        .map(|()| exit)
}

/// Runs `backup verify`: restores the backup in memory. In a directory, it restores each chain (a
/// full backup and the changes after it).
pub(super) fn verify(path: &Path, output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    if !path.is_dir() {
        let restored =
            open(path).map_err(Into::into).and_then(|file| restore(file, io::empty(), None));
        let contents = restored.map_err(|error| unreadable(path, &error))?.contents;
        return summarize(contents.head(None, true), output);
    }
    let BackupDirectorySummary { names, scans, .. } = BackupDirectorySummary::of(path)?;
    warn_of_missing_changes(path, &scans, output);
    let mut damages = orphans(&names);
    let mut newest = None;
    let is_deleted = |file: &String| !path.join(file).exists();
    for Scan { chain, damage, .. } in scans {
        match damage.map_or_else(|| verify_chain(chain, |file| open(&path.join(file))), Err) {
            Ok(contents) => newest = Some(contents.head(None, true)),
            // If both the full backup and its file of changes are gone, don't report damage. A
            // running `backup --follow` has deleted them since the directory was listed.
            Err(_) if [chain.full(), chain.changes()].iter().all(is_deleted) => {}
            Err(damage) => damages.push(damage),
        }
    }
    report_damages(path, damages, output)?;
    summarize(newest.ok_or_else(|| no_backup(path))?, output)
}

fn warn_of_missing_changes(directory: &Path, scans: &[Scan], output: &CliOutputStreams) {
    if let Some(newest) = scans.last().filter(|scan| scan.is_short() && scan.damage.is_none()) {
        let file = directory.join(newest.chain.changes());
        output
            .note(&format!("{} is missing changes; it may be an incomplete copy", file.display()));
    }
}

/// The files of a `backup --follow` directory, and the time spans that they can restore.
struct BackupDirectorySummary {
    names: Vec<String>,
    scans: Vec<Scan>,
    spans: Vec<Span>,
}

impl BackupDirectorySummary {
    fn of(path: &Path) -> Result<Self, CliError> {
        let names = names(path).map_err(|error| unreadable(path, &error.into()))?;
        let (scans, spans) = survey(&Chain::traces_among(&names), |file| open(&path.join(file)));
        if scans.is_empty() { Err(no_backup(path)) } else { Ok(Self { names, scans, spans }) }
    }
}

fn no_backup(path: &Path) -> CliError {
    unreadable(path, &BackupError::Missing("it contains no backup".to_owned()))
}

/// Prints a note for each damaged file except the last, which is returned as the error.
fn report_damages(
    directory: &Path,
    mut damages: Vec<Damage>,
    output: &CliOutputStreams,
) -> Result<(), CliError> {
    let to_error = |damage: &Damage| unreadable(&directory.join(&damage.file), &damage.error);
    let last = damages.pop();
    for damage in &damages {
        output.note(&to_error(damage).to_string());
    }
    last.map_or(Ok(()), |damage| Err(to_error(&damage)))
}

/// Returns a "full backup is missing" error for each `.changes` file in `names` that is not named
/// `TIME_REVISION.changes`. That name is what links a file of changes to its full backup.
fn orphans(names: &[String]) -> Vec<Damage> {
    let is_orphan = |name: &&String| {
        let has_chain = !Chain::traces_among(std::slice::from_ref(*name)).is_empty();
        name.ends_with(".changes") && !name.contains('/') && !has_chain
    };
    let damage = |file: &String| Damage {
        file: file.clone(),
        error: BackupError::Damaged("its full backup is missing"),
    };
    names.iter().filter(is_orphan).map(damage).collect()
}

fn summarize(head: Head, output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    let Head { cluster, node, mode, unix_ms, revision, hash, counts, .. } = head;
    let time = show_unix_ms(unix_ms);
    let hash = format!("{hash:016x}");
    let Counts { raft_keys, causal_keys, broadcast_keys, changes, leases, claims, modes, rules } =
        counts;
    let keys = format!("{raft_keys} raft, {causal_keys} causal, {broadcast_keys} broadcast");
    let lines = [
        ("cluster", format!("{cluster}, from {node}")),
        ("time", time.clone()),
        ("revision", revision.to_string()),
        ("hash", hash.clone()),
        ("keys", keys),
        ("history", format!("{changes} changes")),
        (
            "tables",
            format!("{leases} leases, {claims} claims to locks, {modes} modes, {rules} rules"),
        ),
    ];
    let text = TextOutput::Cells(lines.map(|(name, is)| vec![name.into(), is.into_bytes()]).into());
    output.answer(&CommandOutput::new(
        text,
        BackupSummary { cluster, node, mode, time, revision, hash, counts },
    ))
}

pub(super) fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin().lock()));
    }
    Ok(Box::new(BufReader::new(File::open(path)?)))
}

pub(super) fn unreadable(path: &Path, error: &BackupError) -> CliError {
    let is_missing = matches!(error, BackupError::Io(_) | BackupError::Missing(_));
    let code = if is_missing { LocalErrorCode::Input } else { LocalErrorCode::Damaged };
    CliError::new(code, format!("{}: {error}", path.display()))
}
