//! Parsing of PEM-encoded certificate signing requests (CSRs) and X.509 certificates.

use k8s_openapi::jiff::Timestamp;
use x509_parser::prelude::{
    FromDer, Pem, X509Certificate, X509CertificationRequest, X509Name, parse_x509_pem,
};

const CSR_HEADER: &str = "-----BEGIN CERTIFICATE REQUEST-----";

/// The reason why a CSR must not be forwarded to the issuer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("not a PEM-encoded certificate signing request")]
    Malformed,
    #[error("the signature does not match the public key")]
    InvalidSignature,
    #[error("it requests more than a common name")]
    UnexpectedAttributes,
    #[error("unexpected common name {0:?}")]
    WrongCommonName(String),
}

/// Validates a CSR and returns its public key as a DER-encoded `SubjectPublicKeyInfo`.
///
/// # Errors
///
/// Fails unless `pem` is a single, correctly signed CSR that requests the common name `name` and
/// nothing else.
pub fn parse_request(pem: &str, name: &str) -> Result<Vec<u8>, CsrError> {
    // Require exactly one block, so that the issuer signs the same request that is validated here.
    if !pem.starts_with(CSR_HEADER) || pem.matches("-----BEGIN").count() != 1 {
        return Err(CsrError::Malformed);
    }

    let (_, block) = parse_x509_pem(pem.as_bytes()).map_err(|_| CsrError::Malformed)?;
    let Ok(([], request)) = X509CertificationRequest::from_der(&block.contents) else {
        return Err(CsrError::Malformed);
    };
    request
        .verify_signature()
        .map_err(|_| CsrError::InvalidSignature)?;

    let info = &request.certification_request_info;
    if info.subject.iter_attributes().count() != 1 || !info.attributes().is_empty() {
        return Err(CsrError::UnexpectedAttributes);
    }

    match common_name(&info.subject) {
        Some(requested) if requested == name => Ok(info.subject_pki.raw.to_vec()),
        other => Err(CsrError::WrongCommonName(other.unwrap_or_default())),
    }
}

/// The relevant fields of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's common name.
    pub name: String,
    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
    /// The start of the validity period.
    pub not_before: Timestamp,
    /// The end of the validity period.
    pub not_after: Timestamp,
}

impl Certificate {
    /// Parses the first certificate of a PEM bundle. Returns `None` if it is missing, malformed or
    /// has no common name.
    pub fn parse(pem: &str) -> Option<Self> {
        let block = Pem::iter_from_buffer(pem.as_bytes())
            .flatten()
            .find(|block| block.label == "CERTIFICATE")?;
        let (_, certificate) = X509Certificate::from_der(&block.contents).ok()?;
        let validity = certificate.validity();

        Some(Self {
            name: common_name(certificate.subject())?,
            public_key: certificate.public_key().raw.to_vec(),
            not_before: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            not_after: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
        })
    }
}

fn common_name(subject: &X509Name<'_>) -> Option<String> {
    let attribute = subject.iter_common_name().next()?;
    attribute.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use test_support::pki::request;

    use super::*;
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, SanType};

    fn valid_request() -> String {
        request(&[(DnType::CommonName, "id-a")], |_| {})
    }

    fn rejection(pem: &str) -> CsrError {
        parse_request(pem, "id-a").unwrap_err()
    }

    #[test]
    fn returns_public_key() {
        let key = parse_request(&valid_request(), "id-a").unwrap();
        assert_eq!(key.len(), 91, "a P-256 key");
    }

    #[test]
    fn rejects_wrong_common_name() {
        let pem = request(&[(DnType::CommonName, "id-b")], |_| {});
        assert_eq!(rejection(&pem), CsrError::WrongCommonName("id-b".into()));
    }

    #[test]
    fn rejects_other_subjects() {
        let name = (DnType::CommonName, "id-a");
        let organization = (DnType::OrganizationName, "system:masters");
        let second_name = (DnType::CustomDnType(vec![2, 5, 4, 3]), "id-b");

        for subject in [
            vec![],
            vec![name.clone(), organization],
            vec![name, second_name],
        ] {
            let pem = request(&subject, |_| {});
            assert_eq!(rejection(&pem), CsrError::UnexpectedAttributes);
        }
    }

    #[test]
    fn rejects_extensions() {
        let extensions: [fn(&mut CertificateParams); 3] = [
            |params| params.subject_alt_names = vec![SanType::DnsName("ovsdb".try_into().unwrap())],
            |params| params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained),
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
        ];
        for extension in extensions {
            let pem = request(&[(DnType::CommonName, "id-a")], extension);
            assert_eq!(rejection(&pem), CsrError::UnexpectedAttributes);
        }
    }

    #[test]
    fn rejects_malformed_pem() {
        for text in [
            String::new(),
            "no PEM".into(),
            valid_request() + &valid_request(),
            format!("text\n{}", valid_request()),
        ] {
            assert_eq!(rejection(&text), CsrError::Malformed, "{text}");
        }
    }

    #[test]
    fn rejects_forged_signature() {
        // Change one character of the signature, which is at the end of the block.
        let pem = valid_request();
        let (body, footer) = pem.trim_end().rsplit_once("\n-----END").unwrap();
        let (head, tail) = body.split_at(body.trim_end_matches('=').len() - 6);
        let replacement = if tail.starts_with('A') { "B" } else { "A" };
        let forged = format!("{head}{replacement}{}\n-----END{footer}\n", &tail[1..]);

        assert_eq!(rejection(&forged), CsrError::InvalidSignature);
    }
}
