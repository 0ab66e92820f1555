//! The connections of one stream to the daemon, and the subscriptions on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use common::client::decode;
use common::ops::admin::Cancel;
use common::ops::failure::Failure;
use common::ops::range_watch::{Progress, Progressed, RangeEvent, WatchRange};
use common::ops::request::{Call, Request};
use common::ops::watching::WatchBegun;
use common::ops::{Id, OUTSTANDING_MAX};
use distdb_client::Config;
use distdb_client::tokio::Lines;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::status::Status;
use crate::wire::backlog::Account;

/// The most subscriptions of a connection. The daemon must still read a `cancel` for each.
const SUBSCRIPTIONS_MAX: usize = OUTSTANDING_MAX / 2 - 2;

/// The ids of requests. Those of subscriptions follow, and are never used again.
const CANCEL_ID: u64 = 0;
const PROGRESS_ID: u64 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedId(u64);

/// A `watch_range` at the daemon.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subscription {
    pub(super) feed: FeedId,
    id: u64,
}

/// Lines that have arrived together.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) feed: FeedId,
    pub(super) lines: Vec<Vec<u8>>,
    /// If not, the client has stalled.
    pub(super) has_capacity: bool,
    /// Whether the connection has ended.
    pub(super) is_last: bool,
}

/// What a line says. Watches are named by the client's ids.
#[derive(Debug)]
pub(super) enum News {
    /// The subscription has begun, and the node is at this revision.
    Begun(i64, u64),
    Events {
        id: i64,
        events: Vec<RangeEvent>,
        revision: u64,
        more: bool,
    },
    Ended(i64, Failure),
    Progress(Progressed),
}

/// The fields of replies and of `WatchLine`. As untagged enums they would be parsed several times.
#[derive(Deserialize)]
struct Line<'a> {
    id: Option<u64>,
    #[serde(borrow)]
    result: Option<&'a RawValue>,
    error: Option<Failure>,
    events: Option<Vec<RangeEvent>>,
    #[serde(default)]
    revision: u64,
    #[serde(default)]
    more: bool,
    #[serde(default)]
    end: bool,
}

#[derive(Debug)]
pub(super) struct Feeds {
    config: Config,
    account: Arc<Account>,
    all: BTreeMap<FeedId, Feed>,
    last_id: u64,
    batches: (mpsc::Sender<Batch>, mpsc::Receiver<Batch>),
}

#[derive(Debug)]
struct Feed {
    /// It holds at most two lines for each subscription, and one `progress`.
    requests: mpsc::UnboundedSender<Vec<u8>>,
    /// The watch of each subscription that the daemon has not ended; `None` once it is cancelled.
    subscriptions: BTreeMap<u64, Option<i64>>,
    awaits_progress: bool,
    has_answered: bool,
    task: AbortHandle,
}

impl Feeds {
    /// Feeds that are read as fast as the memory budget of `account` allows.
    pub(super) fn new(config: Config, account: Arc<Account>) -> Self {
        let batches = mpsc::channel(1);
        Self { config, account, all: BTreeMap::new(), last_id: PROGRESS_ID, batches }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = FeedId> {
        self.all.keys().copied()
    }

    pub(super) fn subscribe(
        &mut self,
        watch: i64,
        request: WatchRange,
    ) -> Result<Subscription, Status> {
        self.last_id += 1;
        let free = self.all.iter().find(|(_, it)| it.subscriptions.len() < SUBSCRIPTIONS_MAX);
        let (feed, id) = (free.map_or(FeedId(self.last_id), |(id, _)| *id), self.last_id);
        if !self.all.contains_key(&feed) {
            let opened = self.open(feed)?;
            self.all.insert(feed, opened);
        }
        self.all.entry(feed).and_modify(|feed| {
            feed.subscriptions.insert(id, Some(watch));
            feed.send(id, Request::WatchRange(request));
        });
        Ok(Subscription { feed, id })
    }

    /// Ends a subscription, unless it has ended. Its further lines are ignored.
    pub(super) fn unsubscribe(&mut self, Subscription { feed, id }: Subscription) {
        if let Some(feed) = self.all.get_mut(&feed)
            && feed.subscriptions.get_mut(&id).and_then(Option::take).is_some()
        {
            feed.send(CANCEL_ID, Request::Cancel(Cancel::new(Id::Unsigned(id))));
        }
    }

    /// Asks on each feed, unless an answer is under way there.
    pub(super) fn ask_for_progress(&mut self) {
        for feed in self.all.values_mut().filter(|feed| !feed.awaits_progress) {
            feed.awaits_progress = true;
            feed.send(PROGRESS_ID, Request::Progress(Progress::new()));
        }
    }

    /// Waits for lines. It is cancel safe.
    pub(super) async fn next(&mut self) -> Batch {
        self.batches.1.recv().await.expect("this holds a sender")
    }

    /// What a line of a feed says, if it matters.
    pub(super) fn read(&mut self, from: FeedId, line: &[u8]) -> Result<Option<News>, Status> {
        let unreadable = |error| Status::from(decode::unreadable(&error));
        let line: Line<'_> = serde_json::from_slice(line).map_err(unreadable)?;
        let (Some(feed), Some(id)) = (self.all.get_mut(&from), line.id) else { return Ok(None) };
        feed.has_answered = true;
        if id == PROGRESS_ID {
            feed.awaits_progress = false;
            let progress = line.result.map(|result| serde_json::from_str(result.get()));
            return Ok(progress.transpose().map_err(unreadable)?.map(News::Progress));
        }
        if line.end || line.error.is_some() {
            let watch = feed.subscriptions.remove(&id).flatten();
            if feed.subscriptions.is_empty() && self.all.len() > 1 {
                self.all.remove(&from);
            }
            return Ok(watch.zip(line.error).map(|(watch, failure)| News::Ended(watch, failure)));
        }
        let Some(&Some(id)) = feed.subscriptions.get(&id) else { return Ok(None) };
        if let Some(result) = line.result {
            let begun: WatchBegun = serde_json::from_str(result.get()).map_err(unreadable)?;
            return Ok(Some(News::Begun(id, begun.revision.unwrap_or(0))));
        }
        let Line { events, revision, more, .. } = line;
        Ok(events.map(|events| News::Events { id, events, revision, more }))
    }

    /// Forgets a feed whose connection has ended, and returns its watches. It fails if the daemon
    /// has turned the connection away: another would fare no better.
    pub(super) fn close(&mut self, feed: FeedId) -> Result<Vec<i64>, Status> {
        let Some(feed) = self.all.remove(&feed) else { return Ok(Vec::new()) };
        let watches = feed.subscriptions.values().flatten().copied().collect();
        feed.has_answered.then_some(watches).ok_or(Status::STOPPED)
    }

    fn open(&self, id: FeedId) -> Result<Feed, Status> {
        let (lines, writer) = Lines::open(&self.config, &mut 0)?;
        let (requests, unsent) = mpsc::unbounded_channel();
        let reading = read(id, lines, Arc::clone(&self.account), self.batches.0.clone());
        let task = tokio::spawn(async { tokio::join!(reading, write(writer, unsent)) });
        let (subscriptions, task) = (BTreeMap::new(), task.abort_handle());
        Ok(Feed { requests, subscriptions, awaits_progress: false, has_answered: false, task })
    }
}

impl Feed {
    fn send(&self, id: u64, request: Request) {
        // If the connection has ended, its last batch is on the way.
        let _ =
            self.requests.send(Call { id: Some(Id::Unsigned(id)), ..Call::new(request) }.to_line());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn write(mut writer: OwnedWriteHalf, mut unsent: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(line) = unsent.recv().await
        && writer.write_all(&line).await.is_ok()
    {}
}

async fn read(feed: FeedId, mut lines: Lines, account: Arc<Account>, to: mpsc::Sender<Batch>) {
    loop {
        lines.readable().await;
        // Once there is a permit, the previous batch is in the account.
        let Ok(permit) = to.reserve().await else { return };
        let has_capacity = account.capacity_unless_stalled().await;
        let mut batch = Batch { feed, lines: Vec::new(), has_capacity, is_last: false };
        while !batch.is_last && (batch.lines.is_empty() || lines.has_line()) {
            match lines.next().await {
                Ok(line) => batch.lines.push(line),
                Err(_) => batch.is_last = true,
            }
        }
        let is_last = batch.is_last;
        permit.send(batch);
        if is_last {
            return;
        }
    }
}
