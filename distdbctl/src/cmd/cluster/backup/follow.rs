//! `backup --follow`: drives a [`Follower`] with a connection, a directory and a clock.
//!
//! A node retains the changes that the backup still needs only while the backup's connection stays
//! open. So if a node is merely slow, this module waits for it instead of reconnecting.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use distdb_protocol::client::Patience;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::backup::Backup;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::Served;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::{MemberProgress, Status};
use distdb_protocol::time::{Time, millis};
use distdb_store::backup::directory::Keep;
use distdb_store::backup::follow::{Answer, FollowError, Follower, Notice};

use crate::cmd::cluster::backup::directory::BackupDirectory;
use crate::cmd::cluster::backup::inspect::unreadable;
use crate::cmd::cluster::backup::pieces;
use crate::cmd::cluster::backup::report;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::files::atomic_file::unwritable;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// How long `backup --follow` sleeps between two fetches of new changes. If the whole cluster is
/// lost, the writes made during the last such pause are not in the backup.
const PAUSE: Duration = Duration::from_millis(500);

/// How often `backup --follow` tells the cluster that the backup is up to date.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The upper limit for the request timeout of `backup --follow`, as a multiple of `--timeout`. The
/// timeout doubles each time a request to a slow node fails.
const TIMEOUT_FACTOR_MAX: u32 = 64;

/// How long `backup --follow` keeps waiting after a request's timeout, if there is no other node to
/// switch to. A node may need this long to encode the changes of a large delete.
const GRACE: Duration = Duration::from_secs(60);

/// The connection to the node from which `backup --follow` fetches the data.
struct FollowedNode {
    client: CliNodeClient,
    timeout_factor: u32,
}

pub(super) fn follow(
    globals: &GlobalFlags,
    directory: &Path,
    spec: &Backup,
    keep: &Keep,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let folder = BackupDirectory::take(directory)?;
    let client = CliNodeClient::lasting(globals)?;
    let mut node = FollowedNode { client, timeout_factor: 1 };
    let failed = |error| unwritable(directory, &error);
    let unix_ms = || millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let mut follower =
        Follower::open(folder, spec.clone(), keep.clone(), unix_ms()).map_err(failed)?;
    let origin = Instant::now();
    let mut reported = None::<Instant>;
    let mut last_error_code = None;
    let mut failing_since = None;
    loop {
        let begun = Instant::now();
        follower.set_clock(unix_ms());
        let stepped = follower.step(Time(begun - origin), &mut |request| node.call(spec, request));
        // Suppress false clock-skew warnings. The node reads its clock some time after we read
        // ours, so a slow request looks like skew. Ignore a skew that is no larger than the time
        // the request took.
        let took = begun.elapsed();
        let is_explained_by_delay = |notice: &Notice| {
            let Notice::Clocks(ms) = notice else { return false };
            Duration::from_millis(*ms) <= took
        };
        for notice in follower.notices().filter(|notice| !is_explained_by_delay(notice)) {
            output.note(&notice.to_string());
        }
        match stepped.map_err(|error| explain(error, directory)) {
            Ok(()) => {
                failing_since = None;
                node.timeout_factor = 1;
                last_error_code.take().inspect(|_| output.note("the backup is up to date again"));
                if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                    let until_ms = report(&mut node.client, spec);
                    let until_ms =
                        until_ms.map(|leader_ms| leader_ms.saturating_sub(millis(begun.elapsed())));
                    until_ms
                        .map_or(Ok(()), |until_ms| follower.confirm(until_ms))
                        .map_err(failed)?;
                    reported = Some(Instant::now());
                }
            }
            Err(error) if is_temporary(&error, &node.client) => {
                // Report only errors that last, so that a failover or a restart prints nothing.
                let has_lasted =
                    failing_since.get_or_insert(begun).elapsed() + PAUSE >= globals.timeout;
                if has_lasted && last_error_code.replace(error.code) != Some(error.code) {
                    output.note(&format!("{error}; trying again"));
                }
                node.on_error(&error);
                // Don't wait for `REPORT_INTERVAL` before next telling the cluster that the backup
                // is up to date. The error may have been a restart, and a node in broadcast mode
                // forgets the time of the last backup when it restarts.
                reported = None;
            }
            Err(error) => return Err(error),
        }
        std::thread::sleep(PAUSE);
    }
}

impl FollowedNode {
    fn call(&mut self, spec: &Backup, request: Request) -> Result<Answer, CliError> {
        let Self { client, timeout_factor } = self;
        client.connect(Awaits::Known, client.deadline())?;
        let timeout = client.timeout().saturating_mul(*timeout_factor);
        let grace = if client.policy().has_others { client.timeout() } else { GRACE };
        let (header, outcome) = pieces::request(client, request, (timeout, grace))?;
        // The error `Behind` has two meanings. If the node completed a linearizable read, it was up
        // to date, so the cluster's data really is older than the backup. If it did not, the node
        // may just have failed to catch up in time.
        let is_certain = header.served == Some(Served::Linearizable);
        match outcome {
            Err(failure) if failure.code == ErrorCode::Compacted => Ok(Answer::Compacted),
            Err(failure) if failure.code == ErrorCode::Behind && is_certain => Ok(Answer::Behind),
            Err(failure) if failure.code == ErrorCode::Behind && !spec.is_linearizable() => {
                let hint = "if the node was rolled back to an older copy, run this without --read";
                Err(failure.with_hint(hint).into())
            }
            outcome => Ok(Answer::Piece(outcome?)),
        }
    }

    /// After a failed request, either doubles the timeout or reconnects (to another node, if there
    /// is one).
    ///
    /// It doubles the timeout if the node answered "not ready", "no leader" or the like, and
    /// waiting is worthwhile: the node is catching up, or there is no other node.
    fn on_error(&mut self, error: &CliError) {
        use ErrorCode::{Behind, NoLeader, NoQuorum, NotReady};
        let is_slow =
            matches!(error.code, CliErrorCode::Node(Behind | NoLeader | NoQuorum | NotReady));
        if is_slow && (!self.client.policy().has_others || self.is_catching_up()) {
            self.timeout_factor = TIMEOUT_FACTOR_MAX.min(self.timeout_factor * 2);
        } else {
            self.client.leave();
            self.timeout_factor = 1;
        }
    }

    fn is_catching_up(&mut self) -> bool {
        let line = self.client.call_once(&Call::new(Request::Status), self.client.deadline());
        line.and_then(|line| decode::result::<Status>(&line)).is_ok_and(|status| {
            status.leader.is_some()
                && status.progress.is_some_and(|progress| progress < MemberProgress::Stalled)
        })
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
