//! A lock that clients contend for, and their writes under its fencing token.
//!
//! For claims that do not wait, the token is the revision at which the lock was acquired. So if a
//! write with token T is accepted at revision R, no client acquired the lock between T and R.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys;
use distdb_protocol::ops::locks::{Claimant, LeaseGrant, Lock, NamedLease, Unlock};
use distdb_protocol::ops::reply::{self, Claimed, Lease, Unlocked};
use distdb_protocol::ops::request::{Call, Request};
use serde::de::DeserializeOwned;

use crate::cluster::client::{Client, key, text};
use crate::sim::dice::Dice;

/// Clients.
const CLIENTS: u64 = 3;

/// Without being kept alive, so that some lose the lock while they hold it.
const TTL_MS: u64 = 2_000;

/// Of a request.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Between two requests of a client.
const PAUSE: Duration = Duration::from_millis(50);

/// What clients were told.
#[derive(Debug, Default)]
pub struct Locks {
    /// Tokens.
    pub tokens: BTreeSet<u64>,
    /// Writes that were taken, by revision, and their fences.
    pub writes: BTreeMap<u64, u64>,
}

impl Locks {
    /// Nobody writes who has lost the lock.
    pub fn judge(&self) {
        for (revision, token) in &self.writes {
            let other = self.tokens.range(token + 1..*revision).next();
            assert_eq!(other, None, "a write at {revision} was fenced by {token} only");
        }
    }
}

/// Clients contend until `is_over`.
pub fn contend(sockets: &[PathBuf], number: u64, is_over: &AtomicBool) -> Locks {
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                scope.spawn(move || {
                    let mut locks = Locks::default();
                    let mut dice = Dice::new(number << 8 | client);
                    while !is_over.load(Ordering::Relaxed) {
                        let _ = hold(&sockets[dice.below(sockets.len())], number, &mut locks);
                        thread::sleep(PAUSE);
                    }
                    locks
                })
            })
            .collect();
        let mut all = Locks::default();
        for client in clients {
            let locks = client.join().expect("it comes to its end");
            for token in locks.tokens {
                assert!(all.tokens.insert(token), "two have got token {token}");
            }
            all.writes.extend(locks.writes);
        }
        all
    })
}

/// Gets the lock, writes a few times, and gives it back, unless something comes in between.
fn hold(socket: &Path, number: u64, locks: &mut Locks) -> Option<()> {
    let mut client = Client::connect_with(socket, TIMEOUT * 2).ok()?;
    let name = key(&format!("lock-{number}"));
    let lease: Lease = ask(&mut client, Request::LeaseGrant(LeaseGrant::new(TTL_MS)))?;
    let lock =
        Lock { value: text("holder"), no_wait: true, ..Lock::new(name.clone(), lease.lease) };
    let claimed: Option<Claimed> = ask(&mut client, Request::Lock(lock));
    let Some(Claimed { token, .. }) = claimed else {
        return revoke(&mut client, lease.lease);
    };
    locks.tokens.insert(token);
    for _ in 0..5 {
        thread::sleep(PAUSE);
        let conditions = Conditions { fence: Some(token), ..Conditions::default() };
        let put = keys::Put { conditions, ..keys::Put::new(name.clone(), text("held")) };
        let put: reply::Written = ask(&mut client, Request::Put(put))?;
        locks.writes.insert(put.revision, token);
    }
    let by = Claimant::Token(token);
    let _: Unlocked = ask(&mut client, Request::Unlock(Unlock { name, by }))?;
    revoke(&mut client, lease.lease)
}

fn revoke(client: &mut Client, lease: LeaseId) -> Option<()> {
    ask::<serde_json::Value>(client, Request::LeaseRevoke(NamedLease { lease })).map(drop)
}

fn ask<R: DeserializeOwned>(client: &mut Client, request: Request) -> Option<R> {
    let call = Call { timeout: Some(TIMEOUT), ..Call::new(request) };
    client.try_ask(&call).ok()?.ok()
}
