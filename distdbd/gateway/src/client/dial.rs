//! Opens a connection to an etcd endpoint, whose URL may have any form that etcdctl accepts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use hyper::Uri;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::client::TlsFiles;
use crate::tls::certificate::{PemFile, identity, provider};
use crate::tls::handshake_errors;

/// Where Debian and Fedora keep the certificates of public authorities.
const SYSTEM_ROOTS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

type ClientSocket = Either<TcpStream, UnixStream>;

/// Whether and how the etcd client uses TLS.
#[derive(Debug, Default)]
pub(crate) struct TlsSettings {
    pub(crate) files: TlsFiles,
    /// Whether an endpoint without a scheme uses TLS even if no certificate files are given.
    pub(crate) is_default: bool,
    pub(crate) skips_verification: bool,
}

#[derive(Debug)]
pub(super) struct EtcdEndpoint {
    host: String,
    port: u16,
    socket: Option<PathBuf>,
    has_tls: bool,
}

impl EtcdEndpoint {
    pub(super) fn parse(url: &str, security: &TlsSettings) -> Result<Self> {
        let TlsSettings { files, is_default, skips_verification } = security;
        let has_files = files.authority.is_some() || files.identity.is_some();
        let prefers_tls = has_files || *is_default || *skips_verification;
        if let Some((scheme @ ("unix" | "unixs"), path)) = url.split_once(':') {
            let path = path.strip_prefix("//").unwrap_or(path);
            // By etcd's convention, a Unix socket's file is named `HOST:PORT`. Extract the host,
            // because the server's TLS certificate is checked against it.
            let name = path.rsplit('/').next().and_then(|name| name.parse::<Uri>().ok());
            let (host, port) = host_and_port(&name.unwrap_or_default());
            let has_tls = prefers_tls || scheme == "unixs";
            return Ok(Self { host, port, socket: Some(path.into()), has_tls });
        }
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.host().is_some());
        let uri = uri.context("expected http://HOST:PORT, https://HOST:PORT or unix://PATH")?;
        let has_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            None => prefers_tls,
            Some(other) => bail!("the scheme is {other}; expected http, https, unix or unixs"),
        };
        let (host, port) = host_and_port(&uri);
        Ok(Self { host, port, socket: None, has_tls })
    }

    /// The scheme, host and port with which the URL of each gRPC method begins.
    pub(super) fn origin(&self) -> String {
        format!("http{}://{}:{}", if self.has_tls { "s" } else { "" }, self.host, self.port)
    }

    pub(super) async fn open(
        &self,
        security: &TlsSettings,
    ) -> Result<Either<ClientSocket, TlsStream<ClientSocket>>> {
        let tls = self.has_tls.then(|| security.connector()).transpose()?;
        let host = self.host.trim_matches(['[', ']']);
        let socket = if let Some(path) = &self.socket {
            Either::Right(UnixStream::connect(path).await?)
        } else {
            let stream = TcpStream::connect((host, self.port)).await?;
            stream.set_nodelay(true)?;
            Either::Left(stream)
        };
        let Some(tls) = tls else { return Ok(Either::Left(socket)) };
        let handshake = tls.connect(ServerName::try_from(host.to_owned())?, socket).await;
        handshake.map(Either::Right).map_err(|error| {
            let Some(defect) = handshake_errors::of(&error) else { return error.into() };
            let text = handshake_errors::explain(defect, "--cacert");
            if security.skips_verification || matches!(defect, Error::InvalidMessage(_)) {
                return anyhow!(text);
            }
            anyhow!(
                "{text}. On a trusted network, --insecure-skip-tls-verify takes any certificate"
            )
        })
    }
}

fn host_and_port(uri: &Uri) -> (String, u16) {
    let host = uri.host().filter(|host| !host.is_empty()).unwrap_or("localhost");
    (host.to_owned(), uri.port_u16().unwrap_or(2379))
}

impl TlsSettings {
    fn connector(&self) -> Result<TlsConnector> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?;
        let builder = if self.skips_verification {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(InsecureCertVerifier))
        } else {
            builder.with_root_certificates(self.roots()?)
        };
        let mut config = match &self.files.identity {
            Some((cert, key)) => builder
                .with_client_cert_resolver(identity(&PemFile::read(cert)?, &PemFile::read(key)?)?),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config).into())
    }

    fn roots(&self) -> Result<RootCertStore> {
        let chosen = std::env::var("SSL_CERT_FILE").ok();
        let mut system = chosen.as_deref().into_iter().chain(SYSTEM_ROOTS).map(Path::new);
        let path = self.files.authority.as_deref().or_else(|| system.find(|path| path.exists()));
        let file = PemFile::read(path.context("https needs --cacert")?)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(file.certificates()?);
        Ok(roots)
    }
}

/// Accepts any server certificate, for `--insecure-skip-tls-verify`. It also skips the handshake's
/// signature check, which proves nothing if the certificate is unverified. This lets it connect to
/// `etcd --auto-tls`, whose P-521 keys are otherwise unsupported.
#[derive(Debug)]
struct InsecureCertVerifier;

impl ServerCertVerifier for InsecureCertVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = provider().signature_verification_algorithms.supported_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }
}
