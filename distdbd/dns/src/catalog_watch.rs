//! Keeps the catalog up to date. After a failure, the last state stays.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::{Client, Error, ErrorCode, Event, Range, Watch};

use crate::catalog::{PREFIX, ServiceCatalog};
use crate::server::DnsServer;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How often the progress of a quiet watch is requested.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a user who may read only some services looks whether these are still the same.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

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
        load(client, server)?; // Only this needs no majority.
    }
    loop {
        // Lists and watches of a prefix silently omit what the user may not read. A watch of the
        // key `services/` lasts exactly as long as nothing is omitted.
        match client.watch(Watch::key(PREFIX)) {
            Ok(mut sentinel) => follow_while(client, server, || {
                sentinel.next_within(Duration::ZERO).is_none_or(|it| it.is_ok())
            })?,
            Err(error) if error.code() == Some(ErrorCode::Denied) => {
                let begun = Instant::now();
                follow_while(client, server, || begun.elapsed() < RELOAD_INTERVAL)?;
            }
            Err(error) => return Err(error),
        }
    }
}

fn follow_while(
    client: &Client,
    server: &DnsServer,
    mut goes_on: impl FnMut() -> bool,
) -> Result<(), Error> {
    let revision = load(client, server)?;
    let mut watcher = client.watch(Watch::prefix(PREFIX).from(revision + 1))?;
    loop {
        if let Some(changes) = watcher.next_within(CHECK_INTERVAL) {
            apply(server, &changes?.events);
        }
        match (server.is_current.swap(watcher.is_current(), Relaxed), watcher.is_current()) {
            (true, false) => tracing::warn!("the node is down or cut off; keeping the last state"),
            (false, true) => tracing::info!("following changes"),
            (true, true) | (false, false) => {}
        }
        if !goes_on() {
            return Ok(());
        }
    }
}

/// Replaces the catalog, and returns its revision.
fn load(client: &Client, server: &DnsServer) -> Result<u64, Error> {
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
