//! The blocking client.

mod background;
mod driver;
pub(crate) mod follow;
mod lease;
pub(crate) mod once;
pub(crate) mod queue;
pub(crate) mod register;

pub use lease::{Lease, LockGuard};

use std::os::fd::BorrowedFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::observe::{self, Observe};
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::watch::{CONNECT_MAX, Watches};
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::keys::{Delete, Incr, Selection};
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::{self, ReplyLine};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use nix::poll::{PollFd, PollFlags, poll};
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::config::{Config, UnixSocketTransport};
use crate::election::Leader;
use crate::key_value::{Entry, ListPager, Range, invalid, to_key};
use crate::lease::Lock;
use crate::raw::{self, Clock, Deadline, WriteFences};
use crate::shared_methods::{
    SharedSession, lock, methods, refuse_ambiguous, refuse_other_modes, result,
};
use crate::watch::{Changes, Watch, WatchSubscription};

type UnixSocketNodeLink = raw::Link<UnixSocketTransport>;

/// A blocking client for a distdb cluster.
///
/// A client has one connection, with at most one request in flight. Threads may share a client, and
/// then wait for each other's requests. Each clone, watch, lease and lock opens its own connection.
#[derive(Debug)]
pub struct Client {
    link: Mutex<UnixSocketNodeLink>,
    config: Config,
    session: SharedSession,
    fences: WriteFences,
    queue_places: queue::QueuePlaces,
}

impl Client {
    /// Creates a client and connects it to a node.
    ///
    /// If the daemon is still starting, this waits for it, up to the [timeout](Config::timeout).
    pub fn connect(config: impl Into<Config>) -> Result<Self, Error> {
        let client = Self::new(config);
        lock(&client.link).connect(Awaits::Known, Deadline::after(client.config.timeout))?;
        Ok(client)
    }

    /// Creates a client without connecting. The first request opens the connection.
    pub fn new(config: impl Into<Config>) -> Self {
        let config = config.into();
        let link = Mutex::new(config.link());
        Self {
            link,
            session: SharedSession::new(&config),
            fences: WriteFences::inherited(),
            queue_places: queue::QueuePlaces::default(),
            config,
        }
    }

    /// Returns a clone of this client whose requests time out after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        // Create the clone with `new`, so that it gets its own client id. A node detects retries by
        // remembering the latest writes of each client id. With a shared id, one clone's writes
        // could push the other's out, whose retries would then be refused.
        let client = Self::new(self.config.clone().timeout(timeout));
        Self {
            session: self.session.clone(),
            fences: self.fences.clone(),
            queue_places: self.queue_places.clone(),
            ..client
        }
    }

    methods!(;);

    /// Returns an iterator over the keys in `range` and their values, in byte order of the keys.
    ///
    /// Pages of keys are fetched as they are needed. If the entire range is in raft mode, all pages
    /// are read at the same revision.
    ///
    /// # Errors
    ///
    /// Fails if the user may read only a part of the range, unless it is [`Range::partial`].
    pub fn list(&self, range: impl Into<Range>) -> Result<List<'_>, Error> {
        let mut list = List { client: self, pages: ListPager::new(range.into()) };
        list.fetch().map(|()| list)
    }

    /// Starts watching keys for changes.
    ///
    /// The returned [`Watcher`] sees every change that is made after this method returns.
    ///
    /// # Errors
    ///
    /// Fails if the user may read only a part of the keys, unless the watch is [`Watch::partial`].
    /// A running watch fails in the same way when the user loses a part.
    pub fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        let required = watch.required_keys();
        let (selection, request) = watch.into_request()?;
        let mut link = self.another();
        let (mut begun, _) =
            link.run(link.lasting_attempts(Call::new(request.clone()), link.deadline()))?;
        let omitted = begun.header.omitted.take();
        let watches =
            Watches::begun(Clock::Monotonic.now(), request, &result(begun), link.policy());
        let mut subscription = WatchSubscription::new(watches, selection, required);
        if let Some(omitted) = omitted {
            subscription.on_omitted(*omitted)?;
        }
        Ok(Watcher { link, subscription })
    }

    /// Creates a lease with the time to live `ttl`.
    ///
    /// A background thread renews the lease until the returned [`Lease`] is dropped.
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        lease::grant(self.another(), ttl)
    }

    /// Acquires a cluster-wide lock, blocking until it is available.
    ///
    /// The lock is held until the returned [`LockGuard`] is dropped. Use [`Lock::wait`] to limit
    /// the wait.
    pub fn lock(&self, lock: impl Into<Lock>) -> Result<LockGuard, Error> {
        lease::hold_lock(self, lease::prepare(self, &lock.into())?)
    }

    /// Returns an iterator over the successive leaders of the election or lock `name`.
    ///
    /// The [`Observer`] yields the current leader first, and then each change, with `None` while
    /// nobody leads. It polls, so it skips a leader that is replaced between two of its requests.
    pub fn observe(&self, name: &str) -> Result<Observer, Error> {
        let name = to_key(name)?;
        let current = self.request_result(Request::Leader(locks::Leader::new(name.clone())))?;
        let link = self.another();
        let machine = Observe::new(Clock::Monotonic.now(), name, current, link.policy());
        Ok(Observer { link, machine: Some(machine) })
    }

    /// Returns a client with its own connection, whose writes are also fenced by `fences`.
    fn fenced(&self, fences: Fences) -> Self {
        Self {
            link: Mutex::new(self.another()),
            config: self.config.clone(),
            session: self.session.clone(),
            fences: self.fences.around(fences),
            queue_places: self.queue_places.clone(),
        }
    }

    fn another(&self) -> UnixSocketNodeLink {
        lock(&self.link).another()
    }

    fn refuse_ambiguous(&self, prefix: &str) -> Result<(), Error> {
        run_blocking(refuse_ambiguous(&mut driver::BlockingDriver::of(self), prefix))
    }

    fn refuse_other_modes(&self, spans: &[Span]) -> Result<(), Error> {
        run_blocking(refuse_other_modes(&mut driver::BlockingDriver::of(self), spans))
    }

    fn request<R: DeserializeOwned>(
        &self,
        mut call: Call,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        let deadline = Deadline::after(self.config.timeout);
        let mut link = lock(&self.link);
        if deadline.remaining().is_zero() {
            let message = "timed out waiting for other threads' requests on this client";
            return Err(invalid(ErrorCode::Timeout, message));
        }
        let is_of_session = self.session.prepare(&mut call);
        let outcome = link.run_fenced(call, &self.fences, deadline);
        if is_of_session {
            self.session.record(&outcome);
        }
        outcome
    }
}

impl Clone for Client {
    fn clone(&self) -> Self {
        self.with_timeout(self.config.timeout)
    }
}

/// An iterator over a range of keys and their values, created by [`Client::list`].
///
/// The iterator ends after it has yielded an error.
#[derive(Debug)]
pub struct List<'a> {
    client: &'a Client,
    pages: ListPager,
}

impl List<'_> {
    /// Returns the revision at which the keys are read, or 0 if the cluster has no raft mode.
    pub fn revision(&self) -> u64 {
        self.pages.revision
    }

    /// Returns the kinds of key that the list leaves out, or `None` if the daemon is of 0.8.0.
    pub fn omitted(&self) -> Option<&crate::Omitted> {
        self.pages.omitted.as_ref()
    }

    fn fetch(&mut self) -> Result<(), Error> {
        while let Some(request) = self.pages.take_next_request() {
            let page = self.client.request(Call::new(request.clone()))?;
            self.pages.on_page(request, page)?;
        }
        Ok(())
    }
}

impl Iterator for List<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.fetch().map(|()| self.pages.pop()).transpose()
    }
}

/// An iterator over the changes to watched keys, created by [`Client::watch`].
///
/// The iterator blocks until the next changes arrive. It ends only after it has yielded an error.
#[derive(Debug)]
pub struct Watcher {
    link: UnixSocketNodeLink,
    subscription: WatchSubscription,
}

impl Watcher {
    /// Waits up to `timeout` for the next changes.
    ///
    /// Returns `None` if no change arrives in time, or if the watch has already returned an error.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Changes, Error>> {
        self.next_by(Some(Deadline::after(timeout).node))
    }

    /// Returns `false` if changes may be delayed, because the last wait for changes found the node
    /// down or cut off from the cluster.
    pub fn is_current(&self) -> bool {
        self.subscription.is_current
    }

    /// Returns the kinds of key that the watch left out when it last waited for changes. Returns
    /// `None` for a watch of one key, or if the daemon is of 0.8.0.
    pub fn omitted(&self) -> Option<crate::Omitted> {
        self.subscription.omitted.clone()
    }

    fn next_by(&mut self, deadline: Option<Instant>) -> Option<Result<Changes, Error>> {
        if self.subscription.has_failed {
            return None;
        }
        let outcome = self.wait(deadline);
        self.subscription.record_failure(outcome).transpose()
    }

    fn wait(&mut self, deadline: Option<Instant>) -> Result<Option<Changes>, Error> {
        let Self { link, subscription } = self;
        loop {
            if let Some(check) = subscription.check.clone() {
                let mut other = link.another();
                let attempts =
                    other.lasting_attempts(Call::new(check), Deadline::after(CONNECT_MAX));
                subscription.on_checked(other.run::<IgnoredAny>(attempts))?;
            }
            let Some(event) = next_event(link, &mut subscription.watches, deadline)? else {
                return Ok(None);
            };
            if let Some(changes) = subscription.on_event(event)? {
                return Ok(Some(changes));
            }
        }
    }
}

impl Iterator for Watcher {
    type Item = Result<Changes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_by(None)
    }
}

/// An iterator over the successive leaders of an election, created by [`Client::observe`].
///
/// The iterator blocks until the leader changes. It ends only after it has yielded an error.
#[derive(Debug)]
pub struct Observer {
    link: UnixSocketNodeLink,
    /// `None` after an error, which ends the iteration.
    machine: Option<Observe>,
}

impl Observer {
    /// Waits up to `timeout` for the next change of leader.
    ///
    /// Returns `Some(Ok(None))` if nobody leads. Returns `None` if the leader does not change in
    /// time, or if the observer has already returned an error.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Option<Leader>, Error>> {
        self.next_by(Some(Deadline::after(timeout).node))
    }

    fn next_by(&mut self, deadline: Option<Instant>) -> Option<Result<Option<Leader>, Error>> {
        loop {
            match next_event(&mut self.link, self.machine.as_mut()?, deadline).transpose()? {
                Ok(observe::Event::Changed(holder)) => return Some(Ok(Leader::of(holder))),
                Ok(observe::Event::Unchanged | observe::Event::Interrupted(_)) => {}
                Err(error) => {
                    self.machine = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

impl Iterator for Observer {
    type Item = Result<Option<Leader>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_by(None)
    }
}

/// Drives a client state machine, such as a watch, until it yields an event. Returns `None` if
/// `deadline` passes first.
fn next_event<M: Machine>(
    link: &mut UnixSocketNodeLink,
    machine: &mut M,
    deadline: Option<Instant>,
) -> Result<Option<M::Event>, Error> {
    loop {
        let event = link.turn(machine, Clock::Monotonic)?;
        if event.is_some() || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Ok(event);
        }
        let wake_at = machine.wake_at().map(|at| Clock::Monotonic.instant(at));
        wait_for([link.as_fd()], wake_at.into_iter().chain(deadline).min());
    }
}

/// Blocks until one of `fds` is readable, or the time `until` is reached. May return early.
fn wait_for<const N: usize>(fds: [Option<BorrowedFd<'_>>; N], until: Option<Instant>) {
    let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
    let mut watched: Vec<_> = fds.into_iter().flatten().map(readable).collect();
    let _ = poll(&mut watched, raw::poll_timeout(until));
}
