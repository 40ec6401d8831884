//! TLS towards a database: client certificate, CA, and whether the server's name is verified.

use std::fmt;
use std::sync::Arc;

use clap::ValueEnum;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, OtherError,
    RootCertStore, SignatureScheme,
};
use tokio::sync::watch;
use x509_parser::prelude::{ASN1Time, FromDer, Validity, X509Certificate};

use super::endpoint::Endpoint;
use super::error::Fault;

const CA: &str = "CA certificate (ca.crt)";
const CERTIFICATE: &str = "client certificate (tls.crt)";
const KEY: &str = "client key (tls.key)";

fn unusable(piece: &str, problem: impl fmt::Display) -> Fault {
    Fault::Tls(format!("{piece} is not usable: {problem}"))
}

/// Certificate authority, client certificate chain and key, as PEM. Printing it never shows the key.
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

/// The current credentials, if any. New ones apply to the next connection; an open connection stays.
pub type Credentials = watch::Receiver<Option<TlsMaterial>>;

/// What a server's certificate has to prove. The texts are those of a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ServerNames {
    /// That our CA signed it. For certificates without names, as ovs-pki makes them.
    #[value(name = "chain")]
    ChainOnly,
    /// That our CA signed it for the configured address, or for the database's Service.
    #[value(name = "name")]
    Verify,
}

fn parse_certificates(piece: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Fault> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => {
            Err(unusable(piece, "it holds no certificate in PEM"))
        }
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(unusable(piece, error)),
    }
}

/// The dates of the client certificate, or of one between it and the CA.
fn validity(certificate: &CertificateDer<'_>) -> Result<Validity, Fault> {
    let parsed =
        X509Certificate::from_der(certificate).map_err(|error| unusable(CERTIFICATE, error))?;
    Ok(parsed.1.validity().clone())
}

impl TlsMaterial {
    /// Checks that the PEM is readable, the key matches the certificate, and the certificate is valid now. The error is
    /// meant for a status condition.
    pub fn check(&self) -> Result<(), Fault> {
        client_config(self, ServerNames::Verify, Vec::new()).map(|_| ())
    }

    /// When the client certificate, or one between it and the CA, expires, in seconds of Unix time.
    pub fn expires(&self) -> Option<i64> {
        let chain = parse_certificates(CERTIFICATE, &self.certificate).ok()?;
        chain
            .iter()
            .filter_map(|one| Some(validity(one).ok()?.not_after.timestamp()))
            .min()
    }
}

/// Builds the TLS configuration. It rejects bad credentials early, because a server's alert explains little.
///
/// With [`ServerNames::Verify`], the server certificate must be valid for one of `accepted_names`.
pub(super) fn client_config(
    material: &TlsMaterial,
    mode: ServerNames,
    accepted_names: Vec<ServerName<'static>>,
) -> Result<Arc<ClientConfig>, Fault> {
    let provider = Arc::new(ring::default_provider());
    let mut roots = RootCertStore::empty();
    for certificate in parse_certificates(CA, &material.ca)? {
        roots
            .add(certificate)
            .map_err(|error| unusable(CA, error))?;
    }
    let chain = parse_certificates(CERTIFICATE, &material.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&material.key).map_err(|error| unusable(KEY, error))?;
    // An expired certificate would come back as a bare alert, or with TLS 1.3 as a connection that is closed after it was
    // accepted.
    let now = ASN1Time::now();
    for certificate in &chain {
        let Validity {
            not_before,
            not_after,
        } = validity(certificate)?;
        let problem = match now {
            _ if now > not_after => format!("expired on {}", date(not_after)),
            _ if now < not_before => format!("is valid only from {}", date(not_before)),
            _ => continue,
        };
        return Err(Fault::Tls(format!("the {CERTIFICATE} {problem}; renew it")));
    }
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|error| unusable(CA, error))?;
    let verifier = Arc::new(Verifier {
        inner,
        mode,
        accepted_names,
    });
    let mismatch = |error| {
        Fault::Tls(format!(
            "client certificate and key do not belong together: {error}"
        ))
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(mismatch)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)
        .map_err(mismatch)?;
    Ok(Arc::new(config))
}

fn date(time: ASN1Time) -> String {
    time.to_datetime().date().to_string()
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
    mode: ServerNames,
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
        if has_name || self.mode == ServerNames::ChainOnly {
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

/// Translates a TLS error into a message for an administrator.
pub(super) fn explain(error: &rustls::Error, server: &Endpoint) -> Fault {
    let of_server = |what: &str| format!("the certificate of {server} {what}");
    let day = |time: &UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        ASN1Time::from_timestamp(seconds).map_or_else(|_| format!("second {seconds}"), date)
    };
    Fault::Tls(match error {
        rustls::Error::InvalidCertificate(problem) => match problem {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                of_server("is not signed by our CA (ca.crt)")
            }
            CertificateError::ExpiredContext { not_after, .. } => {
                of_server(&format!("expired on {}", day(not_after)))
            }
            CertificateError::NotValidYetContext { not_before, .. } => {
                of_server(&format!("is valid only from {}", day(not_before)))
            }
            CertificateError::Other(OtherError(inner)) => {
                of_server(&format!("is refused: {inner}"))
            }
            other => of_server(&format!("is refused: {other}")),
        },
        rustls::Error::AlertReceived(alert) => {
            let reason = match alert {
                AlertDescription::CertificateExpired => "it has expired",
                AlertDescription::UnknownCA => "the server does not know its CA",
                AlertDescription::CertificateRevoked => "it is revoked",
                AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::AccessDenied
                | AlertDescription::DecryptError => "the server finds it wrong",
                AlertDescription::CertificateRequired => "the server got none",
                _ => return Fault::Tls(format!("{server} ended the TLS handshake: {error}")),
            };
            format!("{server} refuses our client certificate: {reason}")
        }
        rustls::Error::InvalidMessage(_) => {
            format!("{server} does not speak TLS; is this address a `tcp:` one?")
        }
        other => format!("TLS with {server} failed: {other}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn material() -> TlsMaterial {
        let made = rcgen::generate_simple_self_signed(["db.example".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        TlsMaterial {
            ca: certificate.clone().into(),
            certificate: certificate.into(),
            key: key.into(),
        }
    }

    #[test]
    fn good_material_is_accepted_and_never_prints_its_key() {
        let good = material();
        good.check().unwrap();
        assert_eq!(format!("{good:?}"), "TlsMaterial { .. }");
        // As rcgen makes them: on the first day of 4096.
        assert_eq!(good.expires(), Some(67090118400));
    }

    #[test]
    fn each_wrong_piece_is_named() {
        let good = material();
        let not_base64 = b"-----BEGIN CERTIFICATE-----\n!!!\n-----END CERTIFICATE-----\n";
        let cases = [
            (
                TlsMaterial {
                    ca: b"nonsense".to_vec(),
                    ..good.clone()
                },
                "ca.crt",
            ),
            (
                TlsMaterial {
                    certificate: Vec::new(),
                    ..good.clone()
                },
                "tls.crt",
            ),
            (
                TlsMaterial {
                    key: good.ca.clone(),
                    ..good.clone()
                },
                "tls.key",
            ),
            (
                TlsMaterial {
                    key: material().key,
                    ..good.clone()
                },
                "do not belong together",
            ),
            (
                TlsMaterial {
                    certificate: not_base64.to_vec(),
                    ..good.clone()
                },
                "tls.crt",
            ),
        ];
        for (wrong, word) in cases {
            let message = wrong.check().unwrap_err().to_string();
            assert!(message.contains(word), "{message}");
        }
    }
}
