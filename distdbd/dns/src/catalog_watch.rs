//! Keeps the catalog of services up to date, with the machine [`Follow`].
//!
//! During an outage, queries are answered from the last known state. But if the server has lost its
//! permission or its member, the cluster goes on without it, and they are answered with SERVFAIL.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use distdb_client::Config;
use distdb_client::raw::{Clock, Deadline};
use distdb_protocol::client::follow::{Event, Follow, Update};
use distdb_protocol::client::leased_key::SERVICES;
use distdb_protocol::ops::reply::Item;

use crate::server::DnsServer;

pub(crate) fn run(config: &Config, server: &DnsServer) {
    let mut link = config.link();
    let mut follow = Follow::new(Clock::Monotonic.now(), SERVICES.to_owned(), link.policy());
    // The kind of the error that was logged last, in the current outage.
    let mut reported = None;
    loop {
        let event = link.next_event(&mut follow, Deadline::after(Duration::MAX).node);
        match event.expect("it retries every error") {
            Some(Event::Loaded(update)) => {
                let is_news = server.catalog().is_none() || !update.changes.is_empty();
                apply(server, &update);
                if is_news && let Some(catalog) = &*server.catalog() {
                    let [services, instances, _] = catalog.counts();
                    let revision = update.revision;
                    tracing::info!(services, instances, revision, "loaded the services");
                }
            }
            Some(Event::Advanced(update)) => apply(server, &update),
            Some(Event::Dropped(error)) => {
                *server.catalog_mut() = None;
                tracing::error!("answering SERVFAIL until {SERVICES} can be read again: {error}");
            }
            Some(Event::Current) => {
                server.is_current.store(true, Relaxed);
                reported = None;
                tracing::info!("following changes");
            }
            Some(Event::Outdated(error)) => {
                server.is_current.store(false, Relaxed);
                if reported.replace(error.kind()) != Some(error.kind()) {
                    tracing::warn!("can't follow {SERVICES}, retrying: {error}");
                }
            }
            Some(Event::Omitted(_)) | None => {}
        }
    }
}

/// Applies `update` to the catalog under one lock, so that queries see all changes of a revision at
/// once. Warnings are logged after unlocking, so that queries don't wait for the logger.
fn apply(server: &DnsServer, update: &Update) {
    let mut guard = server.catalog_mut();
    let catalog = guard.get_or_insert_default();
    let mut skipped = Vec::new();
    for (key, item) in &update.changes {
        let reason = catalog.set(key.as_str(), item.as_ref().map(Item::value_bytes));
        skipped.extend(reason.map(|reason| (key, reason)));
    }
    drop(guard);
    for (key, reason) in skipped {
        // The value may be a secret, so it is omitted.
        tracing::warn!("skipping {key}: {reason}");
    }
}
