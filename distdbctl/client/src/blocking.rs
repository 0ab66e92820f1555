//! The blocking client.

mod lease;

pub use lease::{Lease, LockGuard};

use std::os::fd::BorrowedFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::watch::{CONNECT_MAX, Watches};
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Delete, Incr, Selection};
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::{self, ReplyLine};
use distdb_protocol::ops::request::{Call, Request};
use nix::poll::{PollFd, PollFlags, poll};
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::config::{Config, UnixSocketTransport};
use crate::election::{Leader, LeaderPoller};
use crate::key_value::{Entry, ListPager, Range, invalid, to_key};
use crate::lease::Lock;
use crate::raw::{self, Clock, Deadline};
use crate::shared_methods::{SharedSession, lock, methods, result};
use crate::watch::{Changes, Watch, WatchSubscription};

type UnixSocketNodeLink = raw::Link<UnixSocketTransport>;

/// A client whose methods block.
///
/// A client has one connection, and one request in flight. Threads may share it; a clone has a
/// connection of its own, and so has each watch, lease and lock.
#[derive(Debug)]
pub struct Client {
    link: Mutex<UnixSocketNodeLink>,
    config: Config,
    session: SharedSession,
}

impl Client {
    /// Connects. It waits for a daemon that is starting, up to the timeout.
    pub fn connect(config: impl Into<Config>) -> Result<Self, Error> {
        let client = Self::new(config);
        lock(&client.link).connect(Awaits::Known, Deadline::after(client.config.timeout))?;
        Ok(client)
    }

    /// A client that connects when it is first used.
    pub fn new(config: impl Into<Config>) -> Self {
        let config = config.into();
        Self { link: Mutex::new(config.link()), session: SharedSession::new(&config), config }
    }

    /// A clone whose requests have this timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        // With request ids of its own: a node remembers only the latest writes of each client.
        Self { session: self.session.clone(), ..Self::new(self.config.clone().timeout(timeout)) }
    }

    methods!(;);

    /// Lists keys in the order of their bytes. Pages are fetched as they are needed; in raft mode
    /// all are of the same revision, unless a part of the range is in another mode.
    pub fn list(&self, range: impl Into<Range>) -> Result<List<'_>, Error> {
        let mut list = List { client: self, pages: ListPager::new(range.into()) };
        list.fetch().map(|()| list)
    }

    /// Begins a watch. It sees every change that is made after this returns.
    pub fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        let (selection, request) = watch.into_request()?;
        let mut link = self.another();
        let (begun, _) =
            link.run(link.lasting_attempts(Call::new(request.clone()), link.deadline()))?;
        let watches =
            Watches::begun(Clock::Monotonic.now(), request, &result(begun), link.policy());
        Ok(Watcher { link, subscription: WatchSubscription::new(watches, selection) })
    }

    /// Grants a lease, which a thread renews until it is dropped.
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        lease::grant(self.another(), ttl)
    }

    /// Waits for a lock, and holds it until the guard is dropped.
    pub fn lock(&self, lock: impl Into<Lock>) -> Result<LockGuard, Error> {
        lease::acquire(&self.another(), &lock.into())
    }

    /// Follows an election or a lock: first the current leader, then each change, with `None` while
    /// nobody leads. A leader that is replaced before the observer has asked again is skipped.
    pub fn observe(&self, name: &str) -> Result<Observer, Error> {
        let request = locks::Leader::new(to_key(name)?);
        let current = self.request_result(Request::Leader(request.clone()))?;
        let link = self.another();
        Ok(Observer { poller: Some(LeaderPoller::new(request, current, link.policy())), link })
    }

    fn another(&self) -> UnixSocketNodeLink {
        lock(&self.link).another()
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
        let attempts = link.attempts(call, deadline);
        let outcome = link.run(attempts);
        if is_of_session {
            self.session.note(&outcome);
        }
        outcome
    }
}

impl Clone for Client {
    fn clone(&self) -> Self {
        self.with_timeout(self.config.timeout)
    }
}

/// The keys of [`Client::list`]. It ends after an error.
#[derive(Debug)]
pub struct List<'a> {
    client: &'a Client,
    pages: ListPager,
}

impl List<'_> {
    /// The revision of the state that is listed; 0 if the cluster has no raft mode.
    pub fn revision(&self) -> u64 {
        self.pages.revision
    }

    fn fetch(&mut self) -> Result<(), Error> {
        while let Some(request) = self.pages.due() {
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

/// A running watch. As an iterator it waits for each change, and ends only after an error.
#[derive(Debug)]
pub struct Watcher {
    link: UnixSocketNodeLink,
    subscription: WatchSubscription,
}

impl Watcher {
    /// The next changes; `None` if there are none within `timeout`, or an error came before.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Changes, Error>> {
        self.next_by(Some(Deadline::after(timeout).node))
    }

    /// False if the last wait found the node down or cut off, so that changes may be delayed.
    pub fn is_current(&self) -> bool {
        self.subscription.is_current
    }

    fn next_by(&mut self, deadline: Option<Instant>) -> Option<Result<Changes, Error>> {
        if self.subscription.has_failed {
            return None;
        }
        let outcome = self.wait(deadline);
        self.subscription.conclude(outcome).transpose()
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
            if let Some(changes) = subscription.on_event(event) {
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

/// The leaders of [`Client::observe`]. As an iterator it waits for each, and ends only after an error.
#[derive(Debug)]
pub struct Observer {
    link: UnixSocketNodeLink,
    /// `None` after an error.
    poller: Option<LeaderPoller>,
}

impl Observer {
    /// The next change; `None` if there is none within `timeout`, or an error came before.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<Option<Leader>, Error>> {
        self.next_by(Some(Deadline::after(timeout).node))
    }

    fn next_by(&mut self, deadline: Option<Instant>) -> Option<Result<Option<Leader>, Error>> {
        let outcome = next_event(&mut self.link, self.poller.as_mut()?, deadline);
        outcome.inspect_err(|_| self.poller = None).transpose()
    }
}

impl Iterator for Observer {
    type Item = Result<Option<Leader>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_by(None)
    }
}

/// Runs a machine until its next event, at most until `deadline`.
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

/// Waits until a descriptor is readable, at most `until` then. It may return early.
fn wait_for<const N: usize>(fds: [Option<BorrowedFd<'_>>; N], until: Option<Instant>) {
    let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
    let mut watched: Vec<_> = fds.into_iter().flatten().map(readable).collect();
    let _ = poll(&mut watched, raw::poll_timeout(until));
}
