//! The directory of a continuous backup. It holds *chains*, each of which is a full backup and a
//! file of the changes after it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use distdb_protocol::time::{millis, show_unix_ms};
use serde::{Deserialize, Serialize};

#[cfg(test)]
use crate::backup::retention::{self, ClockReadings};

/// Identifies a full backup and the changes after it, by the revision and time of that backup.
/// Chains are ordered by revision first, because clocks may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    pub revision: u64,
    pub unix_ms: u64,
}

impl Chain {
    /// Finds the backup chains among the file names of a backup directory, oldest first. A chain is
    /// a full backup and the changes after it.
    ///
    /// After a rollback of the cluster, outdated chains are moved to a subdirectory. A tool that
    /// copies the directory but never deletes then has them in both places. So a chain is omitted
    /// if `files` also lists it as `SUBDIRECTORY/FILE`.
    pub fn among(files: impl Iterator<Item = String>) -> Vec<Self> {
        Self::with_any(&["backup"], &files.collect::<Vec<_>>())
    }

    /// Lists the backups that have a `.backup` or a `.changes` file among the names in `files`.
    ///
    /// Unlike [`Self::among`], it includes a backup whose full `.backup` file is lost, so that the
    /// caller can report the loss.
    pub fn traces_among(files: &[String]) -> Vec<Self> {
        Self::with_any(&["backup", "changes"], files)
    }

    /// Finds the backup chains for which `files` has a name with one of the extensions in
    /// `endings`.
    pub(super) fn with_any(endings: &[&str], files: &[String]) -> Vec<Self> {
        let called =
            |file: &str| endings.iter().find_map(|ending| Self::from_file_name(file, ending));
        let moved =
            files.iter().filter_map(|file| Self::from_file_name(file.split_once('/')?.1, "backup"));
        let moved: BTreeSet<_> = moved.collect();
        let all: BTreeSet<_> = files.iter().filter_map(|file| called(file)).collect();
        all.difference(&moved).copied().collect()
    }

    /// Lists the files of a backup directory, as input for [`Self::among`]. Outdated backups in
    /// `*.replaced` subdirectories are included as `SUBDIRECTORY/FILE`. `read(name)` must list that
    /// subdirectory, and `read("")` the directory itself.
    ///
    /// # Errors
    ///
    /// Fails if `read` fails.
    pub fn list(read: impl Fn(&str) -> io::Result<Vec<String>>) -> io::Result<Vec<String>> {
        let mut names = read("")?;
        for aside in
            names.clone().iter().filter(|name| Self::from_file_name(name, "replaced").is_some())
        {
            let files = read(aside)
                .map_err(|error| io::Error::new(error.kind(), format!("{aside}: {error}")))?;
            names.extend(files.iter().map(|file| format!("{aside}/{file}")));
        }
        Ok(names)
    }

    fn from_file_name(file: &str, ending: &str) -> Option<Self> {
        let (time, revision) = file.rsplit_once('.')?.0.split_once('_')?;
        let (day, hour) = time.split_once('T')?;
        let time = humantime::parse_rfc3339(&format!("{day}T{}", hour.replace('-', ":"))).ok()?;
        let unix_ms = millis(time.duration_since(UNIX_EPOCH).ok()?);
        Some(Self { revision: revision.parse().ok()?, unix_ms })
            .filter(|chain| chain.file(ending) == file)
    }

    /// The file name of the chain's full backup.
    pub fn full(self) -> String {
        self.file("backup")
    }

    /// The name of the `.changes` file, which holds the incremental backups after this full backup.
    pub fn changes(self) -> String {
        self.file("changes")
    }

    /// The name of the progress file of `backup --follow` for this backup chain. The file holds a
    /// [`BackupChainProgress`].
    pub(super) fn note(self) -> String {
        self.file("followed")
    }

    /// The names of the backup chain's files, in the order in which to delete them: progress file,
    /// incremental changes, full backup. If the deletion is interrupted, the remaining files still
    /// form a valid backup.
    pub(super) fn files(self) -> [String; 3] {
        [self.note(), self.changes(), self.full()]
    }

    /// The name of the subdirectory for the backups that this full backup makes outdated.
    ///
    /// Suppose the cluster is rolled back to an older copy of its data. Earlier backups then hold
    /// revisions that the cluster has lost. The next full backup moves them to this subdirectory.
    pub(super) fn replaced(self) -> String {
        self.file("replaced")
    }

    /// Builds a backup's file name, `TIME_REVISION.ending`. The time has dashes instead of colons,
    /// which some network shares refuse.
    fn file(self, ending: &str) -> String {
        format!("{}_{}.{ending}", show_unix_ms(self.unix_ms).replace(':', "-"), self.revision)
    }
}

/// The progress of `backup --follow` on one backup chain (a full backup and the changes after it).
/// It is stored as one line of JSON in a `.followed` file beside the backup. Backups written by
/// distdb 0.2.0 have no such file.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct BackupChainProgress {
    /// The length of the `.changes` file, which holds the incremental backups, when this progress
    /// was recorded.
    pub(super) bytes: u64,
    /// The time, by the leader's clock, up to which the backup is known to have all of the
    /// cluster's changes.
    pub(super) until_ms: u64,
    /// Whether the cluster was rolled back to an older copy of its data after these backups were
    /// written.
    pub(super) is_replaced: bool,
    /// When the full backup was taken, by the clock of the machine that runs `backup --follow`.
    /// `None` if that clock agreed with the leader's.
    ///
    /// A backup expires only once it is too old by both clocks. So one wrong clock can't get it
    /// deleted early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) own_ms: Option<u64>,
}

/// The size limit for reading a progress file of `backup --follow`. A valid one is far shorter.
const NOTE_BYTES_MAX: u64 = 4_096;

impl BackupChainProgress {
    /// Reads the progress that `backup --follow` has recorded for `chain`. Returns the default if
    /// the progress file is missing or unreadable.
    pub(super) fn of<R: Read>(chain: Chain, open: &impl Fn(&str) -> io::Result<R>) -> Self {
        let mut bytes = Vec::new();
        let read =
            open(&chain.note()).and_then(|file| file.take(NOTE_BYTES_MAX).read_to_end(&mut bytes));
        read.ok().and_then(|_| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        (serde_json::to_string(&self).expect("numbers serialize") + "\n").into_bytes()
    }
}

/// A retention policy for a continuous backup: a list of `AGE:INTERVAL` pairs, youngest first.
///
/// For example, `24h:1h,30d:1d` takes a full backup every hour, and can restore every moment of the
/// last 24 hours. Beyond that, it keeps one state per day, up to an age of 30 days.
///
/// Invariants: there is at least one pair; the ages increase; no interval is zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keep(Vec<(Duration, Duration)>);

impl FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let span = |text: &str| {
            let (age, step) = text.split_once(':')?;
            let [age, step] = [age, step].map(|duration| humantime::parse_duration(duration).ok());
            age.zip(step).filter(|(age, step)| (Duration::from_secs(1)..=*age).contains(step))
        };
        let spans: Option<Vec<_>> = text.split(',').map(span).collect();
        let spans = spans.filter(|spans| spans.is_sorted_by(|one, next| one.0 < next.0));
        spans.map(Self).ok_or("expected AGE:STEP,... with increasing ages, such as 24h:1h,30d:1d")
    }
}

impl Keep {
    /// The interval at which `backup --follow` takes full backups.
    pub fn step(&self) -> Duration {
        self.0[0].1
    }

    /// Returns the backup chains that the retention policy no longer needs, oldest first. A chain
    /// (a full backup and its later changes) begins to age only when the next chain starts. So the
    /// newest chain is always kept.
    #[cfg(test)]
    pub(crate) fn surplus(&self, chains: &[Chain], now_ms: u64) -> Vec<Chain> {
        let starts: Vec<_> =
            chains.iter().map(|chain| ClockReadings::new(chain.unix_ms, None)).collect();
        let surplus = retention::surplus(self, &starts, ClockReadings::new(now_ms, None));
        surplus.into_iter().map(|at| chains[at]).collect()
    }

    /// The policy as `(age, interval)` pairs. Each means: keep one state per `interval`, until it
    /// is `age` old.
    pub(super) fn spans(&self) -> &[(Duration, Duration)] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unreadable_subdirectory_names_it() {
        let aside = Chain { revision: 7, unix_ms: 0 }.file("replaced");
        let listed = Chain::list(|subdirectory| match subdirectory {
            "" => Ok(vec![aside.clone()]),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        });
        let error = listed.expect_err("it is unreadable");
        assert_eq!(error.to_string(), format!("{aside}: permission denied"));
    }
}
