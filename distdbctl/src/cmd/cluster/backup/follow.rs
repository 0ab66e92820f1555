//! `backup --follow`: drives a [`Follower`] with a connection, a directory and a clock.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::backup::directory::Keep;
use common::backup::follow::{Answer, FollowError, Follower};
use common::client::Patience;
use common::ops::backup::Backup;
use common::ops::failure::ErrorCode;
use common::ops::request::Request;
use common::time::{Time, millis};

use crate::cmd::cluster::backup::directory::BackupDirectory;
use crate::cmd::cluster::backup::inspect::unreadable;
use crate::cmd::cluster::backup::{piece, report};
use crate::term::atomic_file::unwritable;
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// The pause between two sections: what is written within it is lost if all nodes are.
const PAUSE: Duration = Duration::from_millis(500);

/// How often the cluster is notified that the directory is up to date.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) fn follow(
    globals: &GlobalFlags,
    directory: &Path,
    spec: &Backup,
    keep: &Keep,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let folder = BackupDirectory::take(directory)?;
    let mut client = CliNodeClient::lasting(globals)?;
    let failed = |error| unwritable(directory, &error);
    let unix_ms = millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let mut follower =
        Follower::open(folder, spec.clone(), keep.clone(), unix_ms).map_err(failed)?;
    let (origin, mut reported, mut last_error_code) = (Instant::now(), None::<Instant>, None);
    loop {
        let begun = Instant::now();
        let stepped = follower.step(Time(begun - origin), &mut |it| call(&mut client, spec, it));
        follower.notices().for_each(|notice| output.note(&notice.to_string()));
        match stepped.map_err(|error| explain(error, directory)) {
            Ok(()) => {
                last_error_code.take().inspect(|_| output.note("the backup is up to date again"));
                if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                    let until_ms = report(&mut client, spec);
                    let until_ms = until_ms.map(|it| it.saturating_sub(millis(begun.elapsed())));
                    until_ms.map_or(Ok(()), |it| follower.confirm(it)).map_err(failed)?;
                    reported = Some(Instant::now());
                }
            }
            Err(error) if is_temporary(&error, &client) => {
                if last_error_code.replace(error.code) != Some(error.code) {
                    output.note(&format!("{error}; trying again"));
                }
                client.leave();
                // A node in broadcast mode forgets the last backup when it restarts.
                reported = None;
            }
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::UnknownOp) => {
                let hint = "version 0.1 does not support --follow; use distdbctl backup FILE";
                return Err(error.with_hint(hint));
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(PAUSE);
    }
}

fn call(client: &mut CliNodeClient, spec: &Backup, request: Request) -> Result<Answer, CliError> {
    match piece(client, request) {
        Err(it) if it.code == CliErrorCode::Node(ErrorCode::Compacted) => Ok(Answer::Compacted),
        Err(it) if it.code == CliErrorCode::Node(ErrorCode::Behind) && spec.is_linearizable() => {
            Ok(Answer::Behind)
        }
        Err(it) if it.code == CliErrorCode::Node(ErrorCode::Behind) => {
            Err(it
                .with_hint("if the node was rolled back to an older copy, run this without --read"))
        }
        outcome => outcome.map(Answer::Piece),
    }
}

fn is_temporary(error: &CliError, client: &CliNodeClient) -> bool {
    let is_over = error.code == CliErrorCode::Node(ErrorCode::NotFound);
    is_over || client.may_pass(error, Patience::Lasting)
}

fn explain(error: FollowError<CliError>, directory: &Path) -> CliError {
    match error {
        FollowError::Node(error) => error,
        FollowError::Disk(error) => unwritable(directory, &error),
        FollowError::Unreadable(error) => unreadable(directory, &error),
        FollowError::Foreign(newest) => {
            let message = format!(
                "{} has backups up to revision {newest}, which are not part of this cluster's \
                 history",
                directory.display(),
            );
            let hint = "if it is a new cluster, restore the backup, or use another directory";
            CliError::new(LocalErrorCode::Configuration, message).with_hint(hint)
        }
    }
}
