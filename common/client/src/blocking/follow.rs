//! Followers of the blocking client. A background thread keeps each copy current.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, Machine};

use crate::blocking::background::{self, StopOnDrop};
use crate::blocking::{Client, next_event, wait_for};
use crate::follow::{Follow, FollowedKeys, read_methods};
use crate::raw::Clock;
use crate::shared_methods::lock;

impl Client {
    /// Loads the keys that begin with `prefix`, and keeps this copy current in the background.
    ///
    /// If the cluster has no majority, the call takes the [timeout](crate::Config::timeout). The
    /// copy then starts with the keys of the local node, and is not
    /// [current](Follower::is_current). To start without any node, use [`Follow::wait`].
    ///
    /// # Errors
    ///
    /// Fails if the keys can't be loaded, or if not all keys with the prefix are in raft mode. Also
    /// fails if the user may read only a part of the prefix, unless it is [`Follow::partial`].
    pub fn follow(&self, prefix: impl Into<Follow>) -> Result<Follower, Error> {
        let mut link = self.another();
        let options = prefix.into();
        let deadline = options.deadline();
        let mut machine = options.into_machine(link.policy())?;
        let mut keys = FollowedKeys::default();
        while !keys.has_started() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            if let Some(event) = next_event(&mut link, &mut machine, deadline)? {
                keys.on_event(event);
            }
        }
        machine.stop_failing();
        let seen = keys.generation;
        let shared = Arc::new((Mutex::new(keys), Condvar::new()));
        let theirs = Arc::clone(&shared);
        let (stop, _) = background::spawn("distdb-follow", move |stop| {
            while !stop.has_arrived() {
                let turn = link.turn(&mut machine, Clock::Monotonic);
                let Some(event) = turn.expect("it retries every error") else {
                    let wake_at = machine.wake_at().map(|at| Clock::Monotonic.instant(at));
                    wait_for([link.as_fd(), Some(stop.as_fd())], wake_at);
                    continue;
                };
                if lock(&theirs.0).on_event(event) {
                    theirs.1.notify_all();
                }
            }
        })?;
        Ok(Follower { shared, seen, _stop: Arc::new(stop) })
    }
}

/// A copy of the keys with a prefix, created by [`Client::follow`].
///
/// The copy stays current through restarts, compactions and restores. During an outage it keeps its
/// last state, and [`Follower::is_current`] is `false`. It has only the keys that the user may
/// read, so it shrinks if the user loses a part of the prefix; its snapshot then says so. It becomes
/// empty if the user loses the whole prefix, or if the node is removed. If a part of the prefix
/// leaves raft mode, the copy is not current, and is reloaded every 4 seconds.
///
/// Clones share the copy. Its updates stop when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Follower {
    shared: Arc<(Mutex<FollowedKeys>, Condvar)>,
    /// The generation of the copy when this handle's last wait ended.
    seen: u64,
    _stop: Arc<StopOnDrop>,
}

impl Follower {
    read_methods!();

    /// Waits up to `timeout` until the entries or [`Self::is_current`] have changed, and returns
    /// whether they have. A change since this handle's previous wait counts, so a loop misses none.
    pub fn wait_changed(&mut self, timeout: Duration) -> bool {
        let seen = self.seen;
        let is_same = |keys: &mut FollowedKeys| keys.generation == seen;
        let woken = self.shared.1.wait_timeout_while(lock(&self.shared.0), timeout, is_same);
        self.seen = woken.unwrap_or_else(PoisonError::into_inner).0.generation;
        self.seen != seen
    }

    fn keys(&self) -> MutexGuard<'_, FollowedKeys> {
        lock(&self.shared.0)
    }
}
