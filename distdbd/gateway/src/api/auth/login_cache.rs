//! Remembers the passwords of recent logins, as HMAC digests under a key that never leaves the
//! process.
//!
//! After a correct password, the next login with it skips bcrypt, but the daemon still decides
//! whether that login succeeds. After a wrong password, repeating it does not count as another
//! failed login, until users or roles change.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distdb_protocol::ops::etcd_auth::AuthFacts;
use ring::hmac::{self, HMAC_SHA256};

use crate::password;

/// How long the bcrypt hash of an accepted password is cached. This covers many clients that
/// reconnect at once. It is short because anyone who can read the cache's memory can test passwords
/// without the cost of bcrypt.
const HASH_TTL: Duration = Duration::from_mins(1);

/// The most entries in each of the two login caches: `HASHES` (accepted passwords) and `REFUSED`
/// (wrong passwords). A login that is not cached still works; it is checked in full.
const ENTRIES_MAX: usize = 16_384;

static KEY: LazyLock<hmac::Key> =
    LazyLock::new(|| hmac::Key::new(HMAC_SHA256, &password::random::<32>()));
static HASHES: LazyLock<Mutex<HashMap<Vec<u8>, String>>> = LazyLock::new(Mutex::default);
static REFUSED: LazyLock<Mutex<HashSet<Vec<u8>>>> = LazyLock::new(Mutex::default);

/// The lookup keys of one login in the caches of accepted and of refused passwords. They are HMAC
/// digests, so that the caches hold no password.
pub(super) struct LoginDigests {
    of_hash: Vec<u8>,
    /// This login's lookup key in `REFUSED`, the cache of wrong passwords. It changes whenever
    /// users or roles change, because a wrong password may then have become correct.
    of_refusal: Vec<u8>,
}

impl LoginDigests {
    /// Computes the HMAC digests under which this login is looked up in the caches of accepted and
    /// wrong passwords. `facts` must be the daemon's answer to `AuthQuestion::Salt` for `user`.
    pub(super) fn new(client: IpAddr, user: &str, password: &str, facts: &AuthFacts) -> Self {
        let digest = |text: String| hmac::sign(&KEY, text.as_bytes()).as_ref().to_vec();
        let salted = (&facts.salt, password);
        Self {
            of_hash: digest(format!("{salted:?}")),
            // Include the auth revision, to notice a new password. The salt is not enough, because
            // a client can set a new password with the old salt.
            of_refusal: digest(format!("{:?}", (salted, client, user, facts.auth_revision))),
        }
    }

    /// Returns the cached bcrypt hash of the password, if the daemon has accepted it recently.
    pub(super) fn hash(&self) -> Option<String> {
        lock(&HASHES).get(&self.of_hash).cloned()
    }

    pub(super) fn was_refused(&self) -> bool {
        lock(&REFUSED).contains(&self.of_refusal)
    }

    pub(super) fn on_accepted(self, hash: String) {
        let mut hashes = lock(&HASHES);
        if hashes.len() < ENTRIES_MAX && hashes.insert(self.of_hash.clone(), hash).is_none() {
            tokio::spawn(async move {
                tokio::time::sleep(HASH_TTL).await;
                lock(&HASHES).remove(&self.of_hash);
            });
        }
    }

    /// Adds this login's password to the cache of wrong passwords. Returns `false` if it was
    /// already there.
    pub(super) fn on_refused(self) -> bool {
        let mut refused = lock(&REFUSED);
        if refused.len() >= ENTRIES_MAX {
            refused.clear();
        }
        refused.insert(self.of_refusal)
    }
}

fn lock<T>(table: &Mutex<T>) -> MutexGuard<'_, T> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}
