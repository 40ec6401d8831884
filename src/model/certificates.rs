//! What signing requests and certificates say, as far as it matters here. Both are PEM.

use k8s_openapi::jiff::Timestamp;
use x509_parser::prelude::{
    FromDer, Pem, X509Certificate, X509CertificationRequest, X509Name, parse_x509_pem,
};

const REQUEST: &str = "CERTIFICATE REQUEST";

/// Reads a signing request for this common name and nothing else. Returns its public key, or why the request is not passed on.
pub fn parse_request(pem: &str, name: &str) -> Result<Vec<u8>, String> {
    const UNREADABLE: &str = "it is no signing request in PEM";
    // One block and no text around it: whoever signs it reads the same.
    if !pem.starts_with(&format!("-----BEGIN {REQUEST}-----"))
        || pem.matches("-----BEGIN").count() != 1
    {
        return Err(UNREADABLE.to_owned());
    }
    let (_, block) = parse_x509_pem(pem.as_bytes()).map_err(|_| UNREADABLE)?;
    let Ok(([], request)) = X509CertificationRequest::from_der(&block.contents) else {
        return Err(UNREADABLE.to_owned());
    };
    request
        .verify_signature()
        .map_err(|_| "its signature is not one of its key")?;
    let info = &request.certification_request_info;
    if info.subject.iter_attributes().count() != 1 || !info.attributes().is_empty() {
        return Err("it asks for more than a common name".to_owned());
    }
    match common_name(&info.subject) {
        Some(asked) if asked == name => Ok(info.subject_pki.raw.to_vec()),
        other => Err(format!("it is for {:?}", other.unwrap_or_default())),
    }
}

/// A client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub name: String,
    pub public_key: Vec<u8>,
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Certificate {
    /// Reads the first certificate in a text.
    pub fn parse(pem: &str) -> Option<Self> {
        let block = Pem::iter_from_buffer(pem.as_bytes())
            .flatten()
            .find(|block| block.label == "CERTIFICATE")?;
        let (_, certificate) = X509Certificate::from_der(&block.contents).ok()?;
        let (subject, validity) = (certificate.subject(), certificate.validity());
        Some(Self {
            name: common_name(subject)?,
            public_key: certificate.public_key().raw.to_vec(),
            from: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            until: Timestamp::from_second(validity.not_after.timestamp()).ok()?,
        })
    }
}

fn common_name(subject: &X509Name<'_>) -> Option<String> {
    subject
        .iter_common_name()
        .next()?
        .as_str()
        .ok()
        .map(str::to_owned)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};

    /// A request for these names of the subject; `change` makes it ask for more.
    pub fn request(
        names: &[(DnType, &str)],
        change: impl FnOnce(&mut CertificateParams),
    ) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        names
            .iter()
            .for_each(|(kind, name)| params.distinguished_name.push(kind.clone(), *name));
        change(&mut params);
        params
            .serialize_request(&KeyPair::generate().unwrap())
            .unwrap()
            .pem()
            .unwrap()
    }

    #[test]
    fn a_request_is_for_one_name_and_nothing_else() {
        let read = |pem: &str| parse_request(pem, "id-a").map(|key| key.len());
        let refused = |why: &str| Err(why.to_owned());
        let more = || refused("it asks for more than a common name");
        let plain = || request(&[(DnType::CommonName, "id-a")], |_| {});
        assert_eq!(read(&plain()), Ok(91), "a P-256 key");
        assert_eq!(
            read(&request(&[(DnType::CommonName, "id-b")], |_| {})),
            refused("it is for \"id-b\"")
        );
        assert_eq!(read(&request(&[], |_| {})), more());
        for names in [
            [
                (DnType::CommonName, "id-a"),
                (DnType::OrganizationName, "system:masters"),
            ],
            [
                (DnType::CommonName, "id-a"),
                (DnType::CustomDnType(vec![2, 5, 4, 3]), "id-b"),
            ],
        ] {
            assert_eq!(read(&request(&names, |_| {})), more());
        }
        let changes: [fn(&mut CertificateParams); 3] = [
            |params| {
                params.subject_alt_names =
                    vec![rcgen::SanType::DnsName("ovsdb".try_into().unwrap())]
            },
            |params| params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained),
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
        ];
        for change in changes {
            assert_eq!(
                read(&request(&[(DnType::CommonName, "id-a")], change)),
                more()
            );
        }
        for text in [
            String::new(),
            "no PEM".into(),
            plain() + &plain(),
            format!("text\n{}", plain()),
        ] {
            assert_eq!(
                read(&text),
                refused("it is no signing request in PEM"),
                "{text}"
            );
        }
        // The signature is at the end.
        let forged = plain();
        let (before, last) = forged.trim_end().rsplit_once("\n-----END").unwrap();
        let (before, character) = before.split_at(before.trim_end_matches('=').len() - 6);
        let other = if character.starts_with('A') { "B" } else { "A" };
        let forged = format!("{before}{other}{}\n-----END{last}\n", &character[1..]);
        assert_eq!(
            read(&forged),
            refused("its signature is not one of its key")
        );
    }
}
