//! `backup show DIR`: which times and revisions a continuous backup can restore.

use std::path::Path;

use distdb_protocol::time::show_unix_ms;
use distdb_store::backup::timeline::{Cover, Scan, Span};
use serde::Serialize;

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// A row of `backup show DIR`: a range of times and revisions. The row describes either one full
/// backup with its later changes, or, as with `--spans`, one period of the timeline.
#[derive(Debug, Serialize)]
struct RestorableSpanRow {
    from: String,
    to: String,
    first_revision: u64,
    last_revision: u64,
    #[serde(flatten)]
    last: BackupSpanDetailColumn,
}

/// The last column of `backup show DIR`.
///
/// - `Hash`, in a row for a backup: the hash of the data after its last change.
/// - `Restores`, in a row for a period: how precisely it can be restored, such as "exact".
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum BackupSpanDetailColumn {
    Hash(String),
    Restores(&'static str),
}

/// Prints a row for each time span, saying how exactly it can be restored. A terminal also gets a
/// legend.
pub(super) fn show_spans(
    spans: &[Span],
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let row = |Span { cover, from, to }: &Span| RestorableSpanRow {
        from: show_unix_ms(from.unix_ms),
        to: show_unix_ms(to.unix_ms),
        first_revision: from.revision,
        last_revision: to.revision,
        last: BackupSpanDetailColumn::Restores(describe(*cover).0),
    };
    let header = &["from", "to", "first_revision", "last_revision", "restores"];
    let exit = print(header, spans.iter().map(row).collect(), output)?;
    if output.is_for_people() {
        output.flush()?;
        let mut legend: Vec<_> = spans.iter().map(|span| describe(span.cover)).collect();
        legend.sort_unstable();
        legend.dedup();
        for (name, meaning) in &legend {
            output.note(&format!("{name}: {meaning}"));
        }
    }
    Ok(exit)
}

/// Prints a row for each chain (a full backup and the changes after it), and a note for each time
/// span that can't be restored exactly.
pub(super) fn show_chains(
    scans: &[Scan],
    spans: &[Span],
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let row = |Scan { chain, ends, .. }: &Scan| {
        ends.as_ref().map(|(_, last)| RestorableSpanRow {
            from: show_unix_ms(chain.unix_ms),
            to: show_unix_ms(last.head.unix_ms),
            first_revision: chain.revision,
            last_revision: last.head.revision,
            last: BackupSpanDetailColumn::Hash(format!("{:016x}", last.head.hash)),
        })
    };
    let header = &["from", "to", "first_revision", "last_revision", "hash"];
    let exit = print(header, scans.iter().filter_map(row).collect(), output)?;
    output.flush()?;
    for Span { cover, from, to } in spans {
        if !matches!(cover, Cover::Exact | Cover::Point) {
            let (name, meaning) = describe(*cover);
            let first = from.revision;
            let last = to.revision;
            let [from, to] = [from, to].map(|end| show_unix_ms(end.unix_ms));
            output.note(&format!("{name}: {from} to {to}, revisions {first} to {last}: {meaning}"));
        }
    }
    Ok(exit)
}

/// Tells the user about each `*.replaced` subdirectory of a backup directory. When a cluster is
/// rolled back, `backup --follow` moves the backups of the lost revisions there.
pub(super) fn note_replaced(directory: &Path, names: &[String], output: &CliOutputStreams) {
    for name in names.iter().filter(|name| name.ends_with(".replaced")) {
        let path = directory.join(name);
        output.note(&format!(
            "{} has backups from a history that the cluster has abandoned",
            path.display()
        ));
    }
}

fn print(
    header: &'static [&'static str],
    rows: Vec<RestorableSpanRow>,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let cells = |row: &RestorableSpanRow| {
        let [first, last] =
            [row.first_revision, row.last_revision].map(|revision| revision.to_string());
        let end = match &row.last {
            BackupSpanDetailColumn::Hash(hash) => hash.clone(),
            BackupSpanDetailColumn::Restores(name) => (*name).to_owned(),
        };
        vec![row.from.clone(), row.to.clone(), first, last, end]
    };
    output.answer(&CommandOutput::each(
        TextOutput::Table(header, rows.iter().map(cells).collect()),
        rows,
    ))
}

/// Returns the label of `cover` in the output, and its explanation for the legend.
fn describe(cover: Cover) -> (&'static str, &'static str) {
    match cover {
        Cover::Exact => ("exact", "every time and revision can be restored"),
        Cover::Raft => ("raft-mode", "keys in causal and broadcast mode are as of an earlier time"),
        Cover::RaftKeys => ("keys-only", "only keys in raft mode are exact, not leases and locks"),
        Cover::Stale => ("stale", "times after the last change in raft mode may lack changes"),
        Cover::Point => ("point", "only this moment can be restored"),
        Cover::Gap => {
            ("gap", "the backup has no changes for this period, even if another row covers it")
        }
        Cover::Damaged => ("damaged", "the changes for this period are in a damaged file"),
        Cover::Ambiguous => (
            "ambiguous",
            "these times occurred twice because a clock was set back, even if another row covers \
             them",
        ),
    }
}
