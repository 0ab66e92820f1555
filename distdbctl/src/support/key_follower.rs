//! Follows the keys of `render` or `exec --restart` from one pass to the next.
//!
//! A pass takes a snapshot, reads what it needs from it, and hands it back. What it has read is
//! watched, and kept as a copy. The next snapshot gets its keys in the first way that applies:
//!
//! 1. From the copy, with the changes that the watches have delivered, up to a revision that all of
//!    them have reached. So a change costs the node only its event, and no transaction shows half.
//!    That is impossible after the watches have begun again, after a change in another mode, and if
//!    a loss of permissions could go unnoticed.
//! 2. With `--or-stale` or `--read stale`: from the node's own state, which needs no majority. If
//!    that is older than the copy, keys in raft mode keep their values.
//! 3. By a linearizable read.

mod change_log;

use std::sync::Arc;
use std::time::{Duration, Instant};

use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::range_watch::Progressed;
use common::ops::status::Hello;

use crate::process::signals::UnixSignalReader;
use crate::support::change_watcher::{ChangeWaitOutcome, KeyChangeWatcher};
use crate::support::job_flags::FirstReadFlags;
use crate::support::key_follower::change_log::ChangeLog;
use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::support::key_snapshot::copy::KeyCopy;
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// How often a node without a majority is asked whether it has one again.
const OFFLINE_PAUSE: Duration = Duration::from_secs(1);

/// How soon another pass follows one that had to leave changes for a watch that lags.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// The keys of the last pass, and their watches.
pub(crate) struct KeyFollower {
    changes: KeyChangeWatcher,
    watched: Vec<Selection>,
    /// Whether access rules may hide keys from us.
    is_limited: bool,
    /// Whether a watch ends if we lose the permission for any key of the copy.
    notices_denials: bool,
    log: ChangeLog,
    /// `None` before the first pass.
    copy: Option<Arc<KeyCopy>>,
    flags: FirstReadFlags,
    /// While passes do without a majority: when to look for one again.
    offline_until: Option<Instant>,
    /// When to apply the changes that the last pass has left. A watch may catch up without an event.
    catch_up_at: Option<Instant>,
}

impl KeyFollower {
    /// `watched` are the keys that the first pass is known to need.
    pub(crate) fn new(
        globals: &GlobalFlags,
        watched: Vec<Selection>,
        flags: FirstReadFlags,
    ) -> Result<Self, CliError> {
        Ok(Self {
            changes: KeyChangeWatcher::new(globals, watched.clone())?,
            watched,
            is_limited: true,
            notices_denials: false,
            log: ChangeLog::default(),
            copy: None,
            flags,
            offline_until: None,
            catch_up_at: None,
        })
    }

    /// A new connection, to the node of the watches.
    pub(crate) fn client(&self) -> CliNodeClient {
        self.changes.client.another()
    }

    /// Waits for a reason for a pass, at most `until` then.
    pub(crate) fn wait(
        &mut self,
        until: Instant,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        let observe = &mut |event: &_| self.log.on_event(event);
        let until = self.catch_up_at.map_or(until, |at| at.min(until));
        let outcome = self.changes.wait_observing(Some(until), signals, output, observe)?;
        if outcome == ChangeWaitOutcome::Due && self.take_due_catch_up() {
            return Ok(ChangeWaitOutcome::Changed);
        }
        let should_look = self.offline_until.is_some_and(|at| at <= Instant::now());
        let has_looked = outcome == ChangeWaitOutcome::Due && should_look;
        if has_looked && self.has_majority_again() {
            return Ok(ChangeWaitOutcome::Changed);
        }
        // Local changes go on during an outage, and must not keep it from timing out.
        let has_changed = outcome == ChangeWaitOutcome::Changed && self.offline_until.is_some();
        if !has_looked && !has_changed {
            return Ok(outcome);
        }
        let message = "the node has no contact with a majority";
        let error = Failure::new(ErrorCode::NoQuorum, message).into();
        self.changes.outage.tolerate(error, "to resume", &self.changes.client.globals, output)?;
        Ok(outcome)
    }

    /// Waits for a reason for a pass, through outages of any length. It handles no signals.
    pub(crate) fn wait_silently(&mut self) -> Result<(), CliError> {
        loop {
            let observe = &mut |event: &_| self.log.on_event(event);
            let until = self.offline_until.into_iter().chain(self.catch_up_at).min();
            let has_changed = self.changes.wait_silently_until(until, observe)?;
            if has_changed || self.take_due_catch_up() || self.has_majority_again() {
                return Ok(());
            }
        }
    }

    /// Begins a pass. It reads with `client`.
    pub(crate) fn snapshot(
        &mut self,
        client: CliNodeClient,
        hello: &Hello,
    ) -> LazyKeyValueSnapshot {
        self.catch_up_at = None;
        let snapshot = LazyKeyValueSnapshot::new(client, hello);
        let Some(mut copy) = self.copy.take() else { return snapshot.with_freshness(self.flags) };
        let snapshot = match self.choose_source(&copy) {
            KeySource::Changes { reached } => {
                self.log.apply(Arc::make_mut(&mut copy), reached);
                self.catch_up_at = self.log.has_changes().then(|| Instant::now() + CATCH_UP_PAUSE);
                snapshot.with_current(Arc::clone(&copy), self.flags.may_be_stale())
            }
            KeySource::NodeState => snapshot.not_older_than(Arc::clone(&copy)),
            KeySource::Majority => snapshot,
        };
        self.copy = Some(copy);
        snapshot
    }

    /// Ends a pass whose reads have succeeded. From now on, the keys that it has read are watched.
    pub(crate) fn keep(&mut self, snapshot: LazyKeyValueSnapshot) {
        let needed = snapshot.to_watch();
        if needed != self.watched {
            // Their beginning counts as a change, so nothing is missed since the read.
            self.changes.watch_instead(needed.clone());
            self.watched = needed;
        }
        self.is_limited = snapshot.is_limited();
        self.notices_denials = snapshot.can_watch_permissions();
        let mut copy = snapshot.into_copy();
        // A pass without keys in raft mode must not let the next one go back.
        copy.revision = copy.revision.or(self.copy.as_ref().and_then(|it| it.revision));
        self.log.on_read(copy.revision);
        self.copy = Some(Arc::new(copy));
        if self.offline_until.is_none() {
            self.changes.outage.end();
        }
    }

    /// Makes the next pass read all its keys.
    pub(crate) fn read_again(&mut self) {
        self.log.require_read();
    }

    /// Restarts the watches after a pause if the error of a read is transient.
    pub(crate) fn tolerate(
        &mut self,
        error: CliError,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        self.changes.tolerate(error, output)
    }

    /// Ends the watches. The next wait takes this long.
    pub(crate) fn rest(&mut self, pause: Duration) {
        self.changes.rest(pause);
    }

    fn choose_source(&mut self, copy: &KeyCopy) -> KeySource {
        let may_be_stale = self.flags.may_be_stale();
        let by_read = if may_be_stale { KeySource::NodeState } else { KeySource::Majority };
        let Some(revision) = copy.revision else { return by_read };
        let Some(progress) = self.progress() else { return by_read };
        self.set_offline(may_be_stale && !progress.fresh);
        // The node lags, or the cluster was replaced by one that will not reach our revision.
        let is_behind = progress.fresh && progress.latest < revision;
        let lacks_majority = !progress.fresh && !may_be_stale;
        if is_behind || lacks_majority {
            return KeySource::Majority;
        }
        // A node hides denied changes at once, but may end their watch only after its reply.
        let is_permitted = self.notices_denials && (!self.is_limited || self.progress().is_some());
        if is_permitted && self.log.continues(revision) {
            return KeySource::Changes { reached: progress.revision };
        }
        by_read
    }

    /// Whether it is time for the pass that catches up. It says so only once, because `render`
    /// waits again before that pass, for the end of a burst.
    fn take_due_catch_up(&mut self) -> bool {
        self.catch_up_at.take_if(|at| *at <= Instant::now()).is_some()
    }

    fn has_majority_again(&mut self) -> bool {
        let is_fresh = self.progress().is_some_and(|it| it.fresh);
        self.set_offline(!is_fresh);
        is_fresh
    }

    fn set_offline(&mut self, is_offline: bool) {
        self.offline_until = if is_offline { Some(Instant::now() + OFFLINE_PAUSE) } else { None };
        self.changes.expects_silence = is_offline;
    }

    fn progress(&mut self) -> Option<Progressed> {
        self.changes.progress(&mut |event| self.log.on_event(event))
    }
}

/// Where a pass gets its keys.
enum KeySource {
    /// The copy, and the changes up to this revision.
    Changes {
        reached: u64,
    },
    NodeState,
    Majority,
}
