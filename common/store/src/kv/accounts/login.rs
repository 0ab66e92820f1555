//! Logins and tokens of etcd users. A token is signed, not stored, so every member accepts it at
//! once, and neither getting nor using one writes to the log.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use distdb_protocol::ops::etcd_auth::{AuthRefusal, EtcdLogin, SALT_BYTES};
use hmac_sha256::{HMAC, Hash};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::kv::accounts::{Accounts, EtcdUserAccount};

impl Accounts {
    /// Returns the bcrypt salt of a user's password; `None` if the user is unknown or has no hash,
    /// so that no password can match.
    pub(super) fn salt(&self, name: &str) -> Result<Option<String>, AuthRefusal> {
        self.secret()?;
        match self.user(name) {
            Ok(user) if user.is_passwordless => Err(AuthRefusal::Passwordless),
            user => Ok(user.ok().and_then(salt_of).map(str::to_owned)),
        }
    }

    pub(super) fn log_in(
        &self,
        name: &str,
        hash: &str,
        unix_ms: u64,
    ) -> Result<EtcdLogin, AuthRefusal> {
        let secret = self.secret()?;
        // Compare in constant time, so that the timing reveals nothing about the stored hash.
        let is_right = |stored: &String| Hash::verify(stored, &Hash::hash(hash.as_bytes()));
        let user = self.user(name).ok().filter(|user| user.hash.as_ref().is_some_and(is_right));
        let credential =
            user.and_then(|user| self.credential(user)).ok_or(AuthRefusal::WrongPassword)?;
        let mut signed = postcard::to_stdvec(&(name, credential, unix_ms)).expect("all is sized");
        signed.extend(HMAC::mac(&signed, secret));
        let token = URL_SAFE_NO_PAD.encode(signed);
        Ok(EtcdLogin { token, user: name.to_owned(), credential, age_ms: 0 })
    }

    /// Whether the etcd user `name` exists, and a login with `hash` fails as a wrong password.
    pub fn is_wrong_password(&self, name: &str, hash: &str) -> bool {
        self.user(name).is_ok() && self.log_in(name, hash, 0) == Err(AuthRefusal::WrongPassword)
    }

    /// Verifies an etcd login token, and returns the login that it stands for. Returns `None` if
    /// the token is forged or was invalidated, as by a change of the user's password.
    pub(super) fn verify(&self, token: &str, unix_ms: u64) -> Option<EtcdLogin> {
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (claims, signature) = bytes.split_last_chunk()?;
        HMAC::verify(claims, self.secret().ok()?, signature).then_some(())?;
        let (user, credential, issued_ms): (String, u64, u64) =
            postcard::from_bytes(claims).ok()?;
        self.credential(self.user(&user).ok()?).filter(|current| *current == credential)?;
        let age_ms = unix_ms.saturating_sub(issued_ms);
        Some(EtcdLogin { token: token.to_owned(), user, credential, age_ms })
    }

    /// Returns the number that a user's login tokens must contain to be valid. It changes, and so
    /// invalidates old tokens, when the password changes or authentication is enabled again. It is
    /// not secret.
    ///
    /// The number is a hash of the password's salt and of the auth revision of the latest such
    /// change. The revision alone would not do, because revisions can repeat after a restore from a
    /// backup.
    pub(super) fn credential(&self, user: &EtcdUserAccount) -> Option<u64> {
        let (enabled_since, _) = self.switch.enabled.as_ref()?;
        Some(xxh3_64_with_seed(salt_of(user)?.as_bytes(), user.since.max(*enabled_since)))
    }

    fn secret(&self) -> Result<&[u8], AuthRefusal> {
        self.switch.enabled.as_ref().map(|(_, secret)| &secret.0[..]).ok_or(AuthRefusal::NotEnabled)
    }
}

fn salt_of(user: &EtcdUserAccount) -> Option<&str> {
    user.hash.as_ref()?.get(..SALT_BYTES)
}
