//! The asynchronous client, for the tokio runtime.
//!
//! ```no_run
//! use distdb_client::tokio::Client;
//!
//! # async fn example() -> Result<(), distdb_client::Error> {
//! let client = Client::connect("/run/distdb/node1/control.sock").await?;
//! let (a, b) = tokio::join!(client.put("a", "1"), client.put("b", "2"));
//! println!("revisions {} and {}", a?, b?);
//! # Ok(())
//! # }
//! ```

mod cleanup;
mod driver;
mod fence;
mod follow;
mod lease;
mod lease_connections;
mod link;
mod multiplexer;
mod once;
mod pool;
mod queue;
mod register;
mod shared_link;
mod streams;

#[doc(hidden)]
pub use fence::BlockFence;
pub use follow::Follower;
pub use lease::{Lease, LockGuard};
#[doc(hidden)]
pub use link::{Link, NodeLineReader};
pub use once::OnceGuard;
#[doc(hidden)]
pub use queue::WorkSteps;
pub use queue::{Queue, QueueItem};
pub use register::Registration;
pub use streams::{Observer, Watcher};

use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::client::observe::Observe;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::watch::{self, Watches};
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Delete, Incr, Selection};
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::{self, ReplyLine};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::config::Config;
use crate::key_value::{Entry, ListPager, Range, invalid, to_key};
use crate::lease::Lock;
use crate::raw::{Clock, Deadline, WriteFences};
use crate::shared_methods::{SharedSession, methods, refuse_ambiguous, refuse_other_modes};
use crate::tokio::pool::ConnectionPool;
use crate::watch::{Watch, WatchSubscription};

/// An asynchronous client for a distdb cluster.
///
/// A client and its clones share one connection, with up to 1,000 requests in flight. Their leases,
/// including those of locks and queue items, share a second one. Requests for locks share further
/// connections, 1,000 on each. Each watch opens its own connection, as does a `take` that waits.
///
/// Requests that are in flight together take effect in any order. A write whose future is dropped
/// may still take effect.
#[derive(Debug, Clone)]
pub struct Client {
    pool: Arc<ConnectionPool>,
    policy: Policy,
    session: SharedSession,
    fences: WriteFences,
    /// The enclosing `with` blocks of a Python program, the outermost first.
    blocks: Vec<Arc<BlockFence>>,
    queue_places: queue::QueuePlaces,
    cluster: Arc<fence::RememberedCluster>,
}

impl Client {
    /// Creates a client and connects it to a node.
    ///
    /// If the daemon is still starting, this waits for it, up to the [timeout](Config::timeout).
    pub async fn connect(config: impl Into<Config>) -> Result<Self, Error> {
        let client = Self::new(config);
        client.pool.connect(Awaits::Known, Deadline::after(client.policy.timeout)).await?;
        Ok(client)
    }

    /// Creates a client without connecting. The first request opens the connection.
    pub fn new(config: impl Into<Config>) -> Self {
        let config = config.into();
        let policy = config.policy();
        let session = SharedSession::new(&config);
        let pool = Arc::new(ConnectionPool::new(config));
        Self {
            pool,
            policy,
            session,
            fences: WriteFences::inherited(),
            blocks: Vec::new(),
            queue_places: queue::QueuePlaces::default(),
            cluster: Arc::default(),
        }
    }

    /// Returns a clone of this client whose requests time out after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut client = self.clone();
        client.policy.timeout = timeout.max(Duration::from_millis(1));
        client
    }

    methods!(async; .await);

    /// Lists the keys in `range` and their values, in byte order of the keys.
    ///
    /// Pages of keys are fetched as they are needed. If the entire range is in raft mode, all pages
    /// are read at the same revision.
    ///
    /// # Errors
    ///
    /// Fails if the user may read only a part of the range, unless it is [`Range::partial`].
    pub async fn list(&self, range: impl Into<Range>) -> Result<List, Error> {
        let mut list =
            List { client: self.clone(), pages: ListPager::new(range.into()), in_flight: None };
        list.fetch().await.map(|()| list)
    }

    /// Starts watching keys for changes.
    ///
    /// The returned [`Watcher`] sees every change that is made after this method returns.
    ///
    /// # Errors
    ///
    /// Fails if the user may read only a part of the keys, unless the watch is [`Watch::partial`].
    /// A running watch fails in the same way when the user loses a part.
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        let required = watch.required_keys();
        let (selection, request) = watch.into_request()?;
        let watches = Watches::new(Clock::Monotonic.now(), vec![request], self.policy);
        let mut subscription = WatchSubscription::new(watches, selection, required);
        let mut link = self.link();
        let deadline = Deadline::after(self.policy.timeout);
        let mut last =
            invalid(ErrorCode::Timeout, "the node did not confirm the start of the watch");
        while !subscription.watches.is_running() {
            let event = link.next(&mut subscription.watches, Clock::Monotonic);
            match ::tokio::time::timeout_at(deadline.ours().into(), event).await {
                Ok(event) => {
                    let event = event?;
                    if let watch::Event::Interrupted(error) = event {
                        last = error;
                    } else if let watch::Event::Omitted(_, omitted) = event {
                        subscription.on_omitted(omitted)?;
                    }
                }
                Err(_) => return Err(last),
            }
        }
        Ok(Watcher::new(self, link, subscription))
    }

    /// Creates a lease with the time to live `ttl`.
    ///
    /// A background task renews the lease until the returned [`Lease`] is dropped.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        lease::grant(self, ttl).await
    }

    /// Acquires a cluster-wide lock, waiting until it is available.
    ///
    /// The lock is held until the returned [`LockGuard`] is dropped. Dropping the future before it
    /// completes removes this client from the lock's queue.
    pub async fn lock(&self, lock: impl Into<Lock>) -> Result<LockGuard, Error> {
        let acquire = lease::prepare(self, &lock.into())?;
        lease::hold_lock(self, acquire).await
    }

    /// Returns a stream of the successive leaders of the election or lock `name`.
    ///
    /// The [`Observer`] yields the current leader first, and then each change, with `None` while
    /// nobody leads. It polls, so it skips a leader that is replaced between two of its requests.
    pub async fn observe(&self, name: &str) -> Result<Observer, Error> {
        let name = to_key(name)?;
        let current =
            self.request_result(Request::Leader(locks::Leader::new(name.clone()))).await?;
        let machine = Observe::new(Clock::Monotonic.now(), name, current, self.policy);
        Ok(Observer::new(self.link(), machine))
    }

    /// Creates a dedicated connection for a long-running activity, such as a watch. It tries the
    /// client's current node first.
    #[doc(hidden)]
    pub fn link(&self) -> Link {
        self.pool.link()
    }

    /// Sends a call, with retries. Returns the parsed answer with its header, and the raw line.
    #[doc(hidden)]
    pub async fn request<R: DeserializeOwned>(
        &self,
        mut call: Call,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        let is_of_session = self.session.prepare(&mut call);
        let outcome = if self.may_fence(&call) {
            Box::pin(self.run_fenced(call)).await
        } else {
            self.pool.run(call, self.policy).await
        };
        if is_of_session {
            self.session.record(&outcome);
        }
        outcome
    }

    async fn refuse_other_modes(&self, spans: &[Span]) -> Result<(), Error> {
        refuse_other_modes(&mut driver::TokioDriver::of(self), spans).await
    }

    async fn refuse_ambiguous(&self, prefix: &str) -> Result<(), Error> {
        refuse_ambiguous(&mut driver::TokioDriver::of(self), prefix).await
    }
}

/// A range of keys and their values that is fetched page by page, created by [`Client::list`].
#[derive(Debug)]
pub struct List {
    client: Client,
    pages: ListPager,
    /// The request for the page being fetched, kept so that a cancelled `next` can repeat it.
    in_flight: Option<Request>,
}

impl List {
    /// Returns the revision at which the keys are read, or 0 if the cluster has no raft mode.
    pub fn revision(&self) -> u64 {
        self.pages.revision
    }

    /// Returns the kinds of key that the list leaves out, or `None` if the daemon is of 0.8.0.
    pub fn omitted(&self) -> Option<&crate::Omitted> {
        self.pages.omitted.as_ref()
    }

    /// Returns the next entry, or `None` after the last entry or after an error.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Entry, Error>> {
        self.fetch().await.map(|()| self.pages.pop()).transpose()
    }

    /// Fetches all remaining entries into a vector.
    pub async fn collect(mut self) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        while let Some(entry) = self.next().await {
            entries.push(entry?);
        }
        Ok(entries)
    }

    async fn fetch(&mut self) -> Result<(), Error> {
        while let Some(request) = self.in_flight.take().or_else(|| self.pages.take_next_request()) {
            self.in_flight = Some(request.clone());
            let page = self.client.request(Call::new(request.clone())).await;
            self.in_flight = None;
            self.pages.on_page(request, page?)?;
        }
        Ok(())
    }
}
