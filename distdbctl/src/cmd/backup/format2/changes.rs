//! Records which keys in raft mode change at which revisions, on a daemon of data format 2.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use common::key::Key;
use common::modes::{Mode, ModeTable};
use common::ops::Id;
use common::ops::admin::{Cancel, Watch};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::request::Request;
use common::ops::watching::EventKind;
use distdb_client::raw::{Channel, Lost};
use serde::Deserialize;

use crate::cmd::backup::format2::bulk::Bulk;
use crate::term::client::decode;
use crate::term::problem::Problem;

/// What is needed of any line on the connection of the watches.
#[derive(Deserialize)]
struct Line {
    id: Option<u64>,
    error: Option<Failure>,
    #[serde(default)]
    events: Vec<Event>,
    resume: Option<u64>,
}

#[derive(Deserialize)]
struct Event {
    key: Key,
    #[serde(rename = "type")]
    kind: EventKind,
    revision: u64,
}

/// A change of a key in raft mode.
pub(super) struct Noted {
    pub(super) revision: u64,
    pub(super) kind: EventKind,
    /// Orders the changes of one revision.
    position: usize,
}

/// The changes of all keys in raft mode, from watches on a connection of their own.
pub(super) struct Changes {
    daemon: Bulk,
    /// The prefixes whose watches have not ended, by the watches' ids.
    running: BTreeMap<u64, String>,
    /// The last revision that is wanted, once it is known.
    last: Option<u64>,
    /// No change from this revision on was missed.
    pub(super) floor: u64,
    pub(super) of_keys: BTreeMap<Key, Vec<Noted>>,
    count: usize,
}

impl Changes {
    /// Watches that are silent for this long have probably sent everything.
    const QUIET: Duration = Duration::from_millis(50);

    /// The id of `cancel`, which no watch has.
    const CANCEL: u64 = u64::MAX;

    /// A watch gets the changes of raft mode only if its prefix is in that mode, and then all.
    pub(super) fn begin(other: &Bulk, modes: &ModeTable, floor: u64) -> Result<Self, Problem> {
        let mut prefixes: Vec<String> = Vec::new();
        for (prefix, _) in modes.rows().iter().filter(|(_, rule)| rule.mode() == Mode::Raft) {
            if !prefixes.last().is_some_and(|last| prefix.starts_with(last)) {
                prefixes.push(prefix.clone());
            }
        }
        let (daemon, running) = (Bulk::open(&other.client)?, (0..).zip(prefixes).collect());
        let mut changes =
            Self { daemon, running, last: None, floor, of_keys: BTreeMap::new(), count: 0 };
        (0..changes.running.len() as u64).try_for_each(|id| changes.watch(id, floor))?;
        Ok(changes)
    }

    fn watch(&mut self, id: u64, from: u64) -> Result<(), Problem> {
        let prefix = self.running.get(&id).ok_or_else(decode::contradictory)?;
        let watch = Watch { from: Some(from), ..Watch::new(Selection::Prefix(prefix.clone())) };
        self.daemon.send([(id, Request::Watch(watch))])
    }

    /// Reads the lines that have come, but not for long: under load they never end.
    pub(super) fn take_ready(&mut self) -> Result<(), Problem> {
        let until = Instant::now() + Self::QUIET;
        while Instant::now() < until
            && let Some(line) = self.daemon.client.receive_ready()?
        {
            self.take(&line)?;
        }
        Ok(())
    }

    /// Reads all changes up to a revision, and forgets later ones. A watch that is cancelled tells
    /// how far it has got, and is resumed if that is not far enough.
    pub(super) fn end_at(&mut self, last: u64) -> Result<(), Problem> {
        self.last = Some(last);
        while !self.running.is_empty() {
            match self.daemon.connection()?.receive(Some(Instant::now() + Self::QUIET)) {
                Ok(line) => self.take(&line)?,
                Err(Lost::TimedOut) => {
                    self.cancel(self.running.keys().copied().collect())?;
                    let line = self.daemon.receive()?;
                    self.take(&line)?;
                }
                Err(lost) => return Err(self.daemon.client.lose(lost)),
            }
        }
        self.of_keys.retain(|_, all| {
            all.retain(|it| it.revision <= last);
            !all.is_empty()
        });
        Ok(())
    }

    fn cancel(&mut self, ids: Vec<u64>) -> Result<(), Problem> {
        let cancel = |id| (Self::CANCEL, Request::Cancel(Cancel::new(Id::Unsigned(id))));
        self.daemon.send(ids.into_iter().map(cancel))
    }

    fn take(&mut self, line: &[u8]) -> Result<(), Problem> {
        let Line { id, error, events, resume } =
            serde_json::from_slice(line).map_err(|it| decode::unreadable(&it))?;
        let Some(id) = id else {
            return Err(error.map_or_else(decode::contradictory, Problem::from));
        };
        if !self.running.contains_key(&id) {
            return Ok(());
        }
        let reached = events.last().map(|it| it.revision).or(resume);
        for Event { key, kind, revision } in events {
            self.of_keys.entry(key).or_default().push(Noted {
                revision,
                kind,
                position: self.count,
            });
            self.count += 1;
        }
        if self.last.zip(reached).is_some_and(|(last, reached)| reached > last) {
            self.running.remove(&id);
            return self.cancel(vec![id]);
        }
        match (error, resume) {
            (Some(Failure { floor: Some(floor), .. }), _) => {
                self.floor = self.floor.max(floor.get());
                self.watch(id, floor.get())
            }
            (None | Some(Failure { code: ErrorCode::SlowConsumer, .. }), Some(from)) => {
                self.watch(id, from)
            }
            (Some(failure), _) => Err(failure.into()),
            (None, None) => Ok(()),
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
