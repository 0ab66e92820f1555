//! The connections, the lease and the signals of `queue take`.

use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::acquire::Acquire;
use distdb_protocol::client::queue::{Notice, TakeDriver, WorkDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::ops::request::RequestTag;
use distdb_protocol::time::Time;

use crate::cmd::jobs::locking;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::cmd::jobs::queue::job;
use crate::connect::client::CliNodeClient;
use crate::connect::outage::OutageReporter;
use crate::output::CliOutputStreams;
use crate::process::signals::UnixSignalReader;
use crate::process::waiting;

pub(super) struct CliTakeDriver<'a> {
    pub(super) client: CliNodeClient,
    pub(super) watch_client: CliNodeClient,
    /// The lease that the worker holds while it requests or processes an item.
    pub(super) held_lease: Option<HeldLease>,
    /// The cluster that has granted `held_lease`.
    pub(super) cluster: Option<ClusterId>,
    pub(super) outage: OutageReporter,
    pub(super) args: &'a QueueTakeArgs,
    pub(super) signals: &'static UnixSignalReader,
    pub(super) output: &'a CliOutputStreams,
}

impl TakeDriver for CliTakeDriver<'_> {
    type Requests = CliNodeClient;

    fn requests(&mut self) -> &mut CliNodeClient {
        &mut self.client
    }

    fn now(&self) -> Time {
        Clock::Monotonic.now()
    }

    fn lease_clock(&self) -> Time {
        Clock::Boot.now()
    }

    fn request_id(&mut self) -> Option<RequestTag> {
        Some(self.client.next_request_id())
    }

    async fn adopt_lease(
        &mut self,
        lease: LeaseId,
        ttl: Duration,
        sent: Time,
    ) -> Result<(), Error> {
        self.cluster = Some(self.client.cluster_id()?);
        let granted = Acquire::granted(lease, ttl, sent, self.client.policy());
        self.held_lease = Some(HeldLease::acquire(self.client.another(), granted)?);
        Ok(())
    }

    fn lease(&self) -> Option<LeaseId> {
        self.held_lease.as_ref().map(|held_lease| held_lease.id)
    }

    async fn fresh_lease(&mut self, ttl: Duration) -> Result<LeaseId, Error> {
        let held_lease = match &mut self.held_lease {
            Some(held_lease) => held_lease,
            none => {
                self.cluster = Some(self.client.cluster_id()?);
                none.insert(HeldLease::begin(self.client.another(), ttl)?)
            }
        };
        held_lease.freshen()?;
        Ok(held_lease.id)
    }

    async fn release(&mut self) {
        if let Some(held_lease) = self.held_lease.take() {
            locking::release_lease(held_lease, self.output);
        }
    }

    fn abandon(&mut self) {
        if let Some(held_lease) = self.held_lease.take() {
            held_lease.abandon();
        }
    }

    async fn next_event(
        &mut self,
        watches: &mut Watches,
        until: Option<Time>,
    ) -> Result<Option<Event>, Error> {
        let clock = Clock::Monotonic;
        while !self.is_interrupted() {
            let event = self.watch_client.turn(watches, clock)?;
            if event.is_some() || until.is_some_and(|until| clock.now() >= until) {
                return Ok(event);
            }
            let wake_at = watches.wake_at().into_iter().chain(until).min();
            let fds = self.watch_client.as_fd().into_iter().chain([self.signals.as_fd()]);
            waiting::until_readable_by(fds, wake_at.map(|at| clock.instant(at)));
        }
        Ok(None)
    }

    fn close_watches(&mut self) {
        self.watch_client = self.watch_client.another();
    }

    fn is_interrupted(&self) -> bool {
        self.signals.ending().is_some()
    }

    fn report(&mut self, notice: Notice<'_>) -> Result<(), Error> {
        match notice {
            Notice::Outage(error) => {
                let error = error.clone().into();
                self.outage.tolerate(error, "to resume", &self.client.globals, self.output)?;
            }
            Notice::Reachable => drop(self.outage.end()),
            Notice::Moved(id) => self.output.note(&job::moved_note(id, self.args)),
        }
        Ok(())
    }
}

impl WorkDriver for CliTakeDriver<'_> {
    async fn pause(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.is_interrupted() && Instant::now() < until {
            waiting::until_readable_by([self.signals.as_fd()], Some(until));
        }
    }

    fn report_slowdown(&mut self, failures: u32, pause: Duration) {
        let pause = humantime::format_duration(pause);
        self.output.note(&format!("{failures} failures in a row; pausing for {pause}"));
    }
}
