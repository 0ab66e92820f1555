//! The feeds that one stream uses, and its subscriptions on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use common::ops::Id;
use common::ops::range_watch::Progress;
use common::ops::request::Request;

use crate::node::watch_feed::{WatchFeed, WatchFeedPool};
use crate::node::watch_inbox::{WatchFeedId, WatchFeedRequestId, WatchInbox};
use crate::status::Status;

/// A stream with so many subscriptions does not share its further feeds, or it would spread over all.
const SHARING_MAX: usize = 16;

/// Invariant: the stream has a subscription on each. Dropping this cancels them.
#[derive(Debug, Default)]
pub(super) struct WatchFeedSubscriptions {
    pub(super) inbox: Arc<WatchInbox>,
    all: BTreeMap<WatchFeedId, WatchFeedUsage>,
}

#[derive(Debug)]
struct WatchFeedUsage {
    feed: Arc<WatchFeed>,
    /// The client's id for each subscription.
    watches: BTreeMap<u64, i64>,
    /// The `progress` that is under way.
    inquiry: Option<WatchFeedRequestId>,
}

impl WatchFeedSubscriptions {
    pub(super) fn ids(&self) -> impl Iterator<Item = WatchFeedId> {
        self.all.keys().copied()
    }

    /// The watch of a subscription, unless that was given up.
    pub(super) fn watch_of(&self, ticket: WatchFeedRequestId) -> Option<i64> {
        self.all.get(&ticket.feed)?.watches.get(&ticket.id).copied()
    }

    /// The watches that were subscribed on a feed before this request.
    pub(super) fn watches_before(&self, ticket: WatchFeedRequestId) -> impl Iterator<Item = &i64> {
        let used = self.all.get(&ticket.feed).into_iter();
        used.flat_map(move |it| it.watches.range(..ticket.id).map(|(_, watch)| watch))
    }

    /// Prefers a feed that the stream uses already: only there are all watches at one revision.
    pub(super) fn subscribe(
        &mut self,
        hub: &WatchFeedPool,
        watch: i64,
        request: Request,
    ) -> Result<WatchFeedRequestId, Status> {
        let count = || self.all.values().map(|it| it.watches.len()).sum::<usize>();
        let feed = match self.all.values().rev().find(|it| it.feed.has_space()) {
            Some(used) => Arc::clone(&used.feed),
            None if count() < SHARING_MAX => hub.join()?,
            None => hub.open()?,
        };
        let ticket = feed.submit(request, &self.inbox);
        let used = WatchFeedUsage { feed, watches: BTreeMap::new(), inquiry: None };
        self.all.entry(ticket.feed).or_insert(used).watches.insert(ticket.id, watch);
        Ok(ticket)
    }

    pub(super) fn unsubscribe(&mut self, WatchFeedRequestId { feed, id }: WatchFeedRequestId) {
        let Some(used) = self.all.get_mut(&feed) else { return };
        used.feed.cancel(id);
        used.watches.remove(&id);
        if used.watches.is_empty() {
            self.all.remove(&feed);
        }
    }

    /// Requests the progress of the stream's subscriptions on each feed that has no such request.
    pub(super) fn request_progress(&mut self) {
        for used in self.all.values_mut().filter(|it| it.inquiry.is_none()) {
            let mut progress = Progress::new();
            progress.watches = Some(used.watches.keys().copied().map(Id::Unsigned).collect());
            used.inquiry = Some(used.feed.submit(Request::Progress(progress), &self.inbox));
        }
    }

    /// A request is over, which may be a `progress`.
    pub(super) fn on_answered(&mut self, ticket: WatchFeedRequestId) {
        if let Some(used) = self.all.get_mut(&ticket.feed) {
            used.inquiry.take_if(|it| *it == ticket);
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
