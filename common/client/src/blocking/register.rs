//! Registrations of services. A background thread keeps each entry, also for the tokio client.

use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use distdb_protocol::client::leased_key::{self, Goal, KeyWatch, LeasedKey, RenewalSchedule};
use distdb_protocol::client::{Error, Machine, Patience};
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::key::Key;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Hello;
use distdb_protocol::value::Value;
use serde::de::DeserializeOwned;

use crate::blocking::background::{self, StopOnDrop, StopRequest};
use crate::blocking::{Client, UnixSocketNodeLink, wait_for};
use crate::config::Config;
use crate::key_value::to_value;
use crate::raw::{Clock, Deadline, LeasedKeyDriver};
use crate::service::Service;
use crate::shared_methods::{lock, result};

impl Client {
    /// Publishes the `address` of a service, such as `192.0.2.1:80`, until the returned
    /// [`Registration`] is dropped. `distdb-dns` serves the address.
    ///
    /// The entry is stored when this returns. It replaces an older entry with the same key. If the
    /// owner of that entry runs on this machine, the call first waits 2 seconds, and the owner gets
    /// its entry back when this registration ends.
    pub fn register(
        &self,
        service: impl Into<Service>,
        address: &str,
    ) -> Result<Registration, Error> {
        let (sender, started) = mpsc::channel();
        let on_started = move |outcome| drop(sender.send(outcome));
        let registration = Registration::start(&self.config, service.into(), address, on_started)?;
        started.recv().expect("the thread reports its start").map(|()| registration)
    }
}

/// A guard that keeps the entry of a service, created by [`Client::register`].
///
/// If the entry expires during an outage, or somebody deletes it, the guard stores it again.
/// Dropping the guard removes the entry, and blocks like [`Registration::close`].
#[derive(Debug)]
#[must_use = "the entry is removed when this is dropped"]
pub struct Registration {
    shared: Arc<RegistrationStatus>,
    /// `None` once the thread has ended.
    thread: Option<(StopOnDrop, JoinHandle<Result<(), Error>>)>,
}

#[derive(Debug, Default)]
struct RegistrationStatus {
    key: OnceLock<Key>,
    /// The error of the last update of the entry, if it has failed.
    failure: Mutex<Option<Error>>,
    /// The lease of the entry, with its cluster.
    lease: Mutex<Option<(Option<ClusterId>, LeaseId)>>,
}

impl Registration {
    /// Starts the thread. It calls `on_started` once it has stored the entry, or has given up.
    pub(crate) fn start(
        config: &Config,
        service: Service,
        address: &str,
        on_started: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) -> Result<Self, Error> {
        let address = to_value(address.as_bytes())?;
        let config = config.clone();
        let shared = Arc::<RegistrationStatus>::default();
        let status = Arc::clone(&shared);
        let thread = background::spawn("distdb-register", move |stop| {
            match EntryThread::new(&config, &service, address, status) {
                Ok(thread) => return thread.run(stop, on_started),
                Err(error) => on_started(Err(error)),
            }
            Ok(())
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns the key of the entry: `services/NAME/INSTANCE`.
    pub fn key(&self) -> &str {
        self.shared.key.get().expect("the entry was stored").as_str()
    }

    /// Checks that the last renewal of the entry has succeeded. The check is local, and sends no
    /// request.
    ///
    /// # Errors
    ///
    /// Fails during an outage, and with [`ConditionFailed`](crate::ErrorCode::ConditionFailed)
    /// while another process has the key. The guard keeps trying.
    pub fn check(&self) -> Result<(), Error> {
        lock(&self.shared.failure).clone().map_or(Ok(()), Err)
    }

    /// Returns the lease that the entry had at its last update, with its cluster.
    #[doc(hidden)]
    pub fn lease(&self) -> Option<(Option<ClusterId>, LeaseId)> {
        *lock(&self.shared.lease)
    }

    /// Removes the entry. If the request fails, the entry expires by itself.
    pub fn close(mut self) -> Result<(), Error> {
        self.stop_thread()
    }

    fn stop_thread(&mut self) -> Result<(), Error> {
        let Some((stop, thread)) = self.thread.take() else { return Ok(()) };
        drop(stop);
        thread.join().expect("the thread doesn't panic")
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _ = self.stop_thread(); // If the removal fails, the entry expires by itself.
    }
}

/// The state of the thread that keeps an entry.
struct EntryThread {
    entry: LeasedKeyDriver,
    link: UnixSocketNodeLink,
    request_timeout: Duration,
    renewals: RenewalSchedule,
    watch: KeyWatch,
    watch_link: UnixSocketNodeLink,
    status: Arc<RegistrationStatus>,
}

impl EntryThread {
    fn new(
        config: &Config,
        service: &Service,
        address: Value,
        status: Arc<RegistrationStatus>,
    ) -> Result<Self, Error> {
        let mut link = config.link();
        let key = service.key(|| match &config.first_node {
            Some(name) => Ok(name.to_string()),
            None => Ok(send::<Hello>(&mut link, Call::new(Request::Hello), config.timeout)?
                .node
                .to_string()),
        })?;
        status.key.get_or_init(|| key.clone());
        let entry = LeasedKey::entry(Clock::Boot.now(), key.clone(), address, service.ttl);
        let mut entry = LeasedKeyDriver::new(entry);
        entry.superseded.clone_from(&service.superseded);
        Ok(Self {
            entry,
            request_timeout: leased_key::request_timeout(config.timeout, service.ttl),
            renewals: RenewalSchedule::new(service.ttl / 3, &config.sockets()),
            watch: KeyWatch::new(Clock::Boot.now(), key, link.policy()),
            watch_link: link.another(),
            link,
            status,
        })
    }

    /// Keeps the entry until `stop` arrives or the start fails. Returns the outcome of its removal.
    fn run(
        mut self,
        stop: &StopRequest,
        on_started: impl FnOnce(Result<(), Error>),
    ) -> Result<(), Error> {
        let mut on_started = Some(on_started);
        let start_deadline = self.link.deadline();
        while !stop.has_arrived() {
            let began = Clock::Boot.now();
            let outcome = self.update(Goal::Store);
            *lock(&self.status.failure) = outcome.clone().err();
            *lock(&self.status.lease) = self.entry.machine.lease();
            let is_settled = match &outcome {
                Ok(()) => self.entry.machine.was_put(),
                Err(error) => start_deadline.remaining().is_zero() || !self.may_pass(error),
            };
            if let Some(on_started) = on_started.take_if(|_| is_settled) {
                on_started(outcome.clone());
                if outcome.is_err() {
                    break;
                }
            }
            let times = (began, Clock::Boot.now());
            let next_at = self.entry.machine.next_update_at(times, &outcome, &self.renewals);
            while Clock::Boot.now() < next_at && !stop.has_arrived() && !self.has_key_changed() {
                let wake_at = self.watch.wake_at().map_or(next_at, |at| at.min(next_at));
                let fds = [self.watch_link.as_fd(), Some(stop.as_fd())];
                wait_for(fds, Some(Clock::Boot.instant(wake_at)));
            }
        }
        self.update(Goal::Remove)
    }

    fn update(&mut self, goal: Goal) -> Result<(), Error> {
        self.entry.update(goal, |call| send(&mut self.link, call, self.request_timeout))
    }

    fn may_pass(&self, error: &Error) -> bool {
        leased_key::is_taken(error) || self.link.policy().may_pass(error, Patience::Lasting)
    }

    /// Takes all events that the watch of the key has, and returns whether there was one.
    fn has_key_changed(&mut self) -> bool {
        let mut next =
            || self.watch_link.turn(&mut self.watch, Clock::Boot).expect("it never fails");
        std::iter::from_fn(&mut next).count() > 0
    }
}

fn send<R: DeserializeOwned>(
    link: &mut UnixSocketNodeLink,
    call: Call,
    timeout: Duration,
) -> Result<R, Error> {
    let attempts = link.lasting_attempts(call, Deadline::after(timeout));
    Ok(result(link.run(attempts)?.0))
}
