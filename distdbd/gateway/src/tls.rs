//! TLS 1.2 and 1.3 for the port. The files are read for each connection, so a change takes effect
//! at once.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

/// The files of `--cert`, `--key` and `--client-ca`.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) client_ca: Option<PathBuf>,
}

#[derive(PartialEq, Eq)]
struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
}

/// The last configuration that was valid.
pub(crate) struct Tls {
    files: Files,
    /// With what the files held when they were last read; `None` if that failed.
    current: Mutex<(Arc<ServerConfig>, Option<Contents>)>,
}

impl Tls {
    pub(crate) fn load(files: Files) -> anyhow::Result<Self> {
        let contents = files.read()?;
        let current = Mutex::new((files.configure(&contents)?, Some(contents)));
        Ok(Self { files, current })
    }

    /// The acceptor for a new connection.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        let (config, known) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let read = self.files.read();
        if read.as_ref().ok() != known.as_ref() {
            *known = None;
            match read.and_then(|contents| self.files.configure(known.insert(contents))) {
                Ok(new) => {
                    tracing::info!("reloaded the certificates");
                    *config = new;
                }
                // A renewal replaces one file after the other.
                Err(error) => tracing::warn!("keeping the previous certificates: {error:#}"),
            }
        }
        Arc::clone(config).into()
    }
}

impl Files {
    fn read(&self) -> anyhow::Result<Contents> {
        let read = |path: &Path| fs::read(path).with_context(|| format!("read {}", path.display()));
        let client_ca = self.client_ca.as_deref().map(read).transpose()?;
        Ok(Contents { cert: read(&self.cert)?, key: read(&self.key)?, client_ca })
    }

    fn configure(&self, contents: &Contents) -> anyhow::Result<Arc<ServerConfig>> {
        #[expect(deprecated, reason = "for lack of post-quantum key exchange, as between peers")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = match self.client_ca.as_ref().zip(contents.client_ca.as_ref()) {
            Some((path, pem)) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(path, pem)? {
                    roots.add(certificate).with_context(|| format!("use {}", path.display()))?;
                }
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    .build()?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let (cert_name, key_name) = (self.cert.display(), self.key.display());
        let key = PrivateKeyDer::from_pem_slice(&contents.key)
            .with_context(|| format!("{key_name} has no unencrypted private key in PEM"))?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates(&self.cert, &contents.cert)?, key)
            .with_context(|| format!("use {cert_name} with the key {key_name}"))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

fn certificates(path: &Path, pem: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.with_context(|| format!("parse {}", path.display()))?;
    ensure!(!all.is_empty(), "{} has no certificate in PEM", path.display());
    Ok(all)
}
