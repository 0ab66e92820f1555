//! TLS 1.2 and 1.3 for the client port. The certificate files are read again for each connection,
//! so a change takes effect at once.

pub(crate) mod certificate;
mod client_certificate;
pub(crate) mod handshake_errors;
mod handshake_pool;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::log_throttle::ThrottledWarning;
use crate::metrics;
use crate::tls::certificate::{CertificateSummary, PemFile, identity, provider};
use crate::tls::client_certificate::CertRecordingVerifier;
use crate::tls::handshake_errors::NEW_KEY;

/// How often the certificate files are read even if no client connects, so that the expiry metrics
/// reflect a renewal.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// How often the warning about an expiring certificate is repeated.
const REMINDER_INTERVAL: Duration = Duration::from_hours(24);

static EXPIRING: ThrottledWarning = ThrottledWarning::new("a client will soon be refused");

/// The files of `--cert`, `--key`, `--client-ca` and `--client-crl`. `F` is a file's path, or its
/// contents.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TlsFileSet<F = PathBuf> {
    pub(crate) cert: F,
    pub(crate) key: F,
    pub(crate) client_ca: Option<F>,
    pub(crate) client_crl: Option<F>,
}

/// The server's TLS configuration, which follows changes of its files. If the new files are
/// invalid, the last valid configuration stays in use.
pub(crate) struct ReloadingTls {
    files: TlsFileSet,
    /// The configuration in use, and the files' contents when they were last read. The contents are
    /// `None` if that read failed.
    current: Mutex<(LoadedTlsConfig, Option<TlsFileSet<PemFile>>)>,
}

struct LoadedTlsConfig {
    config: Arc<ServerConfig>,
    /// For each certificate flag: the flag's name, its file's name, and the certificate in that
    /// file that expires first.
    expiries: Vec<(&'static str, String, CertificateSummary)>,
    reported_at: Option<Instant>,
}

impl ReloadingTls {
    /// Loads the configuration from `files`, and starts the task that reloads them periodically.
    pub(crate) fn load(files: TlsFileSet) -> Result<Arc<Self>> {
        let contents = files.read()?;
        let mut loaded = contents.load()?;
        loaded.report_expiries();
        let tls = Arc::new(Self { files, current: Mutex::new((loaded, Some(contents))) });
        let reloaded = Arc::clone(&tls);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                reloaded.reload();
            }
        });
        Ok(tls)
    }

    /// Runs the server's side of the handshake. An error names the client's certificate, what is
    /// wrong, and how to fix it.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        stream: TcpStream,
        client: SocketAddr,
    ) -> io::Result<TlsStream<TcpStream>> {
        handshake_pool::run(stream, |stream| Arc::clone(self).handshake(stream, client)).await
    }

    async fn handshake(
        self: Arc<Self>,
        stream: TcpStream,
        client: SocketAddr,
    ) -> io::Result<TlsStream<TcpStream>> {
        let handshake = TlsAcceptor::from(self.reload()).accept(stream);
        let (outcome, presented) = client_certificate::during(handshake).await;
        let stream = outcome.map_err(|error| {
            let Some(defect) = handshake_errors::of(&error) else { return error };
            let name = presented.as_ref().map(|certificate| format!("{:?}: ", certificate.subject));
            io::Error::other(
                name.unwrap_or_default() + &handshake_errors::explain(defect, "--client-ca"),
            )
        })?;
        if let Some(warning) = presented
            .filter(CertificateSummary::is_due_for_renewal)
            .and_then(|certificate| certificate.expiry_warning())
        {
            EXPIRING.log(client, warning);
        }
        Ok(stream)
    }

    fn reload(&self) -> Arc<ServerConfig> {
        let (loaded, known) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let read = self.files.read();
        if read.as_ref().ok() != known.as_ref() {
            *known = None;
            match read.and_then(|contents| known.insert(contents).load()) {
                Ok(new) => {
                    tracing::info!("reloaded the certificates");
                    *loaded = new;
                }
                // Only warn: a renewal replaces the files one after the other, so they may briefly
                // not match.
                Err(error) => tracing::warn!("keeping the previous certificates: {error:#}"),
            }
        }
        loaded.report_expiries();
        Arc::clone(&loaded.config)
    }
}

impl LoadedTlsConfig {
    fn report_expiries(&mut self) {
        if self.reported_at.is_some_and(|at| at.elapsed() < REMINDER_INTERVAL) {
            return;
        }
        self.reported_at = Some(Instant::now());
        let times = self
            .expiries
            .iter()
            .map(|(flag, _, certificate)| (*flag, certificate.expiry.to_unix_duration()));
        metrics::note_expiries(times.collect());
        for (_, file, certificate) in &self.expiries {
            if let Some(warning) = certificate.expiry_warning() {
                tracing::warn!("{file}: {warning}");
            }
        }
    }
}

impl TlsFileSet {
    fn read(&self) -> Result<TlsFileSet<PemFile>> {
        Ok(TlsFileSet {
            cert: PemFile::read(&self.cert)?,
            key: PemFile::read(&self.key)?,
            client_ca: self.client_ca.as_deref().map(PemFile::read).transpose()?,
            client_crl: self.client_crl.as_deref().map(PemFile::read).transpose()?,
        })
    }
}

impl TlsFileSet<PemFile> {
    fn load(&self) -> Result<LoadedTlsConfig> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(self.verifier()?)
            .with_cert_resolver(identity(&self.cert, &self.key)?);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let files = [("cert", Some(&self.cert)), ("client-ca", self.client_ca.as_ref())];
        let expiries = files
            .into_iter()
            .filter_map(|(flag, file)| Some((flag, file?.name.clone(), file?.first_to_expire()?)));
        Ok(LoadedTlsConfig {
            config: Arc::new(config),
            expiries: expiries.collect(),
            reported_at: None,
        })
    }

    fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>> {
        let Some(ca) = &self.client_ca else { return Ok(WebPkiClientVerifier::no_client_auth()) };
        let builder = WebPkiClientVerifier::builder_with_provider(roots(ca)?.into(), provider());
        let Some(crl) = &self.client_crl else {
            return Ok(Arc::new(CertRecordingVerifier(builder.build()?)));
        };
        let builder = builder.with_crls(crl.revocation_lists(ca));
        let name = &crl.name;
        // As in etcd, accept a client whose certificate authority has no revocation list. Also keep
        // using a revocation list after it has expired.
        let verifier = builder.allow_unknown_revocation_status().build().map_err(|_| {
            anyhow!(
                "{name} is no complete revocation list of version 2, in PEM or DER; make one with \
                 'openssl ca -gencrl', with crlnumber in its configuration"
            )
        })?;
        Ok(Arc::new(CertRecordingVerifier(verifier)))
    }
}

fn roots(file: &PemFile) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let name = &file.name;
    for certificate in file.certificates()? {
        if let Some(CertificateSummary { subject, is_p521: true, .. }) =
            CertificateSummary::of(&certificate)
        {
            tracing::warn!(
                "{name}: the authority {subject:?} has the unsupported curve P-521, so its clients \
                 will be refused; {NEW_KEY}"
            );
        }
        roots.add(certificate).map_err(|_| anyhow!("{name} has a malformed certificate"))?;
    }
    Ok(roots)
}
