//! Keeps a key stored under a lease, for as long as a process wants it: the entry of a service, or
//! the report of a process in a rollout.
//!
//! The lease is unlogged, so an idle process causes no writes. Nothing depends on the key being
//! there: if the lease has ended or the key was deleted, the next update stores the key again.
//!
//! Two processes may want the same entry. The newer one replaces the other's entry once; after
//! that, each only fills the key if it is free. The entry of a killed process is replaced at once.
//! The entry of a process that runs on the same machine is replaced after a trial period, and
//! restored when the newer process removes its own.
//!
//! An update is a short series of requests. The driver sends each with its usual retries, and under
//! its fence if it has one, so [`LeasedKey`] is not a [`Machine`](super::Machine) of raw lines.

mod key_watch;
mod schedule;
#[cfg(test)]
mod tests;

pub use key_watch::KeyWatch;
pub use schedule::RenewalSchedule;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use crate::client::{Error, decode, driver};
use crate::identity::{ClusterId, LeaseId};
use crate::key::Key;
use crate::ops::compare::{Compare, Conditions, Relation, Target};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Put, Selection};
use crate::ops::locks::{LeaseGrant, NamedLease};
use crate::ops::name;
use crate::ops::permission::Permission;
use crate::ops::reply::{Get, Item, Lease};
use crate::ops::request::{Call, Request};
use crate::ops::status::Hello;
use crate::ops::txn::Txn;
use crate::time::{Time, millis};
use crate::value::Value;

/// The prefix of the entries of all services, which are `services/NAME/INSTANCE`.
pub const SERVICES: &str = "services/";

/// The pause before a failed update is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long a new process waits before it takes over an entry from a running one. If a service was
/// started twice by mistake, the second copy fails within this time, as its port is in use. The
/// first copy then stays registered.
const TRIAL_PERIOD: Duration = Duration::from_secs(2);

/// Returns the key of a service's entry.
pub fn service_key(service: &str, instance: &str) -> Result<Key, Error> {
    name::check(service)?;
    name::check(instance)?;
    Ok(Key::try_from(format!("{SERVICES}{service}/{instance}").as_str()).expect("names are short"))
}

/// Returns all permissions for keeping the entry `key` of a service. A hint names the service's
/// folder, so that the rule works on every machine.
pub fn needs(key: &Key) -> Vec<Permission> {
    let (service, _instance) = key.as_str().rsplit_once('/').unwrap_or((key.as_str(), ""));
    vec![Permission::to_change(key.as_str()).in_folder(format!("{service}/"))]
}

/// Returns the timeout for the requests about a lease. It is at most a third of the TTL, which
/// leaves time to try another node before the lease expires.
pub fn request_timeout(usual: Duration, ttl: Duration) -> Duration {
    usual.min(ttl / 3)
}

/// What an update of a [`LeasedKey`] is to achieve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Renew the lease or grant a new one, and store the key if it is missing.
    Store,
    /// Remove the key, by revoking the lease.
    Remove,
    /// Delete an entry that a killed process may have left behind. Keep it if its owner runs.
    DeleteStale,
}

/// The request that the driver must send next, or `None` if the update has succeeded. An error ends
/// the update, but the next update may succeed.
pub type Step = Result<Option<Request>, Error>;

/// Tells whether the process that owns a lease of a cluster is known to run on this machine.
pub type IsRunning<'a> = &'a dyn Fn(Option<ClusterId>, LeaseId) -> bool;

/// The state of a key that is kept under a lease.
#[derive(Debug)]
pub struct LeasedKey {
    name: LeasedKeyName,
    value: Value,
    /// Whether `value` must be written even if the key exists.
    is_value_new: bool,
    ttl: Duration,
    cluster: Option<ClusterId>,
    lease: Option<LeaseId>,
    was_put: bool,
    trial_ends_at: Time,
    /// If this process took over the entry from a running one: the lease and the value that the key
    /// had, so that they can be restored.
    displaced: Option<(LeaseId, Value)>,
    awaited: Option<AwaitedReply>,
}

#[derive(Debug)]
enum LeasedKeyName {
    /// The entry of a service, which another process may want, too.
    Entry(Key),
    /// A prefix, to which the id of the lease is appended.
    PerLease(String),
}

#[derive(Debug)]
enum AwaitedReply {
    Hello,
    Renewal,
    Grant,
    /// The entry as it is before this process first stores it.
    OldEntry,
    Put,
    StaleEntry,
    Deletion,
    Restoration,
    Revocation,
}

impl LeasedKey {
    /// Describes the entry of a service. Its trial period begins `now`.
    pub fn entry(now: Time, key: Key, value: Value, ttl: Duration) -> Self {
        let trial_ends_at = now + TRIAL_PERIOD;
        Self { value, trial_ends_at, ..Self::new(LeasedKeyName::Entry(key), ttl) }
    }

    /// Describes a key that consists of `prefix` and the id of its lease, so that no other process
    /// wants it. Its value comes from [`Self::set_value`].
    pub fn per_lease(prefix: String, ttl: Duration) -> Self {
        Self::new(LeasedKeyName::PerLease(prefix), ttl)
    }

    fn new(name: LeasedKeyName, ttl: Duration) -> Self {
        Self {
            name,
            value: Value::default(),
            is_value_new: false,
            ttl,
            cluster: None,
            lease: None,
            was_put: false,
            trial_ends_at: Time::default(),
            displaced: None,
            awaited: None,
        }
    }

    /// Sets a value that the next update writes, for a key of [`Self::per_lease`].
    pub fn set_value(&mut self, value: Value) {
        assert!(matches!(self.name, LeasedKeyName::PerLease(_)), "an entry keeps its value");
        self.value = value;
        self.is_value_new = true;
    }

    /// Records which cluster the node belongs to. The lease of another cluster is forgotten,
    /// because its id may belong to another client here.
    pub fn set_cluster(&mut self, cluster: Option<ClusterId>) {
        if std::mem::replace(&mut self.cluster, cluster) != cluster {
            self.lease = None;
        }
    }

    /// Begins the trial period again, because the service starts only `now`.
    pub fn restart_trial(&mut self, now: Time) {
        self.trial_ends_at = now + TRIAL_PERIOD;
    }

    /// Returns the current lease with its cluster. The driver must show other processes that the
    /// owner of this lease runs, before it sends the next request.
    pub fn lease(&self) -> Option<(Option<ClusterId>, LeaseId)> {
        self.lease.map(|lease| (self.cluster, lease))
    }

    /// Returns whether the key has been stored at any time.
    pub fn was_put(&self) -> bool {
        self.was_put
    }

    /// Returns when to update again, after an update from `began` to `now`.
    pub fn next_update_at(
        &self,
        (began, now): (Time, Time),
        outcome: &Result<(), Error>,
        renewals: &RenewalSchedule,
    ) -> Time {
        // While another process has the key, a retry is useless: a `KeyWatch` reports its release.
        let needs_retry = outcome.as_ref().is_err_and(|error| !is_taken(error));
        let at = now + if needs_retry { RETRY_PAUSE } else { renewals.pause(now.0) };
        if !self.was_put && began < self.trial_ends_at { at.min(self.trial_ends_at) } else { at }
    }

    /// Begins an update.
    pub fn begin(&mut self, goal: Goal, is_running: IsRunning<'_>) -> Step {
        let is_entry = matches!(self.name, LeasedKeyName::Entry(_));
        match goal {
            Goal::Store if is_entry && self.cluster.is_none() => {
                self.request(AwaitedReply::Hello, Request::Hello)
            }
            Goal::Store => self.renew(),
            Goal::Remove => self.restore_displaced(is_running),
            Goal::DeleteStale => {
                self.request(AwaitedReply::StaleEntry, Request::get(self.key()?, None))
            }
        }
    }

    /// Returns the call in which to send `request`, the current [`Step`]. The first request for a
    /// service's entry carries all the permissions that the entry needs.
    pub fn call(&self, request: Request) -> Call {
        let is_first = matches!(self.awaited, Some(AwaitedReply::Grant | AwaitedReply::StaleEntry));
        match &self.name {
            LeasedKeyName::Entry(key) if is_first => Call::new(request).needing(needs(key)),
            LeasedKeyName::Entry(_) | LeasedKeyName::PerLease(_) => Call::new(request),
        }
    }

    /// Continues the update with the outcome of its last request: the reply's result, or the error.
    pub fn on_reply(
        &mut self,
        now: Time,
        reply: Result<Json, Error>,
        is_running: IsRunning<'_>,
    ) -> Step {
        let is_lease_over = reply.as_ref().is_err_and(Error::is_lease_over);
        match self.awaited.take().expect("a request was sent") {
            AwaitedReply::Hello => {
                self.cluster = parse::<Hello>(reply)?.cluster;
                self.renew()
            }
            AwaitedReply::Renewal if is_lease_over => self.grant(),
            AwaitedReply::Renewal | AwaitedReply::Grant => self.on_lease(&parse(reply)?),
            AwaitedReply::OldEntry => self.on_old_entry(now, parse::<Get>(reply)?.item, is_running),
            AwaitedReply::Put => {
                reply.map_err(explain_refused_put)?;
                self.was_put = true;
                self.is_value_new = false;
                Ok(None)
            }
            AwaitedReply::StaleEntry => match parse::<Get>(reply)?.item {
                Some(old) if self.running_owner(&old, is_running).is_some() => Ok(None),
                Some(_) | None => {
                    let delete = Request::delete(Selection::Key(self.key()?));
                    self.request(AwaitedReply::Deletion, delete)
                }
            },
            AwaitedReply::Deletion => reply.map(|_| None),
            // A failed restoration is harmless: the revocation deletes the key, and the displaced
            // process notices that, and stores the key again.
            AwaitedReply::Restoration => self.revoke(),
            AwaitedReply::Revocation => {
                if !is_lease_over {
                    reply?;
                }
                self.lease = None;
                Ok(None)
            }
        }
    }

    fn request(&mut self, awaited: AwaitedReply, request: Request) -> Step {
        self.awaited = Some(awaited);
        Ok(Some(request))
    }

    fn key(&self) -> Result<Key, Error> {
        let prefix = match &self.name {
            LeasedKeyName::Entry(key) => return Ok(key.clone()),
            LeasedKeyName::PerLease(prefix) => prefix,
        };
        let lease = self.lease.expect("a key that is named after its lease has a lease");
        let key = Key::try_from(format!("{prefix}{lease}").as_str());
        key.map_err(|error| Failure::bad_request(error.to_string()).into())
    }

    fn renew(&mut self) -> Step {
        let Some(lease) = self.lease else { return self.grant() };
        self.request(AwaitedReply::Renewal, Request::LeaseKeepAliveUnlogged(NamedLease { lease }))
    }

    fn grant(&mut self) -> Step {
        let grant = LeaseGrant::new(millis(self.ttl));
        self.request(AwaitedReply::Grant, Request::LeaseGrantUnlogged(grant))
    }

    fn on_lease(&mut self, renewed: &Lease) -> Step {
        self.lease = Some(renewed.lease);
        if renewed.keys_count > 0 && !self.is_value_new {
            self.was_put = true;
            return Ok(None);
        }
        match &self.name {
            LeasedKeyName::PerLease(_) => self.put(Conditions::default()),
            LeasedKeyName::Entry(_) if self.was_put => {
                self.put(Conditions { if_absent: true, ..Conditions::default() })
            }
            LeasedKeyName::Entry(key) => {
                self.request(AwaitedReply::OldEntry, Request::get(key.clone(), None))
            }
        }
    }

    fn on_old_entry(&mut self, now: Time, old: Option<Item>, is_running: IsRunning<'_>) -> Step {
        if let Some(old) = &old
            && let Some(lease) = self.running_owner(old, is_running)
        {
            if now < self.trial_ends_at {
                return Ok(None);
            }
            self.displaced = Some((lease, driver::value_of(old.clone())?));
        }
        let if_absent = old.is_none();
        let if_revision = old.map(|item| item.mod_revision);
        self.put(Conditions { if_absent, if_revision, ..Conditions::default() })
    }

    fn put(&mut self, conditions: Conditions) -> Step {
        let put =
            Put { conditions, lease: self.lease, ..Put::new(self.key()?, self.value.clone()) };
        self.request(AwaitedReply::Put, Request::Put(put))
    }

    /// Gives the entry back to the process from which it was taken over, if that still runs. One
    /// transaction overwrites the key, so that it is never missing.
    fn restore_displaced(&mut self, is_running: IsRunning<'_>) -> Step {
        let displaced = self.displaced.take().filter(|(lease, _)| is_running(self.cluster, *lease));
        let Some((lease, value)) = displaced else { return self.revoke() };
        let key = self.key()?;
        let then = vec![Request::Put(Put { lease: Some(lease), ..Put::new(key.clone(), value) })];
        let target = Target::Lease(self.lease);
        let compares = vec![Compare { key, relation: Relation::Equal, target }];
        self.request(AwaitedReply::Restoration, Request::Txn(Txn { compares, then, ..Txn::new() }))
    }

    fn revoke(&mut self) -> Step {
        let Some(lease) = self.lease else { return Ok(None) };
        self.request(AwaitedReply::Revocation, Request::LeaseRevoke(NamedLease { lease }))
    }

    /// Returns the lease of `entry`, if its owner is known to run on this machine.
    fn running_owner(&self, entry: &Item, is_running: IsRunning<'_>) -> Option<LeaseId> {
        entry.lease.filter(|lease| is_running(self.cluster, *lease))
    }
}

/// Returns whether an update has failed because the key belongs to another process, or because the
/// driver's fence has refused the write.
pub fn is_taken(error: &Error) -> bool {
    error.code() == Some(ErrorCode::ConditionFailed)
}

fn explain_refused_put(error: Error) -> Error {
    if !is_taken(&error) || error.is_fenced() {
        return error;
    }
    Failure::new(ErrorCode::ConditionFailed, "another process has registered it").into()
}

fn parse<R: DeserializeOwned>(reply: Result<Json, Error>) -> Result<R, Error> {
    serde_json::from_value(reply?).map_err(|error| decode::unreadable(&error))
}
