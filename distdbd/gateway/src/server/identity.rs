//! Identifies a client's etcd user from its token or its TLS certificate.
//!
//! An open stream keeps its user even while it is idle for longer than a token's TTL.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distdb_protocol::ops::etcd_auth::{EtcdUser, NAME_BYTES_MAX};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderName};
use rustls::ServerConnection;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::name::DirectoryString;

use crate::api::auth;
use crate::node::CallContext;
use crate::node::caller::ClientIdentity;
use crate::status::Status;
use crate::wire::response::WireFormat;

/// The most cached tokens. At this limit, the least recently used half is dropped.
const TOKENS_MAX: usize = 65_536;

/// The possible lengths of a valid token, which is a signature and a user name in base64.
const TOKEN_BYTES: RangeInclusive<usize> = 44..=2 * NAME_BYTES_MAX;

/// Caches the auth tokens whose signatures the daemon has verified. A cached token does not outlive
/// a password change, because the daemon checks for that on each request.
///
/// Tokens expire when they are idle. As in etcd, each member measures the idle time on its own.
#[derive(Default)]
pub(super) struct VerifiedTokenCache(Mutex<HashMap<Box<[u8]>, Arc<ClientIdentity>>>);

impl VerifiedTokenCache {
    pub(super) fn known(&self, token: &[u8], ttl: Duration) -> Option<Arc<ClientIdentity>> {
        self.lock().get(token).filter(|identity| identity.used_at().elapsed() < ttl).cloned()
    }

    /// Has the daemon verify an auth token, and caches it if it is valid.
    ///
    /// An invalid token is not an error here, because it must be ignored while authentication is
    /// disabled. It yields the user `EtcdUser::INVALID` instead.
    pub(super) async fn verify(
        &self,
        context: &CallContext,
        token: &[u8],
    ) -> Result<Arc<ClientIdentity>, Status> {
        let is_base64 =
            token.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
        let login = if is_base64 && TOKEN_BYTES.contains(&token.len()) {
            auth::login_of(context, String::from_utf8_lossy(token).into()).await?
        } else {
            None
        };
        let ttl = context.node.settings.token_ttl;
        let Some(login) = login.filter(|login| Duration::from_millis(login.age_ms) < ttl) else {
            return Ok(ClientIdentity::new(EtcdUser::INVALID));
        };
        let mut all = self.lock();
        if all.len() >= TOKENS_MAX {
            let mut times: Vec<_> = all.values().map(|identity| identity.used_at()).collect();
            let median = *times.select_nth_unstable(TOKENS_MAX / 2).1;
            all.retain(|_, identity| identity.used_at() > median);
        }
        let user = EtcdUser { name: login.user.into(), credential: Some(login.credential) };
        Ok(Arc::clone(all.entry(token.into()).or_insert_with(|| ClientIdentity::new(user))))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Box<[u8]>, Arc<ClientIdentity>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn token_of(headers: &HeaderMap, format: WireFormat) -> Option<&[u8]> {
    static NAMES: [HeaderName; 2] =
        [HeaderName::from_static("token"), HeaderName::from_static("grpc-metadata-token")];
    let given = headers.get(&NAMES[usize::from(format == WireFormat::Json)]);
    let given = given.or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
    Some(given.strip_prefix(b"Bearer ").unwrap_or(given))
}

/// Returns the etcd user named by the common name of the client's verified certificate. If the
/// subject has several common names, the last one counts, as in Go.
pub(super) fn of_certificate(tls: &ServerConnection) -> Option<Arc<ClientIdentity>> {
    let certificate = Certificate::from_der(tls.peer_certificates()?.first()?).ok()?;
    let subject = certificate.tbs_certificate().subject().iter();
    let last = subject.filter(|attribute| attribute.oid == COMMON_NAME).last()?;
    let name = String::from(DirectoryString::try_from(&last.value).ok()?);
    let fits = name.len() <= NAME_BYTES_MAX;
    fits.then(|| ClientIdentity::new(EtcdUser { name: name.into(), credential: None }))
}
