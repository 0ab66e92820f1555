//! The directory of a continuous backup. It holds chains: a full section and the changes after it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::backup::format::BackupError;
use crate::backup::retention::{self, ClockReadings};
use crate::backup::timeline::Damage;
use crate::backup::{RestoreError, Restored, restore_moment};
use crate::ops::keys::Moment;
use crate::time::{millis, show_unix_ms};

/// A full backup and its changes. Ordered by revision: clocks may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    pub revision: u64,
    pub unix_ms: u64,
}

impl Chain {
    /// The chains among the names of a directory's files, the oldest first. A copy of the directory
    /// may still have chains that were moved to a subdirectory; they don't count if its files are
    /// among the names, as `SUBDIRECTORY/FILE`.
    pub fn among(files: impl Iterator<Item = String>) -> Vec<Self> {
        Self::with_any(&["backup"], &files.collect::<Vec<_>>())
    }

    /// Like [`Self::among`], plus chains that have lost their full backup, so that this is noticed.
    pub fn traces_among(files: &[String]) -> Vec<Self> {
        Self::with_any(&["backup", "changes"], files)
    }

    /// The chains that have a file with one of these endings.
    pub(super) fn with_any(endings: &[&str], files: &[String]) -> Vec<Self> {
        let called = |file: &str| endings.iter().find_map(|ending| Self::called(file, ending));
        let moved = files.iter().filter_map(|file| Self::called(file.split_once('/')?.1, "backup"));
        let moved: BTreeSet<_> = moved.collect();
        let all: BTreeSet<_> = files.iter().filter_map(|file| called(file)).collect();
        all.difference(&moved).copied().collect()
    }

    /// The names of a directory's files, and of those that were moved out of the way. `read` lists
    /// a subdirectory, or with an empty name the directory itself.
    ///
    /// # Errors
    ///
    /// Those of `read`.
    pub fn list(read: impl Fn(&str) -> io::Result<Vec<String>>) -> io::Result<Vec<String>> {
        let mut names = read("")?;
        for aside in names.clone().iter().filter(|name| Self::called(name, "replaced").is_some()) {
            let files = read(aside)
                .map_err(|error| io::Error::new(error.kind(), format!("{aside}: {error}")))?;
            names.extend(files.iter().map(|file| format!("{aside}/{file}")));
        }
        Ok(names)
    }

    fn called(file: &str, ending: &str) -> Option<Self> {
        let (time, revision) = file.rsplit_once('.')?.0.split_once('_')?;
        let (day, hour) = time.split_once('T')?;
        let time = humantime::parse_rfc3339(&format!("{day}T{}", hour.replace('-', ":"))).ok()?;
        let unix_ms = millis(time.duration_since(UNIX_EPOCH).ok()?);
        Some(Self { revision: revision.parse().ok()?, unix_ms })
            .filter(|it| it.file(ending) == file)
    }

    /// The name of the full backup.
    pub fn full(self) -> String {
        self.file("backup")
    }

    /// The name of the changes.
    pub fn changes(self) -> String {
        self.file("changes")
    }

    /// The name of the follower's [`BackupChainProgress`].
    pub(super) fn note(self) -> String {
        self.file("followed")
    }

    /// All its files, in an order in which they can be removed without leaving damage.
    pub(super) fn files(self) -> [String; 3] {
        [self.note(), self.changes(), self.full()]
    }

    /// The name of the subdirectory for the chains that this one has replaced.
    pub(super) fn replaced(self) -> String {
        self.file("replaced")
    }

    /// Without colons, which some shares refuse.
    fn file(self, ending: &str) -> String {
        format!("{}_{}.{ending}", show_unix_ms(self.unix_ms).replace(':', "-"), self.revision)
    }
}

/// What the follower knew of a chain when it last looked: a line of JSON. Version 0.2.0 wrote none.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct BackupChainProgress {
    /// The length of its changes.
    pub(super) bytes: u64,
    /// Nothing was changed from their end until this time.
    pub(super) until_ms: u64,
    /// Whether the cluster was put back to an older copy after this chain.
    pub(super) is_replaced: bool,
    /// When the chain began by the follower's clock, if that was not the leader's time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) own_ms: Option<u64>,
}

/// A longer file is not a note.
const NOTE_BYTES_MAX: u64 = 4_096;

impl BackupChainProgress {
    /// The note of a chain; an empty one if it has none that can be read.
    pub(super) fn of<R: Read>(chain: Chain, open: &impl Fn(&str) -> io::Result<R>) -> Self {
        let mut bytes = Vec::new();
        let read =
            open(&chain.note()).and_then(|it| it.take(NOTE_BYTES_MAX).read_to_end(&mut bytes));
        read.ok().and_then(|_| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        (serde_json::to_string(&self).expect("numbers serialize") + "\n").into_bytes()
    }
}

/// Like [`restore_moment`], without its warnings and the name of a damaged file.
///
/// # Errors
///
/// [`BackupError`], also if `open` fails.
pub fn restore_from<R: Read>(
    chains: &[Chain],
    until: Option<Moment>,
    open: impl Fn(&str) -> io::Result<R>,
) -> Result<Restored, BackupError> {
    match restore_moment(chains, until, open) {
        Ok((restored, _)) => Ok(restored),
        Err(RestoreError::Damage(Damage { error, .. }) | RestoreError::Other(error)) => Err(error),
    }
}

/// How long backups are kept: spans of age, the youngest first, each with a step. Of the first
/// span every moment is kept, with a full backup for each step. Of the others, the state at each
/// multiple of the step is kept.
///
/// Invariant: there is a span; ages increase; no step is zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keep(Vec<(Duration, Duration)>);

/// What is to be removed of a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Surplus {
    /// Never returned: the state at a step may be in the changes.
    Changes,
    All,
}

impl FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let span = |text: &str| {
            let (age, step) = text.split_once(':')?;
            let [age, step] = [age, step].map(|it| humantime::parse_duration(it).ok());
            age.zip(step).filter(|(age, step)| (Duration::from_secs(1)..=*age).contains(step))
        };
        let spans: Option<Vec<_>> = text.split(',').map(span).collect();
        let spans = spans.filter(|spans| spans.is_sorted_by(|one, next| one.0 < next.0));
        spans.map(Self).ok_or("expected AGE:STEP,... with increasing ages, such as 24h:1h,30d:1d")
    }
}

impl Keep {
    /// The time between two new full backups.
    pub fn step(&self) -> Duration {
        self.0[0].1
    }

    /// What is too much, the oldest first. A chain ends where the next begins, so the newest stays.
    pub fn surplus(&self, chains: &[Chain], now_ms: u64) -> Vec<(Chain, Surplus)> {
        let starts: Vec<_> = chains.iter().map(|it| ClockReadings::new(it.unix_ms, None)).collect();
        let surplus = retention::surplus(self, &starts, ClockReadings::new(now_ms, None));
        surplus.into_iter().map(|at| (chains[at], Surplus::All)).collect()
    }

    /// The age and the step of each span.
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
