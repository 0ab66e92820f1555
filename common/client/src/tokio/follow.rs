//! Followers of the tokio client. A background task keeps each copy current.

use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Instant;

use distdb_protocol::client::{Error, follow};
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::follow::{Follow, FollowedKeys, read_methods};
use crate::raw::Clock;
use crate::tokio::{Client, Link};

/// Each update of a copy holds this lock for reading, so that [`Follower::pause_all`] can wait for
/// the updates in progress.
static UPDATES: RwLock<()> = RwLock::new(());

impl Client {
    /// Loads the keys that begin with `prefix`, and keeps this copy current in a background task.
    /// It starts and fails like the [blocking method](crate::Client::follow).
    pub async fn follow(&self, prefix: impl Into<Follow>) -> Result<Follower, Error> {
        let mut link = self.link();
        let options = prefix.into();
        let deadline = options.deadline();
        let mut machine = options.into_machine(self.policy)?;
        let mut keys = FollowedKeys::default();
        while !keys.has_started() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let next = link.next(&mut machine, Clock::Monotonic);
            let event = match deadline {
                Some(deadline) => timeout_at(deadline.into(), next).await.ok(),
                None => Some(next.await),
            };
            if let Some(event) = event {
                keys.on_event(event?);
            }
        }
        Ok(Follower::spawn(link, machine, keys))
    }

    /// Returns a follower for a forked child, which has the keys of the parent's follower until it
    /// has loaded its own. Call it on the child's runtime, after a fork under
    /// [`Follower::pause_all`].
    #[doc(hidden)]
    pub fn follow_again(&self, options: Follow, inherited: &Follower) -> Result<Follower, Error> {
        let mut machine = options.into_machine(self.policy)?;
        let keys = inherited.keys().duplicate_for(&mut machine);
        Ok(Follower::spawn(self.link(), machine, keys))
    }
}

/// A copy of the keys with a prefix, created by [`Client::follow`]. It behaves like the
/// [blocking follower](crate::Follower).
#[derive(Debug, Clone)]
pub struct Follower {
    keys: watch::Receiver<FollowedKeys>,
}

impl Follower {
    read_methods!();

    /// Waits until the entries or [`Self::is_current`] have changed. A change since this handle's
    /// previous wait counts, so a loop misses none.
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) {
        if self.keys.changed().await.is_err() {
            // The task's runtime has shut down, so nothing will change.
            std::future::pending::<()>().await;
        }
    }

    /// Returns a number that grows with each change that [`Self::changed`] reports.
    #[doc(hidden)]
    pub fn generation(&self) -> u64 {
        self.keys().generation
    }

    /// Waits for the updates in progress of all followers, and holds back further updates until the
    /// result is dropped. A process that forks meanwhile passes consistent copies to its child.
    #[doc(hidden)]
    pub fn pause_all() -> RwLockWriteGuard<'static, ()> {
        UPDATES.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(mut link: Link, mut machine: follow::Follow, keys: FollowedKeys) -> Self {
        machine.stop_failing();
        let (sender, keys) = watch::channel(keys);
        tokio::spawn(async move {
            loop {
                let event = tokio::select! {
                    event = link.next(&mut machine, Clock::Monotonic) => event,
                    () = sender.closed() => return,
                };
                let event = event.expect("it retries every error");
                let updating = UPDATES.read().unwrap_or_else(PoisonError::into_inner);
                sender.send_if_modified(|keys| keys.on_event(event));
                drop(updating);
            }
        });
        Self { keys }
    }

    fn keys(&self) -> watch::Ref<'_, FollowedKeys> {
        self.keys.borrow()
    }
}
