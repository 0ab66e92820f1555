//! Records which certificate a client has presented, so that an error can name it. rustls itself
//! discards a certificate that it refuses.

use std::cell::Cell;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::tls::certificate::CertificateSummary;

tokio::task_local! {
    static PRESENTED: Cell<Option<CertificateSummary>>;
}

/// Runs a TLS handshake. Returns its result, and a summary of the certificate that the client has
/// presented. The summary is captured by [`CertRecordingVerifier`], so it is `None` if rustls does
/// not use that verifier.
pub(super) async fn during<T>(
    handshake: impl Future<Output = T>,
) -> (T, Option<CertificateSummary>) {
    PRESENTED.scope(Cell::new(None), async { (handshake.await, PRESENTED.with(Cell::take)) }).await
}

/// Requires a TLS client certificate, and records it so that an error message can name it. The
/// wrapped rustls verifier decides whether the certificate is valid.
#[derive(Debug)]
pub(super) struct CertRecordingVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for CertRecordingVerifier {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        PRESENTED.with(|presented| presented.set(CertificateSummary::of(certificate)));
        self.0.verify_client_cert(certificate, chain, now)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
