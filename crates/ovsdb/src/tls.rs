//! TLS for database connections: client credentials and server certificate verification.

use std::fmt;
use std::sync::Arc;

use clap::ValueEnum;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, OtherError,
    RootCertStore, SignatureScheme,
};
use tokio::sync::watch;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::endpoint::Endpoint;

const CA: &str = "CA certificate (ca.crt)";
const CERTIFICATE: &str = "client certificate (tls.crt)";
const KEY: &str = "client key (tls.key)";

/// A TLS failure. The messages appear in status conditions.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the address uses `ssl:`, but no certificate is configured")]
    MissingCredentials,
    #[error("invalid server name: {0}")]
    InvalidServerName(#[source] InvalidDnsNameError),
    #[error("invalid {item}: {reason}")]
    InvalidCredentials { item: &'static str, reason: String },
    #[error("the client certificate does not match the key")]
    KeyMismatch,
    #[error("the {CERTIFICATE} expired on {}; renew it", format_date(*.0))]
    ClientCertificateExpired(ASN1Time),
    #[error("the {CERTIFICATE} is not valid before {}; renew it", format_date(*.0))]
    ClientCertificateNotYetValid(ASN1Time),
    #[error("the certificate of {server} {reason}")]
    ServerCertificateRejected { server: Endpoint, reason: String },
    #[error("{server} rejected the client certificate: {reason}")]
    ClientCertificateRejected {
        server: Endpoint,
        reason: &'static str,
    },
    #[error("{server} does not speak TLS; should the address use `tcp:`?")]
    NotTls { server: Endpoint },
    #[error("TLS connection to {server} failed: {source}")]
    Other {
        server: Endpoint,
        source: Box<rustls::Error>,
    },
}

impl TlsError {
    fn invalid(item: &'static str, reason: impl fmt::Display) -> Self {
        Self::InvalidCredentials {
            item,
            reason: reason.to_string(),
        }
    }

    /// Classifies an error that occurred on a connection to `server`.
    pub(super) fn from_rustls(error: &rustls::Error, server: &Endpoint) -> Self {
        let server = server.clone();
        match error {
            rustls::Error::InvalidCertificate(error) => Self::ServerCertificateRejected {
                server,
                reason: describe_certificate_error(error),
            },
            rustls::Error::AlertReceived(alert) if let Some(reason) = describe_alert(*alert) => {
                Self::ClientCertificateRejected { server, reason }
            }
            rustls::Error::InvalidMessage(_) => Self::NotTls { server },
            _ => Self::Other {
                server,
                source: Box::new(error.clone()),
            },
        }
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by the configured CA (ca.crt)".to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}", format_unix_date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}", format_unix_date(*not_before))
        }
        CertificateError::Other(OtherError(inner)) => format!("was rejected: {inner}"),
        other => format!("was rejected: {other}"),
    }
}

/// Describes an alert about the client certificate. Returns `None` for other alerts.
fn describe_alert(alert: AlertDescription) -> Option<&'static str> {
    match alert {
        AlertDescription::CertificateExpired => Some("certificate expired"),
        AlertDescription::UnknownCA => Some("unknown CA"),
        AlertDescription::CertificateRevoked => Some("certificate revoked"),
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::DecryptError => Some("bad certificate"),
        AlertDescription::CertificateRequired => Some("no certificate received"),
        _ => None,
    }
}

fn format_date(time: ASN1Time) -> String {
    time.to_datetime().date().to_string()
}

fn format_unix_date(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    match ASN1Time::from_timestamp(seconds) {
        Ok(time) => format_date(time),
        Err(_) => format!("Unix time {seconds}"),
    }
}

/// The PEM-encoded CA bundle, client certificate chain and key. `Debug` omits all of them.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsMaterial {
    pub ca: Vec<u8>,
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

impl fmt::Debug for TlsMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsMaterial").finish_non_exhaustive()
    }
}

/// The current credentials, if any. An update only affects new connections.
pub type Credentials = watch::Receiver<Option<TlsMaterial>>;

/// How to verify the server certificate. The variants' doc comments appear in `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ServerVerification {
    /// Verify only the certificate chain. Use this for ovs-pki certificates, which have no names.
    #[value(name = "chain")]
    ChainOnly,
    /// Also verify that it is valid for the configured address or the database's Service.
    #[value(name = "name")]
    Verify,
}

/// Removes the byte order mark that some editors write. Files that were joined can have several.
fn decode_pem(pem: &[u8]) -> String {
    String::from_utf8_lossy(pem).replace('\u{feff}', "")
}

fn parse_certificates(
    item: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates = CertificateDer::pem_slice_iter(decode_pem(pem).as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| TlsError::invalid(item, error))?;
    if certificates.is_empty() {
        return Err(TlsError::invalid(item, "no PEM certificate found"));
    }
    Ok(certificates)
}

fn parse_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>, TlsError> {
    let pem = decode_pem(pem);
    if pem.contains("BEGIN ENCRYPTED") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "it has a passphrase; remove that with `openssl pkey`";
        return Err(TlsError::invalid(KEY, reason));
    }

    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes());
    let key = key.map_err(|error| TlsError::invalid(KEY, error))?;
    ring::sign::any_supported_type(&key).map_err(|_| {
        let reason = "it must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";
        TlsError::invalid(KEY, reason)
    })
}

/// Parses a certificate in the client's chain.
fn parse_x509<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, TlsError> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|error| TlsError::invalid(CERTIFICATE, error))?;
    Ok(parsed)
}

/// Returns the client's identity. rustls would also compare the keys, but it cannot parse a
/// certificate of X.509 version 1, which the server accepts.
fn parse_identity(material: &TlsMaterial) -> Result<CertifiedKey, TlsError> {
    let chain = parse_certificates(CERTIFICATE, &material.certificate)?;
    let key = parse_key(&material.key)?;
    check_validity(&chain)?;

    if let Some((own, public_key)) = chain.first().zip(key.public_key())
        && parse_x509(own)?.public_key().raw != public_key.as_ref()
    {
        return Err(TlsError::KeyMismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that every certificate in the client's chain is currently valid.
///
/// The server would report an expired one with a bare alert or, in TLS 1.3, by closing the
/// connection after the handshake.
fn check_validity(chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    let now = ASN1Time::now();
    for certificate in chain {
        let validity = parse_x509(certificate)?.validity().clone();
        if now > validity.not_after {
            return Err(TlsError::ClientCertificateExpired(validity.not_after));
        }
        if now < validity.not_before {
            return Err(TlsError::ClientCertificateNotYetValid(validity.not_before));
        }
    }
    Ok(())
}

impl TlsMaterial {
    /// Validates the credentials without connecting.
    ///
    /// # Errors
    ///
    /// Fails if the PEM is malformed, the key does not match the certificate, or the certificate
    /// is outside its validity period.
    pub fn check(&self) -> Result<(), TlsError> {
        client_config(self, ServerVerification::Verify, Vec::new())?;
        Ok(())
    }

    /// Returns the earliest expiry in the client certificate chain, as a Unix timestamp in seconds.
    pub fn expiry_timestamp(&self) -> Option<i64> {
        let chain = parse_certificates(CERTIFICATE, &self.certificate).ok()?;
        chain
            .iter()
            .filter_map(|certificate| parse_x509(certificate).ok())
            .map(|certificate| certificate.validity().not_after.timestamp())
            .min()
    }
}

/// Builds the TLS configuration. Rejects bad credentials early, because TLS alerts are vague.
///
/// In the default mode, the server certificate must be valid for one of `accepted_names`.
pub(super) fn client_config(
    material: &TlsMaterial,
    mode: ServerVerification,
    accepted_names: Vec<ServerName<'static>>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(CA, &material.ca)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::invalid(CA, error))?;
    }

    let identity = SingleCertAndKey::from(parse_identity(material)?);

    let provider = Arc::new(ring::default_provider());
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|error| TlsError::invalid(CA, error))?;
    let verifier = Arc::new(Verifier {
        inner,
        mode,
        accepted_names,
    });

    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::invalid("TLS configuration", error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(identity));
    Ok(Arc::new(config))
}

/// The server certificate is trusted, but was issued for none of these names.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is not valid for {}; issue a certificate with that name, or use --ovsdb-verify=chain \
     (ovs-pki certificates have no names)",
    .0.join(" or ")
)]
struct NameMismatch(Vec<String>);

/// Verifies the chain and, depending on `mode`, that the certificate has an accepted name.
#[derive(Debug)]
struct Verifier {
    inner: Arc<WebPkiServerVerifier>,
    mode: ServerVerification,
    accepted_names: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.inner.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        ) {
            // rustls checks the name last, so these errors imply a valid chain.
            Ok(_)
            | Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            Err(error) => return Err(error),
        }

        let certificate = ParsedCertificate::try_from(end_entity)?;
        let has_name = self
            .accepted_names
            .iter()
            .any(|name| verify_server_name(&certificate, name).is_ok());
        if has_name || self.mode == ServerVerification::ChainOnly {
            return Ok(ServerCertVerified::assertion());
        }

        let names = self
            .accepted_names
            .iter()
            .map(|name| name.to_str().into_owned());
        let mismatch = OtherError(Arc::new(NameMismatch(names.collect())));
        Err(CertificateError::Other(mismatch).into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn material() -> TlsMaterial {
        let generated = rcgen::generate_simple_self_signed(["db.example".to_owned()]).unwrap();
        let certificate = generated.cert.pem();
        let key = generated.signing_key.serialize_pem();
        TlsMaterial {
            ca: certificate.clone().into(),
            certificate: certificate.into(),
            key: key.into(),
        }
    }

    #[test]
    fn accepts_valid_material() {
        let valid = material();
        valid.check().unwrap();
        assert_eq!(format!("{valid:?}"), "TlsMaterial { .. }");
        // rcgen's default expiry is 4096-01-01.
        assert_eq!(valid.expiry_timestamp(), Some(67090118400));
    }

    fn read_fixture(name: &str) -> Vec<u8> {
        let directory = test_support::repository_root().join("tests/support/pki");
        std::fs::read(directory.join(name)).unwrap()
    }

    #[test]
    fn accepts_a_certificate_of_version_1() {
        let version_1 = TlsMaterial {
            certificate: read_fixture("version-1.crt"),
            key: read_fixture("version-1.key"),
            ..material()
        };
        version_1.check().unwrap();
    }

    #[test]
    fn reads_files_as_windows_saves_them() {
        let save = |pem: &[u8]| {
            let text = String::from_utf8_lossy(pem).replace('\n', "\r\n");
            format!("\u{feff}{text}").into_bytes()
        };
        let valid = material();
        let saved = TlsMaterial {
            ca: [save(&valid.ca), save(&material().ca)].concat(),
            certificate: save(&valid.certificate),
            key: save(&valid.key),
        };

        saved.check().unwrap();
        assert_eq!(parse_certificates(CA, &saved.ca).unwrap().len(), 2);
    }

    #[test]
    fn says_why_a_key_is_unusable() {
        for (file, expected) in [("encrypted.key", "passphrase"), ("p-521.key", "P-384")] {
            let key = read_fixture(file);
            let message = TlsMaterial { key, ..material() }
                .check()
                .unwrap_err()
                .to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn reports_the_invalid_item() {
        let valid = material();
        let not_base64 = b"-----BEGIN CERTIFICATE-----\n!!!\n-----END CERTIFICATE-----\n";
        let cases = [
            (
                TlsMaterial {
                    ca: b"nonsense".to_vec(),
                    ..valid.clone()
                },
                "ca.crt",
            ),
            (
                TlsMaterial {
                    certificate: Vec::new(),
                    ..valid.clone()
                },
                "tls.crt",
            ),
            (
                TlsMaterial {
                    key: valid.ca.clone(),
                    ..valid.clone()
                },
                "tls.key",
            ),
            (
                TlsMaterial {
                    key: material().key,
                    ..valid.clone()
                },
                "does not match the key",
            ),
            (
                TlsMaterial {
                    certificate: not_base64.to_vec(),
                    ..valid.clone()
                },
                "tls.crt",
            ),
        ];
        for (invalid, expected) in cases {
            let message = invalid.check().unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
