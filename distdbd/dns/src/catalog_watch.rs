//! Keeps the catalog up to date. After a failure, the last state stays.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::{Client, Entry, Error, ErrorCode, Event, Range, Watch, Watcher};

use crate::catalog::{PREFIX, ServiceCatalog};
use crate::server::DnsServer;
use crate::visible_keys::{KeysChecksum, VisibleKeys};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How often the progress of a quiet watch is requested.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a user who may read only some services looks whether these are still the same.
const COMPARE_INTERVAL: Duration = Duration::from_secs(4);

/// How long a comparison waits for events that the node has sent before its checksum. If they take
/// longer, the catalog is loaded needlessly.
const DELIVERY_MAX: Duration = Duration::from_millis(200);

pub(crate) fn run(client: &Client, server: &DnsServer) {
    let mut reported = None;
    loop {
        let Err(error) = follow(client, server);
        let was_current = server.is_current.swap(false, Relaxed);
        if reported.replace(error.kind()) != Some(error.kind()) || was_current {
            tracing::warn!("can't follow {PREFIX}, retrying: {error}");
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Watches outlast restarts of the daemon. They fail after a compaction or a restore.
fn follow(client: &Client, server: &DnsServer) -> Result<Infallible, Error> {
    if server.catalog().is_none() {
        load(client, server, |_| {})?; // Only this needs no majority.
    }
    loop {
        // Lists and watches of a prefix silently omit what the user may not read. A watch of the
        // key `services/` lasts exactly as long as nothing is omitted.
        match client.watch(Watch::key(PREFIX)) {
            Ok(sentinel) => follow_all(client, server, sentinel)?,
            Err(error) if error.code() == Some(ErrorCode::Denied) => follow_some(client, server)?,
            Err(error) => return Err(error),
        }
    }
}

/// Loads and follows the services as long as we may read all of them.
fn follow_all(client: &Client, server: &DnsServer, mut sentinel: Watcher) -> Result<(), Error> {
    let revision = load(client, server, |_| {})?;
    let mut watcher = client.watch(Watch::prefix(PREFIX).from(revision + 1))?;
    loop {
        apply_next(server, &mut watcher)?;
        if sentinel.next_within(Duration::ZERO).is_some_and(|it| it.is_err()) {
            return Ok(());
        }
    }
}

/// Loads and follows the services that we may read, as long as the node shows the same ones.
fn follow_some(client: &Client, server: &DnsServer) -> Result<(), Error> {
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
        if !compare(client, server, &mut watcher, &mut keys)? {
            return Ok(());
        }
    }
}

/// Whether the node shows exactly our keys. It follows the watch to the revision of the checksum.
fn compare(
    client: &Client,
    server: &DnsServer,
    watcher: &mut Watcher,
    keys: &mut VisibleKeys,
) -> Result<bool, Error> {
    let Some(checksum) = KeysChecksum::request(client) else { return Ok(false) };
    let mut later = Vec::new();
    while later.is_empty()
        && let Some(changes) = watcher.next_within(DELIVERY_MAX)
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

/// Applies and returns the next changes, if they come soon.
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

/// Replaces the catalog, shows each key to `on_listed`, and returns their revision.
fn load(
    client: &Client,
    server: &DnsServer,
    mut on_listed: impl FnMut(&Entry),
) -> Result<u64, Error> {
    let list = match client.list(PREFIX) {
        // The node's own copy is better than nothing, but may be older than our last state.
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
        report(&entry.key, catalog.set(&entry.key, Some(&entry.value)).filter(|_| is_new()));
    }
    if server.catalog().as_ref() == Some(&catalog) {
        return Ok(revision);
    }
    let [services, instances, _] = catalog.counts();
    *server.catalog_mut() = Some(catalog);
    tracing::info!(services, instances, revision, "loaded the services");
    Ok(revision)
}

/// Queries see all changes of a revision at once, and don't wait for the log.
fn apply(server: &DnsServer, events: &[Event]) {
    let mut guard = server.catalog_mut();
    let catalog = guard.as_mut().expect("it is loaded before it is watched");
    let reasons: Vec<_> =
        events.iter().map(|it| catalog.set(&it.key, it.value.as_deref())).collect();
    drop(guard);
    for (event, reason) in events.iter().zip(reasons) {
        report(&event.key, reason);
    }
}

/// The value may be a secret, and is not logged.
fn report(key: &str, reason: Option<&str>) {
    if let Some(reason) = reason {
        tracing::warn!("skipping {key}: {reason}");
    }
}
