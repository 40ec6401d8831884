//! A certificate authority for tests.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

const DEFAULT_EXPIRY_YEAR: i32 = 2100;

/// A self-signed CA. The certificates it issues are valid for both clients and servers.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate in PEM.
    pub certificate: String,
}

/// A certificate with its key, in PEM.
#[derive(Clone)]
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

/// The paths of an identity and its CA certificate.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca_certificate: PathBuf,
}

impl CertificateAuthority {
    /// Generates a CA with the common name `name`.
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::CrlSign,
        ];

        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        Self {
            issuer: Issuer::new(params, key),
            certificate,
        }
    }

    /// Returns the CA's private key in PEM.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for 127.0.0.1, `localhost` and `kubernetes.default.svc`.
    pub fn identity(&self, common_name: &str, organization: Option<&str>) -> Identity {
        self.identity_expiring(common_name, organization, DEFAULT_EXPIRY_YEAR)
    }

    /// Like [`Self::identity`], but the certificate expires on January 1 of `expiry_year`.
    pub fn identity_expiring(
        &self,
        common_name: &str,
        organization: Option<&str>,
        expiry_year: i32,
    ) -> Identity {
        let names = ["127.0.0.1", "localhost", "kubernetes.default.svc"].map(String::from);
        self.issue(&names, common_name, organization, expiry_year)
    }

    /// Issues a certificate for a single DNS name or IP address.
    pub fn identity_for(&self, host: &str) -> Identity {
        self.issue(&[host.to_owned()], host, None, DEFAULT_EXPIRY_YEAR)
    }

    /// Issues a certificate for a Service, without IP addresses. It includes `localhost` so that
    /// tests can connect by name without a DNS server.
    pub fn service_identity(&self, service: &str, namespace: &str) -> Identity {
        let names = [
            format!("{service}.{namespace}.svc.cluster.local"),
            "localhost".to_owned(),
        ];
        self.issue(&names, service, None, DEFAULT_EXPIRY_YEAR)
    }

    fn issue(
        &self,
        names: &[String],
        common_name: &str,
        organization: Option<&str>,
        expiry_year: i32,
    ) -> Identity {
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        if let Some(organization) = organization {
            params
                .distinguished_name
                .push(DnType::OrganizationName, organization);
        }
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];

        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        Identity {
            certificate,
            key: key.serialize_pem(),
        }
    }

    /// Writes `NAME.crt`, `NAME.key` and `ca.crt` to `directory`.
    pub fn write(&self, directory: &Path, name: &str, identity: &Identity) -> TlsFiles {
        let files = TlsFiles {
            certificate: directory.join(format!("{name}.crt")),
            key: directory.join(format!("{name}.key")),
            ca_certificate: directory.join("ca.crt"),
        };
        std::fs::write(&files.certificate, &identity.certificate).unwrap();
        std::fs::write(&files.key, &identity.key).unwrap();
        std::fs::write(&files.ca_certificate, &self.certificate).unwrap();
        files
    }
}

impl TlsFiles {
    /// Returns the TLS options that all OVS and OVN binaries accept.
    pub fn ovs_arguments(&self) -> [String; 3] {
        [
            format!("--private-key={}", self.key.display()),
            format!("--certificate={}", self.certificate.display()),
            format!("--ca-cert={}", self.ca_certificate.display()),
        ]
    }
}

/// Generates the private and the public key for ServiceAccount tokens, in PEM.
pub fn token_signing_keys() -> (String, String) {
    let key = KeyPair::generate().unwrap();
    (key.serialize_pem(), key.public_key_pem())
}

/// Builds a CSR with the given subject. `customize` may add extensions.
pub fn request(names: &[(DnType, &str)], customize: impl FnOnce(&mut CertificateParams)) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    for (kind, name) in names {
        params.distinguished_name.push(kind.clone(), *name);
    }
    customize(&mut params);

    let key = KeyPair::generate().unwrap();
    params.serialize_request(&key).unwrap().pem().unwrap()
}
