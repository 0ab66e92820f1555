//! The parts of followers that the blocking and the tokio client share.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use distdb_protocol::client::follow::{self, Event};
use distdb_protocol::client::watch::{PROGRESS, SILENCE_MAX};
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::time::Time;

use crate::key_value::{Entry, invalid, to_prefix};
use crate::raw::{Clock, Deadline};

/// A copy that has had no update for this long is not current. A silent node is reported sooner, so
/// this detects that the process was paused, or that its runtime has stopped.
const UPDATE_GAP_MAX: Duration = SILENCE_MAX.saturating_add(PROGRESS);

/// All entries of a [`Follower`](crate::Follower), as they were at one revision.
///
/// While a part of the prefix is outside raft mode, the entries have no common revision. They may
/// then be newer than `revision`, and have only a part of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The entries, by their whole keys.
    pub entries: BTreeMap<String, Entry>,
    /// The entries have all changes up to this revision, and no later one.
    pub revision: u64,
    /// The kinds of key that the entries lack, or `None` if the daemon is of 0.8.0.
    pub omitted: Option<Omitted>,
}

/// The keys to follow, for [`Client::follow`](crate::Client::follow).
///
/// A string converts into all keys that have it as their prefix.
#[derive(Debug, Clone)]
#[must_use]
pub struct Follow {
    prefix: String,
    accepts_part: bool,
    wait: Option<Duration>,
}

impl Follow {
    /// Selects all keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), accepts_part: false, wait: None }
    }

    /// Follows the keys that the user may read, instead of failing if others are forbidden.
    pub fn partial(self) -> Self {
        Self { accepts_part: true, ..self }
    }

    /// Limits the wait for the keys to `wait`, which may be zero, so that a service can start while
    /// its node is down.
    ///
    /// If the keys are not loaded in time, `follow` returns a follower that is empty and not
    /// [current](crate::Follower::is_current), and loads them when it can. If the node refuses them
    /// only after that time, [`Follower::check`](crate::Follower::check) has the reason.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Returns when `follow` stops waiting for the keys, if it begins now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.wait.map(|wait| Deadline::after(wait).node)
    }

    pub(crate) fn into_machine(self, policy: Policy) -> Result<follow::Follow, Error> {
        let machine = follow::Follow::new(Clock::Monotonic.now(), to_prefix(&self.prefix)?, policy);
        Ok(match self.wait {
            Some(_) => machine.failing_if_refused(self.accepts_part),
            None => machine.failing_at_start(self.accepts_part),
        })
    }
}

impl<S: AsRef<str>> From<S> for Follow {
    fn from(prefix: S) -> Self {
        Self::prefix(prefix.as_ref())
    }
}

/// The copy that a follower's clones read, and that its thread or task updates.
#[derive(Debug, Default, Clone)]
pub(crate) struct FollowedKeys {
    pub(crate) items: BTreeMap<Key, Item>,
    pub(crate) revision: u64,
    pub(crate) omitted: Option<Omitted>,
    /// Counts the changes of `items`, and of whether the copy is current.
    pub(crate) generation: u64,
    is_loaded: bool,
    /// Whether the copy was current after the last event.
    was_current: bool,
    /// Whether the copy is current, or else why not. `None` while that is not known.
    status: Option<Result<(), Error>>,
    /// The time of the last event, by [`Clock::Boot`].
    updated_at: Time,
}

impl FollowedKeys {
    /// Applies an event of the machine. Returns whether those who wait for a change must be woken.
    pub(crate) fn on_event(&mut self, event: Event) -> bool {
        // After a long gap between events, a reader may have found the copy outdated.
        let mut has_changed = self.was_current && self.check().is_err();
        self.updated_at = Clock::Boot.now();
        match event {
            Event::Loaded(update) | Event::Advanced(update) => {
                has_changed |= !update.changes.is_empty();
                if !std::mem::replace(&mut self.is_loaded, true) {
                    self.status = None;
                }
                self.revision = update.revision;
                for (key, item) in update.changes {
                    match item {
                        Some(item) => self.items.insert(key, item),
                        None => self.items.remove(&key),
                    };
                }
            }
            Event::Omitted(omitted) => self.omitted = Some(omitted),
            Event::Dropped(error) => {
                has_changed |= !std::mem::take(&mut self.items).is_empty();
                self.status = Some(Err(error));
            }
            Event::Current => self.status = Some(Ok(())),
            Event::Outdated(error) => self.status = Some(Err(error)),
        }
        let is_current = matches!(self.status, Some(Ok(())));
        has_changed |= std::mem::replace(&mut self.was_current, is_current) != is_current;
        self.generation += u64::from(has_changed);
        has_changed
    }

    /// Returns whether the keys are loaded, and it is known whether they are current.
    pub(crate) fn has_started(&self) -> bool {
        self.is_loaded && self.status.is_some()
    }

    /// Returns a duplicate that is not current, and prepares the new `machine` to update it.
    #[cfg(feature = "tokio")]
    pub(crate) fn duplicate_for(&self, machine: &mut follow::Follow) -> Self {
        if self.is_loaded {
            machine.adopt_copy(self.items.values().cloned().collect(), self.revision);
        }
        let generation = self.generation + u64::from(self.was_current);
        Self { generation, was_current: false, status: None, ..self.clone() }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        match &self.status {
            Some(Err(error)) => Err(error.clone()),
            Some(Ok(())) if Clock::Boot.now().since(self.updated_at) < UPDATE_GAP_MAX => Ok(()),
            Some(Ok(())) => Err(invalid(ErrorCode::Timeout, "the copy gets no updates")),
            None => Err(invalid(ErrorCode::NotReady, "the keys are still being loaded")),
        }
    }
}

/// Defines the methods that read the copy, once for both clients. Invoke it inside an `impl` that
/// has a method `keys`, which locks the [`FollowedKeys`].
macro_rules! read_methods {
    () => {
        /// Returns the entry for `key`, which includes the prefix. This sends no request.
        pub fn get(&self, key: &str) -> Option<crate::Entry> {
            let item = self.keys().items.get(key).cloned();
            item.map(crate::Entry::of)
        }

        /// Returns the value of `key` as text, or `default` if the key is missing or not UTF-8.
        pub fn text(&self, key: &str, default: &str) -> String {
            self.setting(key, |text| Some(text.to_owned())).unwrap_or_else(|| default.to_owned())
        }

        /// Returns the value of `key` as a boolean, spelled as for `distdbctl render --jinja`.
        ///
        /// `true`, `yes`, `on` and all numbers except zero are true. `false`, `no`, `off`, zero,
        /// `null`, `~`, `[]`, `{}` and the empty value are false. Letter case and surrounding white
        /// space don't matter. Returns `default` if the key is missing, or has another value.
        pub fn flag(&self, key: &str, default: bool) -> bool {
            self.setting(key, distdb_protocol::client::setting::flag).unwrap_or(default)
        }

        /// Returns the value of `key` as a number, such as a `u32` or an `f64`.
        ///
        /// The spellings are those of `distdbctl render --jinja`, such as `1_000`, `0x10`, `2.5e3`,
        /// and `on` for 1. Returns `default` if the key is missing, or `T` can't hold its value.
        pub fn number<T: std::str::FromStr>(&self, key: &str, default: T) -> T {
            let number = self.setting(key, distdb_protocol::client::setting::number);
            number.and_then(|number| number.to_string().parse().ok()).unwrap_or(default)
        }

        /// Parses the value of `key` as JSON. Returns `default` if the key is missing, or its value
        /// is not the JSON of a `T`.
        pub fn json<T: serde::de::DeserializeOwned>(&self, key: &str, default: T) -> T {
            self.setting(key, distdb_protocol::client::setting::json).unwrap_or(default)
        }

        fn setting<T>(&self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
            parse(self.get(key)?.text()?)
        }

        /// Returns the number of keys.
        pub fn len(&self) -> usize {
            self.keys().items.len()
        }

        /// Returns whether there are no keys.
        pub fn is_empty(&self) -> bool {
            self.len() == 0
        }

        /// Copies all entries. Unlike several calls of [`Self::get`], a snapshot never has only a
        /// part of a transaction.
        pub fn snapshot(&self) -> crate::Snapshot {
            let keys = self.keys();
            let items: Vec<_> = keys.items.values().cloned().collect();
            let revision = keys.revision;
            let omitted = keys.omitted.clone();
            drop(keys);
            let entries = items.into_iter().map(crate::Entry::of);
            let entries = entries.map(|entry| (entry.key.clone(), entry)).collect();
            crate::Snapshot { entries, revision, omitted }
        }

        /// Returns the revision up to which the copy has all changes.
        pub fn revision(&self) -> u64 {
            self.keys().revision
        }

        /// Returns whether changes arrive. If not, [`Self::check`] has the reason.
        pub fn is_current(&self) -> bool {
            self.check().is_ok()
        }

        /// Checks that changes arrive. The check is local, and sends no request. It takes about 3
        /// seconds to notice a node that hangs or is cut off.
        ///
        /// # Errors
        ///
        /// Fails while the copy may be out of date. The follower keeps trying to recover.
        pub fn check(&self) -> Result<(), crate::Error> {
            self.keys().check()
        }
    };
}
pub(crate) use read_methods;
