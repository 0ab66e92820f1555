//! Records which keys in raft mode change at which revisions, on a daemon of data format 2.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use common::client::watch::{Event, Watches};
use common::key::Key;
use common::modes::{Mode, ModeTable};
use common::ops::admin::Watch;
use common::ops::keys::Selection;
use common::ops::request::Request;
use common::ops::watching::{EventKind, WatchEvent};
use distdb_client::raw::Clock;

use crate::cmd::cluster::backup::format2::bulk::LegacyBackupConnection;
use crate::term::error::CliError;

/// A change of a key in raft mode.
pub(super) struct RecordedKeyChange {
    pub(super) revision: u64,
    pub(super) kind: EventKind,
    /// Orders the changes of one revision.
    position: usize,
}

/// The changes of all keys in raft mode, from watches on a connection of their own.
pub(super) struct BackupChangeRecorder {
    daemon: LegacyBackupConnection,
    watches: Watches,
    /// The last revision that is wanted.
    last: u64,
    /// No change from this revision on was missed.
    pub(super) floor: u64,
    pub(super) of_keys: BTreeMap<Key, Vec<RecordedKeyChange>>,
    count: usize,
}

impl BackupChangeRecorder {
    /// Watches that are silent for this long have probably sent everything.
    const QUIET: Duration = Duration::from_millis(50);

    /// A watch gets the changes of raft mode only if its prefix is in that mode, and then all.
    pub(super) fn begin(
        other: &LegacyBackupConnection,
        modes: &ModeTable,
        floor: u64,
    ) -> Result<Self, CliError> {
        let mut prefixes: Vec<String> = Vec::new();
        for (prefix, _) in modes.rows().iter().filter(|(_, rule)| rule.mode() == Mode::Raft) {
            if !prefixes.last().is_some_and(|last| prefix.starts_with(last)) {
                prefixes.push(prefix.clone());
            }
        }
        let daemon = LegacyBackupConnection::open(&other.client)?;
        let watch = |prefix| Watch { from: Some(floor), ..Watch::new(Selection::Prefix(prefix)) };
        let requests = prefixes.into_iter().map(watch).map(Request::Watch).collect();
        let policy = daemon.client.policy();
        let watches = Watches::replay(Clock::Monotonic.now(), requests, policy);
        let mut changes =
            Self { daemon, watches, last: u64::MAX, floor, of_keys: BTreeMap::new(), count: 0 };
        changes.take_ready().map(|()| changes)
    }

    /// Takes the changes that have come, but not for long: under load they never end.
    pub(super) fn take_ready(&mut self) -> Result<(), CliError> {
        let until = Instant::now() + Self::QUIET;
        while self.take(Instant::now())? && Instant::now() < until {}
        Ok(())
    }

    /// Takes all changes up to a revision, and forgets later ones.
    pub(super) fn end_at(&mut self, last: u64) -> Result<(), CliError> {
        self.last = last;
        let mut quiet_at = Instant::now() + Self::QUIET;
        while !self.watches.has_delivered(last) {
            let before = self.count;
            self.take(quiet_at)?;
            let is_quiet = self.count == before && Instant::now() >= quiet_at;
            if is_quiet {
                self.watches.ask_for_positions(Clock::Monotonic.now());
            }
            if is_quiet || self.count > before {
                quiet_at = Instant::now() + Self::QUIET;
            }
        }
        self.daemon.client.leave();
        self.of_keys.retain(|_, all| {
            all.retain(|it| it.revision <= last);
            !all.is_empty()
        });
        Ok(())
    }

    /// Takes the next event of the watches. Returns whether there was one `until` then.
    fn take(&mut self, until: Instant) -> Result<bool, CliError> {
        let event = self.daemon.client.next_event(&mut self.watches, until)?;
        self.floor = self.floor.max(self.watches.skipped_to());
        let Some(event) = event else { return Ok(false) };
        match event {
            Event::Changes(_, changes) => self.note(changes.events),
            Event::Interrupted(error) => return Err(error.into()),
            Event::Begun(..)
            | Event::Progress(..)
            | Event::Behind(..)
            | Event::Silent
            | Event::Responding => {}
        }
        Ok(true)
    }

    fn note(&mut self, events: Vec<WatchEvent>) {
        for WatchEvent { key, kind, revision, .. } in events {
            if revision <= self.last {
                let noted = RecordedKeyChange { revision, kind, position: self.count };
                self.of_keys.entry(key).or_default().push(noted);
                self.count += 1;
            }
        }
    }

    /// The number of changes up to a revision.
    pub(super) fn count_until(&self, last: u64) -> u64 {
        self.of_keys.values().flatten().filter(|it| it.revision <= last).count() as u64
    }

    /// The number of revisions that have a change.
    pub(super) fn count_revisions(&self) -> u64 {
        self.of_keys.values().flatten().map(|it| it.revision).collect::<BTreeSet<_>>().len() as u64
    }

    /// Where a change stands among those of its revision.
    pub(super) fn position(&self, key: &Key, revision: u64) -> usize {
        let all = &self.of_keys[key];
        all.binary_search_by_key(&revision, |it| it.revision).map_or(0, |at| all[at].position)
    }
}
