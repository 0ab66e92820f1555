//! TLS 1.3 with raw public keys (RFC 7250), without any I/O.
//!
//! The handshake accepts any key, and only proves that the other side owns it. The caller then
//! checks that key against the membership, before it sends any other data.

use std::io::{self, BufRead, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::BytesMut;
use distdb_protocol::identity::PublicKey;
use ring::rand::{SecureRandom, SystemRandom};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::{cipher_suite, kx_group, sign};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    DistinguishedName, Error, ServerConfig, ServerConnection, SignatureScheme,
};

/// The DER prefix of a 32-byte Ed25519 public key on the wire (RFC 8410 §4).
const PUBLIC_KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// The DER prefix of a 32-byte private key in a key file: PKCS #8 version 1 (RFC 8410 §7). `ring`
/// would generate PKCS #8 version 2, but distdb's data format 3 uses version 1.
const PRIVATE_KEY_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

fn public_key(raw: &[u8]) -> Result<PublicKey, Error> {
    let bytes = raw.strip_prefix(&PUBLIC_KEY_PREFIX).and_then(|key| key.try_into().ok());
    bytes.map(PublicKey).ok_or(CertificateError::BadEncoding.into())
}

/// The ALPN protocol name that agents offer (RFC 7301). It lets a member recognise an agent before
/// the handshake begins.
const AGENT_PROTOCOL: &[u8] = b"distdb-agent";

/// Whether `bytes` are a complete TLS ClientHello from [`NodeTlsIdentity::dial_as_agent`].
pub(crate) fn is_hello_of_agent(mut bytes: &[u8]) -> bool {
    let mut acceptor = Acceptor::default();
    let (Ok(_), Ok(Some(accepted))) = (acceptor.read_tls(&mut bytes), acceptor.accept()) else {
        return false;
    };
    accepted
        .client_hello()
        .alpn()
        .is_some_and(|mut offered| offered.any(|name| name == AGENT_PROTOCOL))
}

/// A node's key pair, with the TLS configurations for outgoing and incoming connections.
#[derive(Debug, Clone)]
pub(crate) struct NodeTlsIdentity {
    pub(crate) public: PublicKey,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl PartialEq for NodeTlsIdentity {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl NodeTlsIdentity {
    /// Generates a private key, encoded as PKCS #8.
    pub(crate) fn generate() -> io::Result<Vec<u8>> {
        // Any 32 random bytes are a valid Ed25519 private key (RFC 8032 §5.1.5).
        let mut key = [0; 32];
        let drawn = SystemRandom::new().fill(&mut key);
        drawn.map_err(|_| io::Error::other("the system's random number generator failed"))?;
        Ok([PRIVATE_KEY_PREFIX.as_slice(), &key].concat())
    }

    pub(crate) fn read(pkcs8: &[u8]) -> Result<Self, Error> {
        let signer = sign::any_eddsa_type(&pkcs8.into())?;
        let raw = signer.public_key().ok_or(CertificateError::BadEncoding)?.to_vec();
        let public = public_key(&raw)?;
        let key = Arc::new(CertifiedKey::new(vec![raw.into()], signer));
        #[expect(deprecated, reason = "for lack of post-quantum key exchange; peers use X25519")]
        let provider = Arc::new(CryptoProvider {
            cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
            kx_groups: vec![kx_group::X25519],
            ..rustls::crypto::ring::default_provider()
        });
        let verifier = Arc::new(AnyPeerKeyVerifier(provider.signature_verification_algorithms));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                key.clone(),
            )));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        // Disable session resumption, so that every connection has to prove its key.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        client.enable_sni = false;
        Ok(Self { public, client: Arc::new(client), server: Arc::new(server) })
    }

    pub(crate) fn dial(&self) -> io::Result<TlsSession> {
        self.dial_offering(Vec::new())
    }

    pub(crate) fn dial_as_agent(&self) -> io::Result<TlsSession> {
        self.dial_offering(vec![AGENT_PROTOCOL.to_vec()])
    }

    fn dial_offering(&self, protocols: Vec<Vec<u8>>) -> io::Result<TlsSession> {
        let config = Arc::clone(&self.client);
        let unused = ServerName::try_from("distdb").expect("a host name");
        TlsSession::of(ClientConnection::new_with_alpn(config, unused, protocols).map(Into::into))
    }

    pub(crate) fn accept(&self) -> io::Result<TlsSession> {
        TlsSession::of(ServerConnection::new(Arc::clone(&self.server)).map(Into::into))
    }
}

/// The TLS state of one connection. Clones share it, so that one task can send while another reads.
#[derive(Debug, Clone)]
pub(crate) struct TlsSession(Arc<Mutex<Connection>>);

impl TlsSession {
    fn of(connection: Result<Connection, Error>) -> io::Result<Self> {
        let mut connection = connection.map_err(io::Error::other)?;
        connection.set_buffer_limit(None); // `seal` always drains the whole buffer.
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the bytes to send: any pending messages of TLS itself, and then `plain`, encrypted.
    /// The results of successive calls must be sent in order.
    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(plain.len() + plain.len() / 512 + 32);
        self.seal_into(&[IoSlice::new(plain)], &mut sealed);
        sealed
    }

    /// Like [`Self::seal`], for the concatenation of `parts`. Writing to `sealed` must not fail.
    pub(crate) fn seal_into(&self, parts: &[IoSlice<'_>], sealed: &mut dyn Write) {
        let mut tls = self.lock();
        // Without a buffer limit, this takes all parts. It fails only if the connection has failed,
        // which the reading side reports.
        let _ = tls.writer().write_vectored(parts);
        while tls.wants_write() {
            tls.write_tls(sealed).expect("it takes everything");
        }
    }

    /// Decrypts received bytes, and appends the content of all complete TLS records to `plain`.
    pub(crate) fn open(&self, mut sealed: &[u8], plain: &mut BytesMut) -> io::Result<()> {
        let mut tls = self.lock();
        while !sealed.is_empty() {
            if tls.read_tls(&mut sealed)? == 0 {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            tls.process_new_packets().map_err(|error| io::Error::other(format!("TLS: {error}")))?;
            let mut reader = tls.reader();
            while let Ok(record @ [_, ..]) = reader.fill_buf() {
                let length = record.len();
                plain.extend_from_slice(record);
                reader.consume(length);
            }
        }
        Ok(())
    }

    /// Decrypts `sealed` into `plain`, like [`Self::open`]. Returns true if `sealed` ends exactly
    /// at the end of a TLS record. rustls does not report that, so the last byte is fed separately:
    /// if it yields plaintext, it has completed a record.
    pub(crate) fn open_part(&self, sealed: &[u8], plain: &mut BytesMut) -> io::Result<bool> {
        let (most, last) = sealed.split_at(sealed.len().saturating_sub(1));
        self.open(most, plain)?;
        let before = plain.len();
        self.open(last, plain)?;
        Ok(plain.len() > before)
    }

    /// Returns the other side's authenticated public key, or `None` until the handshake is
    /// complete.
    pub(crate) fn peer(&self) -> Option<PublicKey> {
        let tls = self.lock();
        let raw = tls.peer_certificates().filter(|_| !tls.is_handshaking())?.first()?;
        public_key(raw).ok()
    }

    /// Returns a value that is unique to this TLS connection and to `newcomer`, the joining node's
    /// key. Only the connection's two ends can compute it (RFC 8446 §7.5). Proofs of an invitation
    /// include it, so that they can't be replayed on another connection.
    pub(crate) fn binding(&self, newcomer: PublicKey) -> io::Result<[u8; 32]> {
        let label = b"EXPERIMENTAL distdb invitation";
        let exported = self.lock().export_keying_material([0; 32], label, Some(&newcomer.0));
        exported.map_err(io::Error::other)
    }
}

/// Accepts any Ed25519 key that has signed the handshake.
#[derive(Debug)]
struct AnyPeerKeyVerifier(WebPkiSupportedAlgorithms);

/// Expands to the methods that `ServerCertVerifier` and `ClientCertVerifier` have in common.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key.as_ref().into();
            rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyPeerKeyVerifier {
    verifies_signatures!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        public_key(key).map(|_| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for AnyPeerKeyVerifier {
    verifies_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        public_key(key).map(|_| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn key() -> NodeTlsIdentity {
        NodeTlsIdentity::read(&NodeTlsIdentity::generate().expect("randomness")).expect("a key")
    }

    /// Returns the client's and the server's session after a complete handshake.
    pub(crate) fn pair(
        client: &NodeTlsIdentity,
        server: &NodeTlsIdentity,
    ) -> io::Result<(TlsSession, TlsSession)> {
        let client = client.dial()?;
        let server = server.accept()?;
        for (from, to) in [(&client, &server), (&server, &client), (&client, &server)] {
            to.open(&from.seal(&[]), &mut BytesMut::new())?;
        }
        Ok((client, server))
    }

    #[test]
    fn both_ends_are_known_and_a_changed_bit_is_noticed() {
        let one = key();
        let other = key();
        let (client, server) = pair(&one, &other).expect("a handshake");
        assert_eq!((server.peer(), client.peer()), (Some(one.public), Some(other.public)));
        let long = b"secret".repeat(100_000);
        let mut plain = BytesMut::new();
        let sealed = client.seal(&long);
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        server.open(&sealed, &mut plain).expect("intact");
        assert!(plain == long);
        let mut changed = client.seal(b"secret");
        changed[7] ^= 1;
        assert!(server.open(&changed, &mut plain).is_err());
    }

    #[test]
    fn the_start_of_another_record_is_noticed() {
        let (client, server) = pair(&key(), &key()).expect("a handshake");
        let first = client.seal(b"one");
        let second = client.seal(b"two");
        let (start, rest) = second.split_at(3);
        let mut plain = BytesMut::new();
        let parts = [&[&first, start].concat(), rest];
        assert_eq!(
            parts.map(|part| server.open_part(part, &mut plain).expect("intact")),
            [false, true]
        );
        assert_eq!(&plain[..], b"onetwo");
    }

    #[test]
    fn a_public_key_without_its_private_half_is_refused() {
        let stolen = [PUBLIC_KEY_PREFIX.as_slice(), &key().public.0].concat();
        let signer = sign::any_eddsa_type(&NodeTlsIdentity::generate().expect("randomness").into());
        let forged = Arc::new(CertifiedKey::new(vec![stolen.into()], signer.expect("a key")));
        let mut thief = key();
        Arc::make_mut(&mut thief.client).client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(forged.clone()));
        Arc::make_mut(&mut thief.server).cert_resolver =
            Arc::new(AlwaysResolvesServerRawPublicKeys::new(forged));
        assert!(pair(&thief, &key()).is_err() && pair(&key(), &thief).is_err());
    }
}
