//! Keeps the keys of `render` or `exec --restart` up to date from one pass to the next.
//!
//! A *pass* is one round of reading: the command takes a snapshot, reads the keys that it needs,
//! and hands the snapshot back. Those keys are then watched, and kept as a local copy. The next
//! snapshot gets its keys from the first source that applies:
//!
//! 1. From the copy, updated with the watch events up to a revision that all watches have reached.
//!    So a change costs the node only its event, and no transaction appears half applied. This is
//!    impossible after the watches have restarted, after a change outside raft mode, and if a loss
//!    of permissions could go unnoticed.
//! 2. With `--or-stale` or `--read stale`: from the node's own state, which needs no majority. If
//!    that state is older than the copy, keys in raft mode keep the copy's values.
//! 3. By a linearizable read.

mod change_log;

use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::Progressed;
use distdb_protocol::ops::status::Hello;

use crate::cmd::jobs::key_follower::change_log::ChangeLog;
use crate::connect::change_watcher::{ChangeWaitOutcome, KeyChangeWatcher};
use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::connect::key_snapshot::copy::KeyCopy;
use crate::error::CliError;
use crate::flags::GlobalFlags;
use crate::flags::job_flags::FirstReadFlags;
use crate::output::CliOutputStreams;
use crate::process::signals::UnixSignalReader;

/// How often to ask a node that has lost contact with a majority of the cluster whether it has
/// regained it.
const OFFLINE_PAUSE: Duration = Duration::from_secs(1);

/// The pause before trying again to apply buffered watch events to the local copy of the keys. An
/// event has to wait until all watches have reached its revision.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// A copy of the keys that a command last read, and the watches that keep it up to date.
pub(crate) struct KeyFollower {
    changes: KeyChangeWatcher,
    watched: Vec<Selection>,
    /// Whether access rules may hide keys from this user.
    is_limited: bool,
    /// Whether a watch will say so if the user loses the permission to read a cached key. Without
    /// that guarantee, the node could silently hide changes, leaving the cache stale. So if this is
    /// `false`, all keys are read from the node.
    notices_denials: bool,
    log: ChangeLog,
    /// The local copy of the keys that the command read last; `None` before its first read.
    copy: Option<Arc<KeyCopy>>,
    flags: FirstReadFlags,
    /// When to check again whether the node has contact with a majority. It is set only while the
    /// node has none, and stale reads are used instead.
    offline_until: Option<Instant>,
    /// When to try again to apply buffered watch events to the local copy of the keys. An event has
    /// to wait until all watches have reached its revision. A timer is needed, because a lagging
    /// watch may catch up without delivering anything.
    catch_up_at: Option<Instant>,
}

impl KeyFollower {
    /// Starts watching `watched`, the keys and prefixes that the first read is known to need.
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

    /// Returns a client with a separate connection to the node that serves the watches.
    pub(crate) fn client(&self) -> CliNodeClient {
        self.changes.client.another()
    }

    /// Waits until the watched keys may have changed and should be read again, a terminating signal
    /// arrives, or `until` is reached.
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
        // Report the missing majority after every key change, as well as on the timer. Keys can
        // still change on this node, and frequent changes would keep the timer from firing. An
        // outage that is never reported would never time out.
        let has_changed = outcome == ChangeWaitOutcome::Changed && self.offline_until.is_some();
        if !has_looked && !has_changed {
            return Ok(outcome);
        }
        let message = "the node has no contact with a majority";
        let error = Failure::new(ErrorCode::NoQuorum, message).into();
        self.changes.outage.tolerate(error, "to resume", &self.changes.client.globals, output)?;
        Ok(outcome)
    }

    /// Blocks until the watched keys may have changed, so that the caller should read them again.
    /// Unlike `wait`, it has no deadline, reports no outages and handles no signals.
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

    /// Whether the watched keys may have changed, so that the caller should read them again. It
    /// does not wait for a change, reports no outages and handles no signals.
    pub(crate) fn take_change(&mut self) -> Result<bool, CliError> {
        let observe = &mut |event: &_| self.log.on_event(event);
        let has_changed = self.changes.wait_silently_until(Some(Instant::now()), observe)?;
        Ok(has_changed || self.take_due_catch_up())
    }

    /// Starts a new round of reading, and returns the object to read the keys from. That object
    /// answers from this follower's cache where possible, and otherwise asks the node through
    /// `client`.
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

    /// Saves the keys of a successfully read snapshot as the new local copy, and watches them for
    /// changes from now on.
    pub(crate) fn keep(&mut self, snapshot: LazyKeyValueSnapshot) {
        let needed = snapshot.to_watch();
        if needed != self.watched {
            // Watch the new set of keys. A write between the read and the start of the watches is
            // not missed, because that start is reported as a change and causes another read.
            self.changes.watch_instead(needed.clone());
            self.watched = needed;
        }
        self.is_limited = snapshot.is_limited();
        self.notices_denials = snapshot.can_watch_permissions();
        let mut copy = snapshot.into_copy();
        // If no key in raft mode was read this time, the new cache has no revision. Carry over the
        // old revision, so that later reads can't go back in time.
        copy.revision = copy.revision.or(self.copy.as_ref().and_then(|previous| previous.revision));
        self.log.on_read(copy.revision);
        self.copy = Some(Arc::new(copy));
        if self.offline_until.is_none() {
            self.changes.outage.end();
        }
    }

    /// Makes the next snapshot read all its keys from the node instead of the local copy.
    pub(crate) fn read_again(&mut self) {
        self.log.require_read();
    }

    /// Handles an error from reading the keys. If the error is transient, restarts the watches
    /// after a pause. Otherwise returns the error.
    pub(crate) fn tolerate(
        &mut self,
        error: CliError,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        self.changes.tolerate(error, output)
    }

    /// Stops the watches. A later wait restarts them once `pause` has passed.
    pub(crate) fn rest(&mut self, pause: Duration) {
        self.changes.rest(pause);
    }

    fn choose_source(&mut self, copy: &KeyCopy) -> KeySource {
        let may_be_stale = self.flags.may_be_stale();
        let by_read = if may_be_stale { KeySource::NodeState } else { KeySource::Majority };
        let Some(revision) = copy.revision else { return by_read };
        let Some(progress) = self.progress() else { return by_read };
        self.set_offline(may_be_stale && !progress.fresh);
        // The node has contact with a majority (`fresh`), but its latest revision is below that of
        // our local copy. Either it lags, or the cluster was replaced. A linearizable read is
        // correct in both cases.
        let is_behind = progress.fresh && progress.latest < revision;
        let lacks_majority = !progress.fresh && !may_be_stale;
        if is_behind || lacks_majority {
            return KeySource::Majority;
        }
        // Trust the watch events only if the user may still read the keys. Suppose a permission was
        // just revoked. The node hides changes at once, but may say so only after answering the
        // `progress` call above. So call `progress` again, whose answer follows that message.
        let is_permitted = self.notices_denials && (!self.is_limited || self.progress().is_some());
        if is_permitted && self.log.continues(revision) {
            return KeySource::Changes { reached: progress.revision };
        }
        by_read
    }

    /// Whether the timer for applying buffered watch events has expired. If so, also clears it.
    ///
    /// An expired timer that stayed set would end the next wait immediately. That would defeat
    /// `render --settle`, which waits for a pause in the changes.
    fn take_due_catch_up(&mut self) -> bool {
        self.catch_up_at.take_if(|at| *at <= Instant::now()).is_some()
    }

    fn has_majority_again(&mut self) -> bool {
        let is_fresh = self.progress().is_some_and(|progress| progress.fresh);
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

/// Where `render` or `exec --restart` gets the values from when it reads its keys again.
enum KeySource {
    /// Use the cached keys, after applying the watch events up to the revision `reached`.
    Changes {
        reached: u64,
    },
    NodeState,
    Majority,
}
