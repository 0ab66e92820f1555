//! Keeps the catalog of services up to date with a watch.
//!
//! During an outage, queries are answered from the last known state. But if the server has lost its
//! permission or its member, the cluster goes on without it, and they are answered with SERVFAIL.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::{Client, Entry, Error, ErrorCode, Event, Range, Watch, Watcher};

use crate::catalog::{PREFIX, ServiceCatalog};
use crate::server::DnsServer;
use crate::visible_keys::{KeysChecksum, VisibleKeys};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long the DNS server waits for changes of services before it checks whether its watch is
/// still in contact with the cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the DNS server checks whether a change of the access rules has altered which service
/// keys it may read. The check is skipped while the server's Unix user may read all services.
const COMPARE_INTERVAL: Duration = Duration::from_secs(4);

/// The DNS server verifies its copy of the service keys against a checksum from the node. It first
/// waits this long for watch events that are still on their way. An event that arrives even later
/// only causes a needless reload.
const EVENT_WAIT_MAX: Duration = Duration::from_millis(200);

pub(crate) fn run(client: &Client, server: &DnsServer) {
    let mut reported = None;
    loop {
        let Err(error) = follow(client, server);
        let was_current = server.is_current.swap(false, Relaxed);
        if matches!(error.code(), Some(ErrorCode::Denied | ErrorCode::Removed))
            && server.catalog_mut().take().is_some()
        {
            tracing::error!("answering SERVFAIL until {PREFIX} can be read again: {error}");
        }
        if reported.replace(error.kind()) != Some(error.kind()) || was_current {
            tracing::warn!("can't follow {PREFIX}, retrying: {error}");
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Loads the services, and keeps them up to date with a watch. Returns only on an error. The watch
/// survives restarts of distdbd, but fails after a compaction or a restore from a backup.
fn follow(client: &Client, server: &DnsServer) -> Result<Infallible, Error> {
    if server.catalog().is_none() {
        load(client, server, |_| {})?; // Unlike a watch, this works without a majority.
    }
    loop {
        // Test whether this process's Unix user may read all services. The node denies a watch of
        // the exact key `services/` whenever access rules may hide any key below it. A prefix watch
        // can't serve as the test, because it silently omits unreadable keys.
        match client.watch(Watch::key(PREFIX)) {
            Ok(sentinel) => follow_all(client, server, sentinel)?,
            Err(error) if error.code() == Some(ErrorCode::Denied) => {
                follow_visible(client, server)?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Loads all services, and keeps applying their changes. This is for a Unix user that may read all
/// services.
///
/// `sentinel` is a watch that fails when the user loses that permission. This function then returns
/// `Ok`, and the caller checks the permissions again.
fn follow_all(client: &Client, server: &DnsServer, mut sentinel: Watcher) -> Result<(), Error> {
    let revision = load(client, server, |_| {})?;
    let mut watcher = client.watch(Watch::prefix(PREFIX).from(revision + 1))?;
    loop {
        apply_next(server, &mut watcher)?;
        if sentinel.next_within(Duration::ZERO).is_some_and(|changes| changes.is_err()) {
            return Ok(());
        }
    }
}

/// Loads the services and keeps them up to date, for a Unix user that may read only some of them.
/// Returns `Ok` when the caller must reload the services.
///
/// A change of the access rules can hide or reveal keys without any watch event. To detect that,
/// this periodically compares the loaded keys with a checksum from the node.
fn follow_visible(client: &Client, server: &DnsServer) -> Result<(), Error> {
    let mut keys = VisibleKeys::default();
    let revision = load(client, server, |entry| keys.on_listed(entry))?;
    let mut watcher = client.watch(Watch::prefix(PREFIX).from(revision + 1))?;
    loop {
        let compare_at = Instant::now() + COMPARE_INTERVAL;
        while Instant::now() < compare_at {
            for event in apply_next(server, &mut watcher)? {
                keys.on_event(&event);
            }
        }
        if !visible_keys_match(client, server, &mut watcher, &mut keys)? {
            return Ok(());
        }
    }
}

/// Whether `keys`, the DNS server's copy of the service keys, matches a checksum that the node
/// computes. The checksum is for one revision, so events from `watcher` are first applied to bring
/// the copy up to that revision.
fn visible_keys_match(
    client: &Client,
    server: &DnsServer,
    watcher: &mut Watcher,
    keys: &mut VisibleKeys,
) -> Result<bool, Error> {
    let Some(checksum) = KeysChecksum::request(client) else { return Ok(false) };
    let mut later = Vec::new();
    while later.is_empty()
        && let Some(changes) = watcher.next_within(EVENT_WAIT_MAX)
    {
        let events = changes?.events;
        apply(server, &events);
        for event in events {
            if event.revision <= checksum.revision {
                keys.on_event(&event);
            } else {
                later.push(event);
            }
        }
    }
    let is_same = keys.matches(client, checksum);
    for event in later {
        keys.on_event(&event);
    }
    Ok(is_same)
}

/// Waits up to [`CHECK_INTERVAL`] for changes of service keys, applies them to the service catalog,
/// and returns them. Also records in `server.is_current` whether the watch is in contact with the
/// cluster.
fn apply_next(server: &DnsServer, watcher: &mut Watcher) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    if let Some(changes) = watcher.next_within(CHECK_INTERVAL) {
        events = changes?.events;
        apply(server, &events);
    }
    match (server.is_current.swap(watcher.is_current(), Relaxed), watcher.is_current()) {
        (true, false) => tracing::warn!("the node is down or cut off; keeping the last state"),
        (false, true) => tracing::info!("following changes"),
        (true, true) | (false, false) => {}
    }
    Ok(events)
}

/// Replaces the catalog with a fresh list of the services, and calls `on_listed` for each key.
/// Returns the revision of the list.
fn load(
    client: &Client,
    server: &DnsServer,
    mut on_listed: impl FnMut(&Entry),
) -> Result<u64, Error> {
    let list = match client.list(PREFIX) {
        // The linearizable read has failed, and no services are loaded yet, so fall back to a stale
        // read. Once services are loaded, a stale read could replace them with older data.
        Err(error) if error.code().is_some() && server.catalog().is_none() => {
            client.list(Range::prefix(PREFIX).stale())?
        }
        list => list?,
    };
    let revision = list.revision();
    let mut catalog = ServiceCatalog::default();
    for entry in list {
        let entry = entry?;
        on_listed(&entry);
        let is_new = || server.catalog().as_ref().is_none_or(|old| !old.skips(&entry.key));
        warn_if_skipped(
            &entry.key,
            catalog.set(&entry.key, Some(&entry.value)).filter(|_| is_new()),
        );
    }
    if server.catalog().as_ref() == Some(&catalog) {
        return Ok(revision);
    }
    let [services, instances, _] = catalog.counts();
    *server.catalog_mut() = Some(catalog);
    tracing::info!(services, instances, revision, "loaded the services");
    Ok(revision)
}

/// Applies `events` to the catalog under one lock, so that queries see all changes of a revision at
/// once. Warnings are logged after unlocking, so that queries don't wait for the logger.
fn apply(server: &DnsServer, events: &[Event]) {
    let mut guard = server.catalog_mut();
    let catalog = guard.as_mut().expect("it is loaded before it is watched");
    let reasons: Vec<_> =
        events.iter().map(|event| catalog.set(&event.key, event.value.as_deref())).collect();
    drop(guard);
    for (event, reason) in events.iter().zip(reasons) {
        warn_if_skipped(&event.key, reason);
    }
}

/// Logs why `key` is skipped, if there is a `reason`. The value may be a secret, so it is omitted.
fn warn_if_skipped(key: &str, reason: Option<&str>) {
    if let Some(reason) = reason {
        tracing::warn!("skipping {key}: {reason}");
    }
}
