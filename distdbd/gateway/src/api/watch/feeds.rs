//! Tracks the subscriptions of one watch stream, and the feeds (connections to the daemon) that
//! carry them.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::ops::Id;
use distdb_protocol::ops::range_watch::Progress;
use distdb_protocol::ops::request::Request;

use crate::node::watch_feed::{WatchFeed, WatchFeedPool};
use crate::node::watch_inbox::{WatchFeedId, WatchFeedRequestId, WatchInbox};
use crate::status::Status;

/// A client stream with at least this many watches opens a private connection to the daemon when it
/// needs room for another watch. That keeps its watches from spreading over all shared connections.
/// A stream with fewer watches joins a shared connection.
const SHARING_MAX: usize = 16;

/// The watches that one client stream has open at the daemon, grouped by the connection (feed) that
/// carries them. Dropping this cancels them.
///
/// Invariant: each connection in `all` carries at least one of the stream's watches.
#[derive(Debug, Default)]
pub(super) struct WatchFeedSubscriptions {
    pub(super) inbox: Arc<WatchInbox>,
    all: BTreeMap<WatchFeedId, WatchFeedUsage>,
}

#[derive(Debug)]
struct WatchFeedUsage {
    feed: Arc<WatchFeed>,
    /// Maps the id of each watch request on this connection to the daemon to the watch id that the
    /// etcd client sees.
    watches: BTreeMap<u64, i64>,
    /// The stream's unanswered `progress` request on this connection to the daemon, if any.
    progress_request: Option<WatchFeedRequestId>,
}

impl WatchFeedSubscriptions {
    pub(super) fn ids(&self) -> impl Iterator<Item = WatchFeedId> {
        self.all.keys().copied()
    }

    /// Returns the etcd watch id that the daemon's subscription `request_id` serves, or `None` if
    /// that subscription has been cancelled.
    pub(super) fn watch_of(&self, request_id: WatchFeedRequestId) -> Option<i64> {
        self.all.get(&request_id.feed)?.watches.get(&request_id.id).copied()
    }

    /// Returns the ids of this stream's watches that a progress report with `request_id` covers.
    /// Those are the watches that were started before that request, on the same connection to the
    /// daemon.
    pub(super) fn watches_before(
        &self,
        request_id: WatchFeedRequestId,
    ) -> impl Iterator<Item = &i64> {
        let used = self.all.get(&request_id.feed).into_iter();
        used.flat_map(move |usage| usage.watches.range(..request_id.id).map(|(_, watch)| watch))
    }

    /// Starts a watch at the daemon, by sending `request`.
    ///
    /// This prefers a connection that the client's stream already uses. A progress response should
    /// name one revision for all of the stream's watches, but each connection advances separately.
    pub(super) fn subscribe(
        &mut self,
        pool: &WatchFeedPool,
        watch: i64,
        request: Request,
    ) -> Result<WatchFeedRequestId, Status> {
        let count = || self.all.values().map(|usage| usage.watches.len()).sum::<usize>();
        let feed = match self.all.values().rev().find(|usage| usage.feed.has_space()) {
            Some(used) => Arc::clone(&used.feed),
            None if count() < SHARING_MAX => pool.join()?,
            None => pool.open()?,
        };
        let request_id = feed.submit(request, &self.inbox);
        let used = WatchFeedUsage { feed, watches: BTreeMap::new(), progress_request: None };
        self.all.entry(request_id.feed).or_insert(used).watches.insert(request_id.id, watch);
        Ok(request_id)
    }

    pub(super) fn unsubscribe(&mut self, WatchFeedRequestId { feed, id }: WatchFeedRequestId) {
        let Some(used) = self.all.get_mut(&feed) else { return };
        used.feed.cancel(id);
        used.watches.remove(&id);
        if used.watches.is_empty() {
            self.all.remove(&feed);
        }
    }

    /// Asks the daemon up to which revision this stream's watches have received their changes.
    /// Sends one `progress` request on each connection that has none outstanding.
    pub(super) fn request_progress(&mut self) {
        for used in self.all.values_mut().filter(|usage| usage.progress_request.is_none()) {
            let mut progress = Progress::new();
            progress.watches = Some(used.watches.keys().copied().map(Id::Unsigned).collect());
            used.progress_request =
                Some(used.feed.submit(Request::Progress(progress), &self.inbox));
        }
    }

    /// Notes that the daemon has answered `request_id`. If that was the connection's outstanding
    /// `progress` request, the stream may now send a new one.
    pub(super) fn on_answered(&mut self, request_id: WatchFeedRequestId) {
        if let Some(used) = self.all.get_mut(&request_id.feed) {
            used.progress_request.take_if(|pending| *pending == request_id);
        }
    }
}

impl Drop for WatchFeedUsage {
    fn drop(&mut self) {
        for id in self.watches.keys() {
            self.feed.cancel(*id);
        }
    }
}
