//! Records which keys in raft mode change at which revisions, on a daemon of data format 2.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable};
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};

use crate::cmd::cluster::backup::format2::bulk::LegacyBackupConnection;
use crate::error::CliError;

/// A put or delete of a key in raft mode, as seen by a watch during the backup of a version 0.1
/// daemon.
pub(super) struct RecordedKeyChange {
    pub(super) revision: u64,
    pub(super) kind: EventKind,
    /// The sequence number of this change, in order of arrival from the daemon. It breaks ties
    /// between changes that have the same revision.
    position: usize,
}

/// Records the changes of all keys in raft mode, through watches on a dedicated connection.
pub(super) struct BackupChangeRecorder {
    daemon: LegacyBackupConnection,
    watches: Watches,
    /// The last revision whose changes are recorded: the revision that the backup will have. It is
    /// `u64::MAX` until that is known.
    last: u64,
    /// The revision from which the recorded changes are complete. It rises if the daemon compacts
    /// history that the watches have not delivered yet.
    pub(super) floor: u64,
    pub(super) of_keys: BTreeMap<Key, Vec<RecordedKeyChange>>,
    count: usize,
}

impl BackupChangeRecorder {
    /// The backup reads past changes through watches. If no event arrives for this long, the
    /// watches have probably delivered all of the history.
    const QUIET: Duration = Duration::from_millis(50);

    /// Starts recording the changes of all keys in raft mode, from the revision `floor` on.
    ///
    /// One watch of all keys may not be enough: a watch delivers these changes only if its own
    /// prefix is in raft mode. So this opens a watch for each outermost prefix in raft mode.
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

    /// Records the changes that the watches have already received, without waiting for more. It
    /// runs for at most [`Self::QUIET`], because under load new changes never stop arriving.
    pub(super) fn take_ready(&mut self) -> Result<(), CliError> {
        let until = Instant::now() + Self::QUIET;
        while self.take(Instant::now())? && Instant::now() < until {}
        Ok(())
    }

    /// Ends the recording at the revision `last`: waits until the watches have delivered all
    /// changes up to it, closes them, and discards the recorded changes after it.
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
            all.retain(|change| change.revision <= last);
            !all.is_empty()
        });
        Ok(())
    }

    /// Waits for the next watch event, and records the key changes in it. Returns `false` if no
    /// event arrives before `until`.
    fn take(&mut self, until: Instant) -> Result<bool, CliError> {
        let event = self.daemon.client.next_event(&mut self.watches, until)?;
        self.floor = self.floor.max(self.watches.skipped_to());
        let Some(event) = event else { return Ok(false) };
        match event {
            Event::Changes(_, changes) => self.note(changes.events),
            Event::Interrupted(error) => return Err(error.into()),
            Event::Begun(..)
            | Event::Omitted(..)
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

    /// Counts the key changes that the watches have delivered, up to and including the revision
    /// `last`.
    pub(super) fn count_until(&self, last: u64) -> u64 {
        self.of_keys.values().flatten().filter(|change| change.revision <= last).count() as u64
    }

    /// Counts the distinct revisions among the key changes that the watches have delivered.
    pub(super) fn count_revisions(&self) -> u64 {
        self.of_keys.values().flatten().map(|change| change.revision).collect::<BTreeSet<_>>().len()
            as u64
    }

    /// Returns a sort key for the change of `key` at `revision`. If a revision changed several
    /// keys, sorting by it gives the order in which the watches delivered those changes.
    pub(super) fn position(&self, key: &Key, revision: u64) -> usize {
        let all = &self.of_keys[key];
        all.binary_search_by_key(&revision, |change| change.revision)
            .map_or(0, |at| all[at].position)
    }
}
