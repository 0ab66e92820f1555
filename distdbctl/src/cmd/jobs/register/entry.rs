//! The key of a service, which exists under a lease while the service is healthy.
//!
//! Two processes may want the same key. The newer one replaces the other's entry once; after that,
//! each only fills the key if it is free. The entry of a killed process is replaced at once. The
//! entry of a running one is replaced after a trial period, and restored when the newer one exits.
//!
//! The replaced entry is restored only if both processes share a machine and a network namespace
//! (see `lease_marker`). In that case it is also restored when the newer process's check fails.

use std::io::PipeWriter;
use std::sync::mpsc::{Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::Patience;
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Put, Selection};
use distdb_protocol::ops::locks::LeaseGrant;
use distdb_protocol::ops::reply::{Get, Item, Lease};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;
use serde::de::IgnoredAny;

use crate::cmd::jobs::register::lease_marker::LocalLeaseMarker;
use crate::cmd::jobs::register::renewal_schedule::RenewalSchedule;
use crate::support::change_watcher::KeyChangeWatcher;
use crate::support::locking::unlogged::UnloggedLeaseClient;
use crate::support::operands;
use crate::term::answer;
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, CliErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// The pause before `register` retries a failed write of the service's key, or a failed start of
/// the watch on that key.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long a new `register` process waits before it takes over a service's key from another
/// running `register`. If the service was started twice by mistake, the second copy fails within
/// this time, as its port is in use. The first copy then stays registered.
const TRIAL_PERIOD: Duration = Duration::from_secs(2);

const TAKEN: CliErrorCode = CliErrorCode::Node(ErrorCode::ConditionFailed);

const COLLISION: &str = "another process has registered it (machines that share a node or a \
    host name, as with --host, each need their own --instance NAME; see distdbctl help agents)";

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
    client: UnloggedLeaseClient,
    cluster: Option<ClusterId>,
    key: Key,
    value: Value,
    ttl: Duration,
    lease: Option<LeaseId>,
    lease_marker: Option<LocalLeaseMarker>,
    was_put: bool,
    trial_ends_at: Instant,
    /// If this process took over the service's key from another running `register` process: the
    /// lease and value that the key had, so that they can be restored.
    displaced: Option<(LeaseId, Value)>,
}

impl ServiceEntry {
    pub(super) fn new(
        client: CliNodeClient,
        cluster: Option<ClusterId>,
        key: Key,
        value: Value,
        ttl: Duration,
    ) -> Self {
        let trial_ends_at = Instant::now() + TRIAL_PERIOD;
        Self {
            client: UnloggedLeaseClient::new(client, ttl),
            cluster,
            key,
            value,
            ttl,
            lease: None,
            lease_marker: None,
            was_put: false,
            trial_ends_at,
            displaced: None,
        }
    }

    /// Does the first update of the service's key, before the service starts. Stores the key if
    /// `is_healthy`; otherwise deletes one left by an earlier run. Fails only for an error that
    /// retries can't fix, such as a missing permission.
    pub(super) fn begin(&mut self, is_healthy: bool) -> Result<(), CliError> {
        let outcome = if is_healthy { self.renew_and_store() } else { self.delete_stale_entry() };
        match outcome {
            Err(error)
                if !self.client.inner().may_pass(&error, Patience::Lasting)
                    && ![CliErrorCode::Node(ErrorCode::Quota), TAKEN].contains(&error.code) =>
            {
                let _ = self.remove();
                Err(error)
            }
            Ok(()) | Err(_) => {
                self.trial_ends_at = Instant::now() + TRIAL_PERIOD;
                Ok(())
            }
        }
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
        let renewals = RenewalSchedule::new(self.ttl / 3, &self.client.inner().globals.node);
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
            let began = Instant::now();
            let outcome =
                if is_healthy && !is_leaving { self.renew_and_store() } else { self.remove() };
            leaving.take_if(|_| is_leaving && outcome.is_ok());
            match (&outcome, is_failing) {
                (Err(error), false) => {
                    output.note(&format!("can't update {}: {error}; retrying", self.key));
                }
                (Ok(()), true) => output.note(&format!("{} is up to date again", self.key)),
                (Ok(()), false) | (Err(_), true) => {}
            }
            is_failing = outcome.is_err();
            // `TAKEN` means that another process owns the service's key. That needs no quick retry,
            // because a watch wakes this loop when the key changes.
            let needs_retry = outcome.is_err_and(|error| error.code != TAKEN);
            pause = if needs_retry { RETRY_PAUSE } else { renewals.pause(Clock::Boot.now().0) };
            if !self.was_put && began < self.trial_ends_at {
                pause = pause.min(self.trial_ends_at - began);
            }
        }
        if let Err(error) = self.remove() {
            output.note(&format!("can't remove {} ({error}); it expires by itself", self.key));
        }
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.client.request_timeout()
    }

    /// Keeps the service registered: renews its lease or grants a new one, and stores the service's
    /// key if it is missing.
    fn renew_and_store(&mut self) -> Result<(), CliError> {
        if self.cluster.is_none() {
            self.cluster = self.client.call::<Hello>(&Request::Hello)?.cluster;
        }
        let renewed = self.client.on_lease(self.lease, Request::LeaseKeepAlive)?;
        let Lease { lease, keys_count, .. } = match renewed {
            Some(lease) => lease,
            None => self.client.call(&Request::LeaseGrant(LeaseGrant::new(millis(self.ttl))))?,
        };
        if self.lease.replace(lease) != Some(lease) {
            self.lease_marker = LocalLeaseMarker::show(self.cluster, lease);
        }
        if keys_count == 0 {
            return self.put();
        }
        self.was_put = true;
        Ok(())
    }

    fn put(&mut self) -> Result<(), CliError> {
        let old = if self.was_put { None } else { self.read()? };
        if let Some((old, lease)) = old.as_ref().and_then(|item| Some((item, self.owner_of(item)?)))
        {
            if Instant::now() < self.trial_ends_at {
                return Ok(());
            }
            self.displaced = Some((lease, operands::checked_value(answer::of(old)?)?));
        }
        let if_absent = old.is_none();
        let if_revision = old.map(|item| item.mod_revision);
        let conditions = Conditions { if_absent, if_revision, ..Conditions::default() };
        let put =
            Put { conditions, lease: self.lease, ..Put::new(self.key.clone(), self.value.clone()) };
        self.client.call::<IgnoredAny>(&Request::Put(put)).map_err(|error| match error.code {
            TAKEN if !error.fenced => CliError { message: COLLISION.to_owned(), ..error },
            CliErrorCode::Node(_) | CliErrorCode::Own(_) => error,
        })?;
        self.was_put = true;
        Ok(())
    }

    /// Deletes the service's key, which a killed `register` process may have left behind. Keeps the
    /// key if its owner is known to be running.
    fn delete_stale_entry(&mut self) -> Result<(), CliError> {
        if self.read()?.is_some_and(|old| self.owner_of(&old).is_some()) {
            return Ok(());
        }
        self.client.call::<IgnoredAny>(&Request::delete(Selection::Key(self.key.clone()))).map(drop)
    }

    fn remove(&mut self) -> Result<(), CliError> {
        self.restore_displaced();
        self.client.on_lease::<IgnoredAny>(self.lease, Request::LeaseRevoke)?;
        self.lease = None;
        self.lease_marker = None;
        Ok(())
    }

    /// If this process took over the service's key from another `register` process that still runs,
    /// gives the key back. One transaction overwrites it, so that the key is never missing.
    fn restore_displaced(&mut self) {
        let is_running =
            |(lease, _): &(LeaseId, Value)| LocalLeaseMarker::is_shown(self.cluster, *lease);
        let Some((lease, value)) = self.displaced.take().filter(is_running) else { return };
        let key = self.key.clone();
        let target = Target::Lease(self.lease);
        let then = vec![Request::Put(Put { lease: Some(lease), ..Put::new(key.clone(), value) })];
        let compares = vec![Compare { key, relation: Relation::Equal, target }];
        // This transaction returns the key to the process from which we took it over. A failure is
        // harmless: we delete the key next, and that process notices and stores it again.
        let _ = self.client.call::<IgnoredAny>(&Request::Txn(Txn { compares, then, ..Txn::new() }));
    }

    fn read(&mut self) -> Result<Option<Item>, CliError> {
        Ok(self.client.call::<Get>(&Request::get(self.key.clone(), None))?.item)
    }

    /// Identifies the live owner of the service key `entry` by its lease. Returns `None` unless the
    /// process that registered the key is known to be running on this machine.
    fn owner_of(&self, entry: &Item) -> Option<LeaseId> {
        entry.lease.filter(|lease| LocalLeaseMarker::is_shown(self.cluster, *lease))
    }
}

/// Starts a thread that sends an event whenever the service's `key` changes, so that `register` can
/// store the key again at once if it was deleted.
pub(super) fn watch(globals: &GlobalFlags, key: Key, sender: Sender<ServiceEvent>) {
    let globals = GlobalFlags { quiet: true, ..globals.clone() };
    thread::spawn(move || {
        // Retry starting the watch until the daemon is up. Without the watch, a deleted key is
        // still noticed, but only at the next lease renewal.
        let mut changes = loop {
            match KeyChangeWatcher::without_outage_reports(&globals, Selection::Key(key.clone())) {
                Ok(changes) => break changes,
                Err(_) => thread::sleep(RETRY_PAUSE),
            }
        };
        while changes.wait_silently().is_ok() && sender.send(ServiceEvent::KeyChanged).is_ok() {}
    });
}
