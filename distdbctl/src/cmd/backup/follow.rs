//! `backup --follow`: keeps a directory up to date, whatever crashes meanwhile.
//!
//! A full backup appears by a rename. Changes are appended and synced; what was cut off at their end
//! is removed before the next are. So the directory can be copied or restored at any time.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use common::backup::REVISION_GAP;
use common::backup::directory::{Chain, Keep, Surplus};
use common::identity::ClusterId;
use common::ops::backup::{Backup, BackupMore};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::request::Request;
use common::time::millis;

use crate::args::Globals;
use crate::client::Client;
use crate::client::retry::{Patience, may_pass};
use crate::cmd::backup::look::{chains, end_of, head_of, unreadable};
use crate::cmd::backup::{fetch, report};
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::{Code, OwnCode, Problem};
use crate::replacement::{Replacement, UNFINISHED, sync_name, unwritable};

/// The pause between two sections: what is written within it is lost if all nodes are.
const PAUSE: Duration = Duration::from_millis(500);

/// How often the cluster is told that the directory is up to date.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The most chains that are thinned for each new one. If the clock jumps ahead, all look old.
const THINNED_MAX: usize = 3;

struct Follower<'a> {
    client: Client,
    directory: &'a Path,
    asked: Backup,
    keep: &'a Keep,
    /// `None` if a full backup comes next.
    end: Option<End>,
}

/// The end of the newest chain.
struct End {
    chain: Chain,
    cluster: ClusterId,
    revision: u64,
    /// The length of its changes.
    bytes: u64,
}

pub(super) fn follow(
    globals: &Globals,
    directory: &Path,
    asked: Backup,
    keep: &Keep,
    output: &Output,
) -> Result<Exit, Problem> {
    let _lock = take(directory)?;
    let all = chains(directory).map_err(|error| unwritable(directory, &error))?;
    let end = all.last().copied().and_then(|chain| match end_of(directory, chain) {
        Ok((head, bytes)) => {
            Some(End { chain, cluster: head.cluster, revision: head.revision, bytes })
        }
        Err(error) => {
            output.note(&format!("{}: {error}; beginning with a full backup", chain.full()));
            None
        }
    });
    let mut follower = Follower { client: Client::lasting(globals)?, directory, asked, keep, end };
    // A full disk may have ended the last run.
    follower.thin(&all).map_err(|error| unwritable(directory, &error))?;
    let (mut reported, mut trouble) = (None::<Instant>, None);
    loop {
        match follower.step(output) {
            Ok(()) => {
                trouble.take().inspect(|_| output.note("the backup is up to date again"));
                if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                    report(&mut follower.client, &follower.asked);
                    reported = Some(Instant::now());
                }
            }
            Err(problem) if follower.may_pass(&problem) => {
                if trouble.replace(problem.code) != Some(problem.code) {
                    output.note(&format!("{problem}; trying again"));
                }
                follower.client.leave();
            }
            Err(problem) if problem.code == Code::Node(ErrorCode::UnknownOp) => {
                let hint = "version 0.1 can't be followed, but distdbctl backup FILE works";
                return Err(problem.with_hint(hint));
            }
            Err(problem) => return Err(problem),
        }
        std::thread::sleep(PAUSE);
    }
}

/// Creates and locks the directory, and removes what a crash has left.
fn take(directory: &Path) -> Result<File, Problem> {
    let failed = |error: io::Error| unwritable(directory, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    let lock = File::open(directory).map_err(failed)?;
    // Some shares have no locks.
    if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
        let message = format!("another distdbctl already writes to {}", directory.display());
        return Err(Failure::new(ErrorCode::Busy, message).into());
    }
    for entry in fs::read_dir(directory).map_err(failed)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("full.") && name.ends_with(UNFINISHED) {
            fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    Ok(lock)
}

impl Follower<'_> {
    fn may_pass(&self, problem: &Problem) -> bool {
        let is_over = problem.code == Code::Node(ErrorCode::NotFound);
        is_over || may_pass(problem, Patience::Lasting, &self.client)
    }

    fn step(&mut self, output: &Output) -> Result<(), Problem> {
        self.end.take_if(|end| !self.directory.join(end.chain.full()).exists());
        let Some(end) = &mut self.end else {
            return self.add_full(&Request::Backup(self.asked.clone()));
        };
        let (since, cluster) = (Some(end.revision), Some(end.cluster));
        let asked = Request::Backup(Backup { since, cluster, ..self.asked.clone() });
        match end.append(&mut self.client, &asked, self.directory) {
            Err(problem) if problem.code == Code::Node(ErrorCode::Compacted) => {
                output.note(&format!(
                    "the cluster does not have the changes after revision {}; beginning with a \
                     full backup",
                    end.revision
                ));
                self.end = None;
                return self.step(output);
            }
            outcome => outcome?,
        }
        // Of the same moment as the last changes, so that no revision is missing.
        if end.bytes > 0 && now_ms().abs_diff(end.chain.unix_ms) >= millis(self.keep.step()) {
            self.add_full(&Request::BackupMore(BackupMore { full: true }))?;
        }
        Ok(())
    }

    fn add_full(&mut self, request: &Request) -> Result<(), Problem> {
        let failed = |error: io::Error| unwritable(self.directory, &error);
        let mut file = Replacement::begin(&self.directory.join("full"))?;
        fetch(&mut self.client, request, |bytes| file.write(bytes))?;
        let written = file.unfinished.as_ref().unwrap_or(&file.path);
        let head = head_of(written).map_err(|error| unreadable(written, &error))?;
        let chain = Chain { revision: head.revision, unix_ms: head.unix_ms };
        let mut all = chains(self.directory).map_err(failed)?;
        let newest = all.last().map(|it| match end_of(self.directory, *it) {
            Ok((end, _)) => (end.revision, end.cluster == head.cluster),
            Err(_) => (it.revision, true),
        });
        // Another cluster goes on here only if it was restored.
        let is_stranger = |(revision, is_same): &(u64, bool)| {
            *revision > head.revision || !is_same && head.revision < REVISION_GAP
        };
        if let Some((newest, _)) = newest.filter(is_stranger) {
            let message = format!(
                "{} has backups up to revision {newest}, which this cluster does not continue",
                self.directory.display(),
            );
            let hint = "if it is a new cluster, restore the backup, or use another directory";
            return Err(Problem::new(OwnCode::Configuration, message).with_hint(hint));
        }
        file.path = self.directory.join(chain.full());
        file.finish()?;
        self.end = Some(End { chain, cluster: head.cluster, revision: head.revision, bytes: 0 });
        all.push(chain);
        self.thin(&all).map_err(failed)
    }

    fn thin(&self, chains: &[Chain]) -> io::Result<()> {
        let files = |(chain, surplus): (Chain, Surplus)| {
            let full = (surplus == Surplus::All).then(|| chain.full());
            let files = [chain.changes()].into_iter().chain(full).map(|it| self.directory.join(it));
            Some(files.filter(|file| file.exists()).collect::<Vec<_>>()).filter(|it| !it.is_empty())
        };
        let surplus = self.keep.surplus(chains, now_ms()).into_iter().filter_map(files);
        surplus.take(THINNED_MAX).flatten().try_for_each(fs::remove_file)
    }
}

impl End {
    fn append(
        &mut self,
        client: &mut Client,
        asked: &Request,
        directory: &Path,
    ) -> Result<(), Problem> {
        let path = directory.join(self.chain.changes());
        let failed = |error: io::Error| unwritable(&path, &error);
        let (mut file, mut added) = (None, 0);
        let revision = fetch(client, asked, |bytes| {
            if file.is_none() && !bytes.is_empty() {
                file = Some(open_at(&path, self.bytes).map_err(failed)?);
            }
            added += bytes.len() as u64;
            file.as_mut().map_or(Ok(()), |file| file.write_all(bytes).map_err(failed))
        })?;
        file.map_or(Ok(()), |file| file.sync_data()).map_err(failed)?;
        (self.revision, self.bytes) = (revision, self.bytes + added);
        Ok(())
    }
}

/// Opens changes to append after so many bytes.
fn open_at(path: &Path, bytes: u64) -> io::Result<File> {
    let file = OpenOptions::new().create(bytes == 0).append(true).mode(0o600).open(path)?;
    if file.metadata()?.len() < bytes {
        return Err(io::Error::other("somebody else has shortened it"));
    }
    file.set_len(bytes)?;
    if bytes == 0 { sync_name(path).map(|()| file) } else { Ok(file) }
}

fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
