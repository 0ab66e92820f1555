//! Reads certificates and keys. Only rustls verifies them.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc5912::SECP_521_R_1;
use x509_cert::der::{Decode, Encode};
use x509_cert::time::Time;

use crate::tls::defects::NEW_KEY;

/// The log warns this long before a certificate expires.
const NOTICE: Duration = Duration::from_hours(30 * 24);

/// The most characters of a subject in a message.
const SUBJECT_CHARS_MAX: usize = 200;

/// What messages and metrics say about a certificate.
#[derive(Debug)]
pub(super) struct Summary {
    pub(super) subject: String,
    pub(super) expiry: Time,
    pub(super) is_p521: bool,
}

impl Summary {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?;
        let content = certificate.tbs_certificate();
        let curve = content.subject_public_key_info().algorithm.parameters.as_ref();
        Some(Self {
            subject: content.subject().to_string().chars().take(SUBJECT_CHARS_MAX).collect(),
            expiry: content.validity().not_after,
            is_p521: curve.is_some_and(|it| it.value() == SECP_521_R_1.as_bytes()),
        })
    }

    /// A sentence, if it has expired or soon will.
    pub(super) fn expiry_warning(&self) -> Option<String> {
        let Self { subject, expiry, .. } = self;
        let end = SystemTime::UNIX_EPOCH + expiry.to_unix_duration();
        let verb = match end.duration_since(SystemTime::now()) {
            Ok(left) if left > NOTICE => return None,
            Ok(_) => "expires",
            Err(_) => "expired",
        };
        Some(format!("the certificate {subject:?} {verb} at {expiry}; renew it"))
    }
}

/// A file that was read.
#[derive(PartialEq, Eq)]
pub(crate) struct File {
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

impl File {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let bytes = std::fs::read(path).with_context(|| format!("can't read {name}"))?;
        Ok(Self { name, bytes })
    }

    /// There is at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let all = all.map_err(|_| anyhow!("{} has damaged or incomplete PEM", self.name))?;
        ensure!(!all.is_empty(), "{} has no certificate in PEM", self.name);
        Ok(all)
    }
}

/// Our own certificate with its key. The other end judges it, so unlike rustls' constructors, this
/// takes one of X.509 version 1, too.
pub(crate) fn identity(cert: &File, key: &File) -> Result<Arc<SingleCertAndKey>> {
    let (chain, name) = (cert.certificates()?, &key.name);
    let secret = PrivateKeyDer::from_pem_slice(&key.bytes).map_err(|_| {
        anyhow!(
            "{name} has no unencrypted private key in PEM; convert it with 'openssl pkey -in {name}'"
        )
    })?;
    let secret = provider().key_provider.load_private_key(secret).map_err(|_| {
        let is_p521 = Summary::of(&chain[0]).is_some_and(|it| it.is_p521);
        let kind = if is_p521 { "curve P-521" } else { "type or size" };
        anyhow!("the key in {name} has the unsupported {kind}; {NEW_KEY}")
    })?;
    let pair = CertifiedKey::new(chain, secret);
    ensure!(
        pair.keys_match().is_ok() || has_same_key(&pair) == Some(true),
        "the first certificate in {} does not match the key in {name}",
        cert.name
    );
    Ok(Arc::new(pair.into()))
}

fn has_same_key(pair: &CertifiedKey) -> Option<bool> {
    let certificate = Certificate::from_der(pair.cert.first()?).ok()?;
    let public = certificate.tbs_certificate().subject_public_key_info().to_der().ok()?;
    Some(public == pair.key.public_key()?.as_ref())
}

#[expect(deprecated, reason = "for lack of post-quantum key exchange, as between peers")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
