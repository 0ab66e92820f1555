//! The directory of a continuous backup: chains of a full section and the changes after it.

use std::io::{self, Read};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use crate::backup::format::BackupError;
use crate::backup::restore::reaches;
use crate::backup::{Restored, restore};
use crate::ops::keys::Moment;
use crate::time::{millis, show_unix_ms};

/// A full backup and its changes. Ordered by revision: clocks may be wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    pub revision: u64,
    pub unix_ms: u64,
}

impl Chain {
    /// The chains among the names of a directory's files, the oldest first.
    pub fn among(files: impl Iterator<Item = String>) -> Vec<Self> {
        let mut chains: Vec<_> = files.filter_map(|file| Self::called(&file)).collect();
        chains.sort_unstable();
        chains
    }

    fn called(file: &str) -> Option<Self> {
        let (time, revision) = file.strip_suffix(".backup")?.split_once('_')?;
        let (day, hour) = time.split_once('T')?;
        let time = humantime::parse_rfc3339(&format!("{day}T{}", hour.replace('-', ":"))).ok()?;
        let unix_ms = millis(time.duration_since(UNIX_EPOCH).ok()?);
        Some(Self { revision: revision.parse().ok()?, unix_ms }).filter(|it| it.full() == file)
    }

    /// The name of the full backup.
    pub fn full(self) -> String {
        self.file("backup")
    }

    /// The name of the changes.
    pub fn changes(self) -> String {
        self.file("changes")
    }

    /// Without colons, which some shares refuse.
    fn file(self, ending: &str) -> String {
        format!("{}_{}.{ending}", show_unix_ms(self.unix_ms).replace(':', "-"), self.revision)
    }
}

/// Restores a moment, or the newest, from the chains of a directory.
///
/// # Errors
///
/// [`BackupError`], also if `open` fails.
pub fn restore_from<R: Read>(
    chains: &[Chain],
    until: Option<Moment>,
    open: impl Fn(&str) -> io::Result<R>,
) -> Result<Restored, BackupError> {
    let is_before = |it: &&Chain| until.is_none_or(|until| reaches(until, it.revision, it.unix_ms));
    let chain = chains.iter().rfind(is_before).or(chains.first());
    let chain = chain.ok_or_else(|| BackupError::Missing("it has no backup".to_owned()))?;
    let full = open(&chain.full())?;
    let mut restored = match open(&chain.changes()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => restore(full, io::empty(), until),
        changes => restore(full, changes?, until),
    }?;
    let (next, end) = (chains.iter().find(|it| *it > chain), restored.reached);
    restored.is_before_gap = matches!(until, Some(Moment::UnixMs(_)))
        && restored.contents.state.revision == end
        && next.is_some_and(|next| next.revision > end);
    restored.reached = chains.iter().map(|it| it.revision).fold(restored.reached, u64::max);
    Ok(restored)
}

/// How long backups are kept: spans of age, the youngest first, each with the time between two full
/// backups. Within the first span, changes are kept as well.
///
/// Invariant: there is a span; ages increase; no step is zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keep(Vec<(Duration, Duration)>);

/// What is to be removed of a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Surplus {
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
        spans.map(Self).ok_or("expected AGE:STEP,... with rising ages, such as 24h:1h,30d:1d")
    }
}

impl Keep {
    /// The time between two new full backups.
    pub fn step(&self) -> Duration {
        self.0[0].1
    }

    /// What is too much, the oldest first. A chain ends where the next begins, so the newest stays.
    pub fn surplus(&self, chains: &[Chain], now_ms: u64) -> Vec<(Chain, Surplus)> {
        let (mut surplus, mut last) = (Vec::new(), None);
        for (chain, next) in chains.iter().zip(chains.iter().skip(1)) {
            let age = Duration::from_millis(now_ms.saturating_sub(next.unix_ms));
            let span = self.0.iter().position(|(age_max, _)| age <= *age_max);
            // Steps are counted from 1970, so the same chain stays the first of its step.
            let step = span.map(|span| (span, chain.unix_ms / millis(self.0[span].1)));
            match step {
                Some((0, _)) => {}
                Some(_) if step != last => surplus.push((*chain, Surplus::Changes)),
                Some(_) | None => surplus.push((*chain, Surplus::All)),
            }
            last = step;
        }
        surplus
    }
}
