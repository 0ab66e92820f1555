//! Remembers the passwords of recent logins, as digests under a key that never leaves the process.
//!
//! A right one saves its next login the bcrypt, but the daemon still judges that login. A wrong one
//! is no new guess.
//!
//! So repeating a refused password does not count as a failed login, until users or roles change.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::ops::etcd_auth::AuthFacts;
use ring::hmac::{self, HMAC_SHA256};

use crate::password;

/// Long enough for a crowd that reconnects. Whoever reads this memory can guess without bcrypt.
const HASH_KEPT: Duration = Duration::from_mins(1);

/// Of each table. Without its entry, a login costs as much as the first one.
const ENTRIES_MAX: usize = 16_384;

static KEY: LazyLock<hmac::Key> =
    LazyLock::new(|| hmac::Key::new(HMAC_SHA256, &password::random::<32>()));
static HASHES: LazyLock<Mutex<HashMap<Vec<u8>, String>>> = LazyLock::new(Mutex::default);
static REFUSED: LazyLock<Mutex<HashSet<Vec<u8>>>> = LazyLock::new(Mutex::default);

/// What the cache knows a login by.
pub(super) struct LoginDigests {
    of_hash: Vec<u8>,
    /// A client may set another password with the same salt, so any change of users ends a refusal.
    of_refusal: Vec<u8>,
}

impl LoginDigests {
    /// `facts` has the user's salt.
    pub(super) fn new(client: IpAddr, user: &str, password: &str, facts: &AuthFacts) -> Self {
        let digest = |text: String| hmac::sign(&KEY, text.as_bytes()).as_ref().to_vec();
        let salted = (&facts.salt, password);
        Self {
            of_hash: digest(format!("{salted:?}")),
            of_refusal: digest(format!("{:?}", (salted, client, user, facts.auth_revision))),
        }
    }

    /// The result of bcrypt, if the daemon has just accepted it.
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
                tokio::time::sleep(HASH_KEPT).await;
                lock(&HASHES).remove(&self.of_hash);
            });
        }
    }

    /// Returns whether this is its first refusal.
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
