//! `backup`: fetches a backup from a node.

mod directory;
mod export;
pub(crate) mod flags;
mod follow;
mod format2;
mod inspect;
mod pieces;
mod replacing;
mod spans;

use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use distdb_protocol::client::retry::Awaits;
use distdb_protocol::key::Key;
use distdb_protocol::ops::backup::{self, BackedUp, BackupMore, BackupPiece};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::request::Request;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::cmd::cluster::backup::flags::{BackupArgs, BackupCommand};
use crate::cmd::cluster::backup::format2::MigratedBackup;
use crate::cmd::data::export::ALL_KEYS_HINT;
use crate::connect::client::CliNodeClient;
use crate::connect::interrupt;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::files::atomic_file::AtomicFile;
use crate::files::privacy::make_private;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::output::CliOutputStreams;

pub(crate) fn run(
    globals: &GlobalFlags,
    args: &BackupArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let read = args.freshness.read();
    let no_history = args.no_history;
    let spec = backup::Backup { read, no_history, ..backup::Backup::new() };
    if let Some(file) = &args.file {
        flags::refuse_verb(file)?;
    }
    match (&args.look, &args.follow) {
        (Some(_), _) if args.file.is_some() || args.follow.is_some() => {
            Err(CliError::usage("show, verify and export take only a path"))
        }
        (Some(BackupCommand::Show { path, spans }), _) => inspect::show(path, *spans, output),
        (Some(BackupCommand::Verify { path }), _) => inspect::verify(path, output),
        (Some(BackupCommand::Export { path, at, prefix, bounds }), _) => {
            let scope = bounds.select(prefix.as_deref(), ALL_KEYS_HINT)?;
            export::export(path, at.as_ref().map(|at| at.warned(output)), &scope, output)
        }
        (None, Some(directory)) => follow::follow(globals, directory, &spec, &args.keep, output),
        (None, None) => {
            let file = args.file.as_deref().filter(|file| *file != Path::new("-"));
            let locks =
                args.lock.iter().map(|name| arguments::key(name)).collect::<Result<Vec<_>, _>>()?;
            back_up_once(&mut CliNodeClient::new(globals)?, &spec, &locks, file, output)
                .map(|()| CliExitCode::DONE)
        }
    }
}

fn back_up_once(
    client: &mut CliNodeClient,
    spec: &backup::Backup,
    locks: &[Key],
    path: Option<&Path>,
    output: &mut CliOutputStreams,
) -> Result<(), CliError> {
    if path.is_none() {
        if io::stdout().is_terminal() {
            return Err(CliError::usage(
                "a backup is binary data; give a file name, or redirect stdout",
            ));
        }
        make_private(io::stdout())?;
    }
    let mut file = path.map(replacing::begin).transpose()?;
    // Catch Ctrl-C, so that the unfinished file is removed.
    client.connect(Awaits::Known, client.deadline())?.interrupt_by(interrupt::catch);
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if !output.has_spectator() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    bar.set_style(ProgressStyle::with_template("{bytes}, {bytes_per_sec}").expect("well-formed"));
    let fetched = fetch(client, spec, |bytes| {
        bar.inc(bytes.len() as u64);
        match &mut file {
            Some(file) => file.write(bytes),
            None => output.bytes(bytes),
        }
    });
    bar.finish_and_clear();
    let revision = match fetched {
        Err(refusal) if refusal.code == CliErrorCode::Node(ErrorCode::UnknownOp) => {
            return store(format2::migrate(client, spec, locks)?, file, output);
        }
        fetched => fetched?,
    };
    match file {
        Some(file) => replacing::finish(file, output)?,
        None => output.flush()?,
    }
    // Tell the cluster that a backup was made, which clears its alert about an overdue backup.
    report(client, spec);
    if output.is_verbose() {
        output.note(&format!("{} bytes, as of revision {revision}", bar.position()));
    }
    Ok(())
}

/// Writes the backup of a version 0.1 daemon, which this client has assembled from ordinary reads,
/// to `file` or stdout. Then prints the warnings about what the backup lacks.
fn store(
    MigratedBackup { contents, notes }: MigratedBackup,
    file: Option<AtomicFile>,
    output: &mut CliOutputStreams,
) -> Result<(), CliError> {
    let mut bytes = Vec::new();
    contents.write(true, &mut bytes).expect("memory takes every write");
    match file {
        Some(mut file) => file.write(&bytes).and_then(|()| replacing::finish(file, output))?,
        None => output.bytes(&bytes).and_then(|()| output.flush())?,
    }
    for note in &notes {
        output.note(note);
    }
    if output.is_verbose() {
        let bytes = bytes.len();
        let revision = contents.state.revision;
        output.note(&format!("{bytes} bytes, as of revision {revision}, from data format 2"));
    }
    Ok(())
}

/// Fetches a backup piece by piece, and passes each piece to `take`. Returns the backup's revision.
fn fetch(
    client: &mut CliNodeClient,
    spec: &backup::Backup,
    mut take: impl FnMut(&[u8]) -> Result<(), CliError>,
) -> Result<u64, CliError> {
    let mut last: BackupPiece = client.call(&Request::Backup(spec.clone()))?;
    let limits = (client.timeout(), Duration::ZERO);
    loop {
        take(last.data_b64.as_bytes())?;
        if !last.more {
            return Ok(last.revision);
        }
        let (_, piece) = pieces::request(client, Request::BackupMore(BackupMore::new()), limits)?;
        last = piece?;
    }
}

/// Tells the cluster that a backup was stored, so that `distdbctl health` can show the age of the
/// latest backup. Returns the leader's time in Unix milliseconds.
///
/// Returns `None` if the request fails; the backup is still good. A backup made with stale reads
/// also gives `None`: it is not reported, because its data may be of any age.
fn report(client: &mut CliNodeClient, spec: &backup::Backup) -> Option<u64> {
    let done = spec.is_linearizable().then(|| client.call::<BackedUp>(&Request::BackupDone))?;
    done.ok().map(|done| done.unix_ms)
}
