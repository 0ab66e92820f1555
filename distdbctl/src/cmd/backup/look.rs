//! `backup show` and `backup verify`. They ask no node.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use common::backup::directory::{Chain, restore_from};
use common::backup::format::{BackupError, Counts, Head, Reader};
use common::backup::restore;
use common::identity::{ClusterId, NodeName};
use common::modes::Mode;
use common::time::show_unix_ms;
use serde::Serialize;

use crate::answer::{Said, Text};
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::{OwnCode, Problem};

/// What a backup holds.
#[derive(Debug, Serialize)]
struct Summary {
    cluster: ClusterId,
    node: NodeName,
    mode: Mode,
    time: String,
    revision: u64,
    hash: String,
    #[serde(flatten)]
    counts: Counts,
}

/// The moments of a chain that can be restored.
#[derive(Debug, Serialize)]
struct Span {
    from: String,
    to: String,
    first_revision: u64,
    last_revision: u64,
    hash: String,
}

pub(super) fn show(path: &Path, output: &mut Output) -> Result<Exit, Problem> {
    if !path.is_dir() {
        return summarize(head_of(path).map_err(|error| unreadable(path, &error))?, output);
    }
    let mut spans = Vec::new();
    for chain in chains(path).map_err(|error| unreadable(path, &error.into()))? {
        let (last, _) =
            end_of(path, chain).map_err(|it| unreadable(&path.join(chain.full()), &it))?;
        spans.push(Span {
            from: show_unix_ms(chain.unix_ms),
            to: show_unix_ms(last.unix_ms),
            first_revision: chain.revision,
            last_revision: last.revision,
            hash: format!("{:016x}", last.hash),
        });
    }
    if spans.is_empty() {
        return Err(unreadable(path, &BackupError::Missing("it has no backup".to_owned())));
    }
    let row = |it: &Span| {
        let [first, last] = [it.first_revision, it.last_revision].map(|it| it.to_string());
        vec![it.from.clone(), it.to.clone(), first, last, it.hash.clone()]
    };
    let header = &["from", "to", "first_revision", "last_revision", "hash"];
    output.answer(&Said::each(Text::Table(header, spans.iter().map(row).collect()), spans))
}

/// Of a directory, the newest moment is restored, and the checksums of all others are compared.
pub(super) fn verify(path: &Path, output: &mut Output) -> Result<Exit, Problem> {
    let restored = if path.is_dir() {
        let chains = chains(path).map_err(|error| unreadable(path, &error.into()))?;
        for chain in &chains {
            end_of(path, *chain).map_err(|error| unreadable(&path.join(chain.full()), &error))?;
        }
        if let Some(changes) = orphan(path) {
            return Err(unreadable(&changes, &BackupError::Damaged("its full backup is missing")));
        }
        restore_from(&chains, None, |file| open(&path.join(file)))
    } else {
        open(path).map_err(Into::into).and_then(|file| restore(file, io::empty(), None))
    };
    let restored = restored.map_err(|error| unreadable(path, &error))?;
    summarize(restored.contents.head(None, true), output)
}

/// A file of changes without the backup that they follow.
fn orphan(directory: &Path) -> Option<PathBuf> {
    fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path()).find(|file| {
        let has_changes = file.extension().is_some_and(|ending| ending == "changes");
        // Both may have been thinned meanwhile.
        has_changes && !file.with_extension("backup").exists() && file.exists()
    })
}

fn summarize(head: Head, output: &mut Output) -> Result<Exit, Problem> {
    let Head { cluster, node, mode, unix_ms, revision, hash, counts, .. } = head;
    let (time, hash) = (show_unix_ms(unix_ms), format!("{hash:016x}"));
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
    let text = Text::Cells(lines.map(|(name, is)| vec![name.into(), is.into_bytes()]).into());
    output.answer(&Said::new(text, Summary { cluster, node, mode, time, revision, hash, counts }))
}

pub(super) fn chains(directory: &Path) -> io::Result<Vec<Chain>> {
    let entries = fs::read_dir(directory)?;
    Ok(Chain::among(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok())))
}

/// The head of a full backup whose checksums are right.
pub(super) fn head_of(path: &Path) -> Result<Head, BackupError> {
    let mut reader = Reader::new(open(path)?);
    let head = reader.skim()?.ok_or(BackupError::Truncated)?;
    reader.end().map(|()| head)
}

/// The last whole section of a chain, and the length of the changes up to its end.
pub(super) fn end_of(directory: &Path, chain: Chain) -> Result<(Head, u64), BackupError> {
    let mut last = (head_of(&directory.join(chain.full()))?, 0);
    let mut changes = match open(&directory.join(chain.changes())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(last),
        opened => Reader::new(opened?),
    };
    loop {
        match changes.skim() {
            Ok(Some(head)) => last = (head, changes.offset()),
            Ok(None) | Err(BackupError::Truncated) => return Ok(last),
            Err(error) => return Err(BackupError::After(last.0.revision, Box::new(error))),
        }
    }
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin().lock()));
    }
    Ok(Box::new(BufReader::new(File::open(path)?)))
}

pub(super) fn unreadable(path: &Path, error: &BackupError) -> Problem {
    let is_missing = matches!(error, BackupError::Io(_) | BackupError::Missing(_));
    let code = if is_missing { OwnCode::Input } else { OwnCode::Damaged };
    Problem::new(code, format!("{}: {error}", path.display()))
}
