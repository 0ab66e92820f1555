//! Explains why a TLS handshake has failed, and how to fix the cause.

#![expect(clippy::wildcard_enum_match_arm, reason = "rustls' own text serves for rare errors")]

use std::io;

use distdb_protocol::time::show_unix_ms;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription as Alert, CertificateError as Defect, Error};

pub(super) const NEW_KEY: &str = "use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519: make a \
    key with 'openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384', and a certificate \
    for it";

/// Returns the rustls error inside an I/O error, if there is one.
pub(crate) fn of(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes a failed TLS handshake for the operator, in a sentence that calls the peer "it", such
/// as "it sent no certificate". `ca_flag` is the command-line flag for the trusted certificate
/// authorities, to be named in the advice.
pub(crate) fn explain(error: &Error, ca_flag: &str) -> String {
    match error {
        Error::InvalidCertificate(defect) => {
            format!("its certificate {}", describe(defect, ca_flag))
        }
        Error::NoCertificatesPresented => format!(
            "it sent no certificate. If it has one, that is not from {ca_flag}, or has an \
             unsupported key such as P-521; {NEW_KEY}"
        ),
        Error::InvalidCertRevocationList(_) => "--client-crl is not signed by its authority, or \
            that may not sign revocation lists; check it with 'openssl crl -CAfile'"
            .to_owned(),
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA,
        ) => "it does not accept --cert; check the authority, names and dates with 'openssl x509 \
              -text'"
            .to_owned(),
        Error::AlertReceived(Alert::HandshakeFailure | Alert::ProtocolVersion)
        | Error::PeerIncompatible(_) => "it has no TLS version, cipher or type of key in common \
            with this end, which supports neither P-521, CBC ciphers nor TLS before 1.2"
            .to_owned(),
        Error::InvalidMessage(_) => "it does not use TLS; check the URL's scheme".to_owned(),
        other => other.to_string(),
    }
}

fn describe(defect: &Defect, ca_flag: &str) -> String {
    let date = |time: &UnixTime| show_unix_ms(time.as_secs().saturating_mul(1_000));
    let sign_with = |extension| {
        format!("sign it again with 'openssl x509 -req -extfile <(echo {extension}) ...'")
    };
    match defect {
        Defect::ExpiredContext { not_after, .. } => {
            format!("expired at {}; renew it", date(not_after))
        }
        Defect::Expired => "has expired; renew it".to_owned(),
        Defect::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", date(not_before))
        }
        Defect::Revoked => "is revoked by --client-crl".to_owned(),
        Defect::BadEncoding => "is malformed".to_owned(),
        Defect::UnknownIssuer | Defect::BadSignature => format!(
            "is not signed by an authority in {ca_flag}; check it with 'openssl verify -CAfile'"
        ),
        Defect::NotValidForNameContext { expected, .. } => format!(
            "is not for {}; 'openssl x509 -ext subjectAltName' lists its names",
            expected.to_str()
        ),
        Defect::InvalidPurposeContext { required, .. } => format!(
            "does not allow {required}; {}",
            sign_with("extendedKeyUsage=clientAuth,serverAuth")
        ),
        Defect::UnsupportedSignatureAlgorithmContext { .. }
        | Defect::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "has an unsupported signature, such as P-521, ECDSA with SHA-512, or SHA-1; sign it \
             with 'openssl x509 -req -sha256 ...', and for the authority {NEW_KEY}"
        ),
        Defect::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => format!(
                "has X.509 version 1, and only version 3 can be verified; {}",
                sign_with("basicConstraints=CA:FALSE")
            ),
            Some(webpki::Error::CaUsedAsEndEntity) => "is that of an authority (CA:TRUE); make \
                one with 'openssl req -x509 -addext basicConstraints=critical,CA:FALSE ...'"
                .to_owned(),
            _ => format!("is invalid ({other}); check it with 'openssl verify -x509_strict'"),
        },
        other => format!("is invalid ({other}); check it with 'openssl verify -x509_strict'"),
    }
}
