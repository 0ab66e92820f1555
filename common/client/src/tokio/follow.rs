//! Followers of the tokio client. A background task keeps each copy current.

use distdb_protocol::client::Error;
use tokio::sync::watch;

use crate::follow::{Follow, FollowedKeys, read_methods};
use crate::raw::Clock;
use crate::tokio::Client;

impl Client {
    /// Loads the keys that begin with `prefix`, and keeps this copy current in a background task.
    /// It starts and fails like the [blocking method](crate::Client::follow).
    pub async fn follow(&self, prefix: impl Into<Follow>) -> Result<Follower, Error> {
        let mut link = self.link();
        let mut machine = prefix.into().into_machine(self.policy)?;
        let mut keys = FollowedKeys::default();
        while !keys.has_started() {
            keys.on_event(link.next(&mut machine, Clock::Monotonic).await?);
        }
        let (sender, keys) = watch::channel(keys);
        tokio::spawn(async move {
            loop {
                let event = tokio::select! {
                    event = link.next(&mut machine, Clock::Monotonic) => event,
                    () = sender.closed() => return,
                };
                let event = event.expect("after the first load, it retries every error");
                sender.send_if_modified(|keys| keys.on_event(event));
            }
        });
        Ok(Follower { keys })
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

    fn keys(&self) -> watch::Ref<'_, FollowedKeys> {
        self.keys.borrow()
    }
}
