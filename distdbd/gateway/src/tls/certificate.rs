//! Reads certificates, keys and revocation lists from files. Verifying certificates is left to
//! rustls.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_cert::Certificate;
use x509_cert::crl::CertificateList;
use x509_cert::der::oid::db::rfc5912::SECP_521_R_1;
use x509_cert::der::{Decode, Encode};
use x509_cert::name::Name;
use x509_cert::time::Time;

use crate::tls::handshake_errors::NEW_KEY;

/// The gateway starts to warn this long before a certificate expires.
const EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);

/// A certificate's subject is truncated to this many characters in messages.
const SUBJECT_CHARS_MAX: usize = 200;

/// The facts about a certificate that log messages and metrics use.
#[derive(Debug)]
pub(super) struct CertificateSummary {
    pub(super) subject: String,
    start: Time,
    pub(super) expiry: Time,
    pub(super) is_p521: bool,
}

impl CertificateSummary {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::from_der(certificate).ok()?;
        let content = certificate.tbs_certificate();
        let curve = content.subject_public_key_info().algorithm.parameters.as_ref();
        Some(Self {
            subject: shown(content.subject()),
            start: content.validity().not_before,
            expiry: content.validity().not_after,
            is_p521: curve.is_some_and(|curve| curve.value() == SECP_521_R_1.as_bytes()),
        })
    }

    /// Whether the certificate is in the last quarter of its validity period. Warnings about client
    /// certificates require this. Otherwise a short-lived certificate would be reported as expiring
    /// soon from the day it is issued.
    pub(super) fn is_due_for_renewal(&self) -> bool {
        let [start, end] = [self.start, self.expiry].map(Time::to_unix_duration);
        SystemTime::now() >= SystemTime::UNIX_EPOCH + end - end.saturating_sub(start) / 4
    }

    /// Returns a warning if the certificate has expired, or expires within `EXPIRY_NOTICE`.
    pub(super) fn expiry_warning(&self) -> Option<String> {
        let Self { subject, expiry, .. } = self;
        let end = SystemTime::UNIX_EPOCH + expiry.to_unix_duration();
        let verb = match end.duration_since(SystemTime::now()) {
            Ok(left) if left > EXPIRY_NOTICE => return None,
            Ok(_) => "expires",
            Err(_) => "expired",
        };
        Some(format!("the certificate {subject:?} {verb} at {expiry}; renew it"))
    }
}

fn shown(name: &Name) -> String {
    name.to_string().chars().take(SUBJECT_CHARS_MAX).collect()
}

/// The contents of a certificate, key or revocation list file, with its name for messages.
#[derive(PartialEq, Eq)]
pub(crate) struct PemFile {
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

impl PemFile {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        let bytes = std::fs::read(path).with_context(|| format!("can't read {name}"))?;
        Ok(Self { name, bytes })
    }

    /// Parses the file's certificates. Fails if the PEM is damaged, or has no certificate.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let all = all.map_err(|_| anyhow!("{} has damaged or incomplete PEM", self.name))?;
        ensure!(!all.is_empty(), "{} has no certificate in PEM", self.name);
        Ok(all)
    }

    fn summaries(&self) -> Vec<CertificateSummary> {
        self.certificates().iter().flatten().filter_map(CertificateSummary::of).collect()
    }

    /// Returns the certificate in this file that expires first. A certificate is ignored if the
    /// file also has a renewal of it: one with the same subject and a later expiry.
    pub(super) fn first_to_expire(&self) -> Option<CertificateSummary> {
        let mut all = self.summaries();
        all.sort_by_key(|summary| summary.expiry.to_unix_duration());
        let latest: BTreeMap<_, _> =
            all.into_iter().map(|summary| (summary.subject.clone(), summary)).collect();
        latest.into_values().min_by_key(|summary| summary.expiry.to_unix_duration())
    }

    /// Returns the file's revocation lists, from PEM or DER. They are sorted newest first, because
    /// rustls uses only the first list of each authority. Warns about issuers that are not in `ca`.
    pub(super) fn revocation_lists(&self, ca: &Self) -> Vec<CertificateRevocationListDer<'static>> {
        let pem: Result<Vec<_>, _> =
            CertificateRevocationListDer::pem_slice_iter(&self.bytes).collect();
        let mut lists = pem
            .ok()
            .filter(|lists| !lists.is_empty())
            .unwrap_or_else(|| vec![self.bytes.clone().into()]);
        let parse = |list: &[u8]| Some(<CertificateList>::from_der(list).ok()?.tbs_cert_list);
        lists.sort_by_cached_key(|list| {
            parse(list).map(|parsed| parsed.this_update.to_unix_duration())
        });
        lists.reverse();
        let authorities = ca.summaries();
        for issuer in lists.iter().filter_map(|list| Some(shown(&parse(list)?.issuer))) {
            if authorities.iter().all(|authority| authority.subject != issuer) {
                tracing::warn!(
                    "{}: {issuer:?} is not in {}, so its list applies only if it is an \
                     intermediate authority",
                    self.name,
                    ca.name
                );
            }
        }
        lists
    }
}

/// Loads this end's own certificate chain and private key. Unlike the constructors of rustls, this
/// also accepts a certificate of X.509 version 1, because validating it is up to the other end.
pub(crate) fn identity(cert: &PemFile, key: &PemFile) -> Result<Arc<SingleCertAndKey>> {
    let chain = cert.certificates()?;
    let name = &key.name;
    let secret = PrivateKeyDer::from_pem_slice(&key.bytes).map_err(|_| {
        anyhow!(
            "{name} has no unencrypted private key in PEM; convert it with 'openssl pkey -in {name}'"
        )
    })?;
    let secret = provider().key_provider.load_private_key(secret).map_err(|_| {
        let is_p521 = CertificateSummary::of(&chain[0]).is_some_and(|summary| summary.is_p521);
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
