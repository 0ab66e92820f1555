//! Keeps the entry of a service while the service is healthy, and reports the failures of that.
//! [`LeasedKey`] has the rules, also for two processes that want the same key.

use std::io::PipeWriter;
use std::sync::mpsc::{Receiver, Sender};
use std::thread;
use std::time::Duration;

use distdb_client::raw::{Clock, LeasedKeyDriver};
use distdb_protocol::client::leased_key::{self, Goal, KeyWatch, LeasedKey, RenewalSchedule};
use distdb_protocol::client::{Error, Machine, Patience};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::value::Value;

use crate::connect::client::{CliNodeClient, Deadline};
use crate::connect::refusal;
use crate::error::CliError;
use crate::output::CliOutputStreams;
use crate::process::waiting;

const COLLISION_ADVICE: &str = " (machines that share a node or a host name, as with --host, each \
    need their own --instance NAME; see distdbctl help agents)";

/// An event for the thread that keeps a service registered, by storing and deleting its key.
pub(super) enum ServiceEvent {
    Healthy(bool),
    KeyChanged,
    /// This process has received a stop signal. Delete the service's key now, before the service is
    /// stopped.
    Leaving,
    Ended,
}

pub(super) struct ServiceEntry {
    client: CliNodeClient,
    driver: LeasedKeyDriver,
    key: Key,
    ttl: Duration,
}

impl ServiceEntry {
    pub(super) fn new(
        client: CliNodeClient,
        cluster: Option<ClusterId>,
        key: Key,
        value: Value,
        ttl: Duration,
    ) -> Self {
        let mut machine = LeasedKey::entry(Clock::Boot.now(), key.clone(), value, ttl);
        machine.set_cluster(cluster);
        Self { client, driver: LeasedKeyDriver::new(machine), key, ttl }
    }

    /// Does the first update of the service's key, before the service starts. Stores the key if
    /// `is_healthy`; otherwise deletes one left by an earlier run. Fails only for an error that
    /// retries can't fix, such as a missing permission.
    pub(super) fn begin(&mut self, is_healthy: bool) -> Result<(), CliError> {
        if let Err(error) = self.update(if is_healthy { Goal::Store } else { Goal::DeleteStale })
            && !self.client.policy().may_pass(&error, Patience::Lasting)
            && !leased_key::is_taken(&error)
            && error.code() != Some(ErrorCode::Quota)
        {
            let _ = self.update(Goal::Remove);
            return Err(error.into());
        }
        self.driver.machine.restart_trial(Clock::Boot.now());
        Ok(())
    }

    /// Keeps the service's key stored while `events` say that it is healthy, until the service has
    /// ended. When the service is about to stop, deletes the key, and then closes the pipe
    /// `leaving` to tell the main thread.
    pub(super) fn follow(
        mut self,
        mut is_healthy: bool,
        events: &Receiver<ServiceEvent>,
        leaving: PipeWriter,
        output: &CliOutputStreams,
    ) {
        let renewals = RenewalSchedule::new(self.ttl / 3, &self.client.globals.node);
        let mut is_failing = false;
        let mut pause = Duration::ZERO;
        let mut is_leaving = false;
        let mut leaving = Some(leaving);
        'service: loop {
            // Drain all pending events before acting. Several health check results may have queued
            // up during a slow request, and only the latest counts.
            for event in events.recv_timeout(pause).into_iter().chain(events.try_iter()) {
                match event {
                    ServiceEvent::Healthy(has_passed) => is_healthy = has_passed,
                    ServiceEvent::KeyChanged => {}
                    ServiceEvent::Leaving => is_leaving = true,
                    ServiceEvent::Ended => break 'service,
                }
            }
            let began = Clock::Boot.now();
            let outcome =
                self.update(if is_healthy && !is_leaving { Goal::Store } else { Goal::Remove });
            leaving.take_if(|_| is_leaving && outcome.is_ok());
            match (&outcome, is_failing) {
                (Err(error), false) => {
                    let advice = if leased_key::is_taken(error) { COLLISION_ADVICE } else { "" };
                    let error = CliError::from(error.clone());
                    let grant = error.hint.as_ref().filter(|_| refusal::lacks_rule(&error));
                    let grant = grant.map(|hint| format!("; {hint}")).unwrap_or_default();
                    let key = &self.key;
                    output.note(&format!("can't update {key}: {error}{advice}; retrying{grant}"));
                }
                (Ok(()), true) => output.note(&format!("{} is up to date again", self.key)),
                (Ok(()), false) | (Err(_), true) => {}
            }
            is_failing = outcome.is_err();
            let now = Clock::Boot.now();
            pause =
                self.driver.machine.next_update_at((began, now), &outcome, &renewals).since(now);
        }
        if let Err(error) = self.update(Goal::Remove).map_err(CliError::from) {
            output.note(&format!("can't remove {} ({error}); it expires by itself", self.key));
        }
    }

    pub(super) fn request_timeout(&self) -> Duration {
        leased_key::request_timeout(self.client.timeout(), self.ttl)
    }

    fn update(&mut self, goal: Goal) -> Result<(), Error> {
        let timeout = self.request_timeout();
        self.driver.update(goal, |call| {
            let reply = self.client.send_until(call, Deadline::after(timeout))?;
            Ok(reply.result.expect("a success has a result"))
        })
    }
}

/// Starts a thread that sends an event whenever the service's `key` changes, so that `register` can
/// store the key again at once if it was deleted.
pub(super) fn watch(mut client: CliNodeClient, key: Key, sender: Sender<ServiceEvent>) {
    thread::spawn(move || {
        let mut watch = KeyWatch::new(Clock::Monotonic.now(), key, client.policy());
        loop {
            while client.turn(&mut watch, Clock::Monotonic).expect("it never fails").is_some() {
                if sender.send(ServiceEvent::KeyChanged).is_err() {
                    return;
                }
            }
            let wake_at = watch.wake_at().map(|at| Clock::Monotonic.instant(at));
            waiting::until_readable_by(client.as_fd(), wake_at);
        }
    });
}
