//! Mutual TLS 1.3 without a CA: each end knows the fingerprint of the other's certificate.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::wire::PROTOCOL;

/// A private key that exists only in memory, and its self-signed certificate.
#[derive(Clone, Debug)]
pub struct Identity {
    provider: Arc<CryptoProvider>,
    key: Arc<SingleCertAndKey>,
    fingerprint: String,
}

impl Identity {
    /// Generates an ECDSA P-256 key.
    ///
    /// # Errors
    ///
    /// The system has no source of random numbers.
    pub fn generate() -> io::Result<Self> {
        let generated = rcgen::generate_simple_self_signed([]).map_err(io::Error::other)?;
        let certificate = generated.cert.der();
        let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());

        let provider = Arc::new(ring::default_provider());
        let key = CertifiedKey::from_der(vec![certificate.clone()], key.into(), &provider);
        Ok(Self {
            provider,
            key: Arc::new(key.map_err(io::Error::other)?.into()),
            fingerprint: fingerprint(certificate),
        })
    }

    /// The SHA-256 of the certificate, as 64 lowercase hexadecimal digits.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Runs the handshake with the server that has this fingerprint.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
        fingerprint: &str,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(self.pin(vec![fingerprint.to_owned()]))
            .with_client_cert_resolver(self.key.clone());
        config.alpn_protocols = vec![PROTOCOL.to_vec()];

        stream.set_nodelay(true)?;
        let name = ServerName::from(stream.peer_addr()?.ip());
        let connector = TlsConnector::from(Arc::new(config));
        connector.connect(name, stream).await
    }

    /// Runs the handshake with a client that has one of these fingerprints, and returns which.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        fingerprints: Vec<String>,
    ) -> io::Result<(server::TlsStream<TcpStream>, String)> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(self.pin(fingerprints))
            .with_cert_resolver(self.key.clone());
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.send_tls13_tickets = 0;

        stream.set_nodelay(true)?;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let client = fingerprint(certificate.ok_or(io::ErrorKind::PermissionDenied)?);
        Ok((stream, client))
    }

    fn pin(&self, fingerprints: Vec<String>) -> Arc<Pinned> {
        Arc::new(Pinned {
            provider: self.provider.clone(),
            fingerprints,
        })
    }
}

fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    let digest = Sha256::digest(certificate);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Accepts a peer that has the private key of one of these certificates.
#[derive(Debug)]
struct Pinned {
    provider: Arc<CryptoProvider>,
    fingerprints: Vec<String>,
}

impl Pinned {
    fn verify(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        match self.fingerprints.contains(&fingerprint(certificate)) {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

/// The methods that the verifiers of clients and servers have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    };
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
