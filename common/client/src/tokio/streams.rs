//! Watches and observed elections, as streams.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use distdb_protocol::client::Error;
use distdb_protocol::client::observe::{Event, Observe};
use distdb_protocol::client::watch::CONNECT_MAX;
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::request::Call;
use futures_core::Stream;
use serde::de::IgnoredAny;

use crate::election::Leader;
use crate::raw::Clock;
use crate::shared_methods::lock;
use crate::tokio::{Client, Link};
use crate::watch::{Changes, WatchSubscription};

/// A [`Stream`] of the changes to watched keys, created by [`Client::watch`].
///
/// The stream ends only after it has yielded an error.
#[derive(Debug)]
pub struct Watcher {
    items: TryUnfoldStream<WatchStreamState, Changes>,
    status: Arc<Mutex<WatchStatus>>,
}

/// What the stream's pending future has learned, for the methods of [`Watcher`].
#[derive(Debug)]
struct WatchStatus {
    is_current: bool,
    omitted: Option<Omitted>,
}

impl WatchStatus {
    fn of(subscription: &WatchSubscription) -> Self {
        Self { is_current: subscription.is_current, omitted: subscription.omitted.clone() }
    }
}

impl Watcher {
    pub(super) fn new(client: &Client, link: Link, subscription: WatchSubscription) -> Self {
        let client = client.with_timeout(CONNECT_MAX);
        let status = Arc::new(Mutex::new(WatchStatus::of(&subscription)));
        let watching = WatchStreamState { client, link, subscription, status: Arc::clone(&status) };
        Self { items: TryUnfoldStream::new(watching, |state| Box::pin(state.next())), status }
    }

    /// Waits for the next changes. Returns `None` only if the watch has already returned an error.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Changes, Error>> {
        poll_fn(|context| self.items.poll(context)).await
    }

    /// Returns `false` if changes may be delayed: the node was down or cut off from the cluster
    /// when this watcher last waited for changes.
    pub fn is_current(&self) -> bool {
        lock(&self.status).is_current
    }

    /// Returns the kinds of key that the watch left out when it last waited for changes. Returns
    /// `None` for a watch of one key, or if the daemon is of 0.8.0.
    pub fn omitted(&self) -> Option<Omitted> {
        lock(&self.status).omitted.clone()
    }
}

impl Stream for Watcher {
    type Item = Result<Changes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.items.poll(context)
    }
}

struct WatchStreamState {
    client: Client,
    link: Link,
    subscription: WatchSubscription,
    status: Arc<Mutex<WatchStatus>>,
}

impl WatchStreamState {
    async fn next(mut self) -> Result<(Changes, Self), Error> {
        let Self { client, link, subscription, status } = &mut self;
        loop {
            if let Some(check) = subscription.check.clone() {
                subscription.on_checked(client.request::<IgnoredAny>(Call::new(check)).await)?;
            }
            let event = link.next(&mut subscription.watches, Clock::Monotonic).await?;
            let changes = subscription.on_event(event)?;
            *lock(status) = WatchStatus::of(subscription);
            if let Some(changes) = changes {
                return Ok((changes, self));
            }
        }
    }
}

/// A [`Stream`] of the successive leaders of an election, created by [`Client::observe`].
///
/// The stream ends only after it has yielded an error.
#[derive(Debug)]
pub struct Observer {
    items: TryUnfoldStream<(Link, Observe), Option<Leader>>,
}

impl Observer {
    pub(super) fn new(link: Link, machine: Observe) -> Self {
        let items = TryUnfoldStream::new((link, machine), |(mut link, mut machine)| {
            Box::pin(async move {
                loop {
                    if let Event::Changed(holder) =
                        link.next(&mut machine, Clock::Monotonic).await?
                    {
                        return Ok((Leader::of(holder), (link, machine)));
                    }
                }
            })
        });
        Self { items }
    }

    /// Waits for the next change of leader.
    ///
    /// Returns `Some(Ok(None))` if nobody leads, and `None` only if the observer has already
    /// returned an error. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Option<Leader>, Error>> {
        poll_fn(|context| self.items.poll(context)).await
    }
}

impl Stream for Observer {
    type Item = Result<Option<Leader>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.items.poll(context)
    }
}

/// One step of a [`TryUnfoldStream`]: a future that yields the next item `T`, and the state `S` to
/// pass to the following step.
type NextItemFuture<S, T> = Pin<Box<dyn Future<Output = Result<(T, S), Error>> + Send>>;

/// A stream that calls `step` on a state for each item, and ends after the first error.
struct TryUnfoldStream<S, T> {
    /// The future of the next item; `None` after an error. The mutex is never locked: it only makes
    /// the stream `Sync` and `UnwindSafe`.
    current: Option<Mutex<NextItemFuture<S, T>>>,
    step: fn(S) -> NextItemFuture<S, T>,
}

impl<S, T> TryUnfoldStream<S, T> {
    fn new(state: S, step: fn(S) -> NextItemFuture<S, T>) -> Self {
        Self { current: Some(Mutex::new(step(state))), step }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<T, Error>>> {
        let Some(current) = &mut self.current else { return Poll::Ready(None) };
        let current = current.get_mut().unwrap_or_else(PoisonError::into_inner);
        let outcome = ready!(current.as_mut().poll(context));
        self.current = None;
        Poll::Ready(Some(outcome.map(|(item, state)| {
            *self = Self::new(state, self.step);
            item
        })))
    }
}

impl<S, T> fmt::Debug for TryUnfoldStream<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.current.is_some() { "running" } else { "failed" })
    }
}
