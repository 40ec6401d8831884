//! The node's own key and certificate, in a folder in memory.
//!
//! | file | holds |
//! | --- | --- |
//! | `tls.key` | the issuer's name, the key and its certificate; `tls.crt` is a link to it |
//! | `ca.crt` | the CA of the databases |
//! | `next` | a key whose certificate is asked for, and the signing request |
//!
//! ovn-controller reloads key and certificate only once both files have changed. Here they are one file, so one rename is enough.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

use super::decide::certificate::{Held, Kept, judge_certificate};
use crate::api::{NodeCertificate, OVNChassisNodeSpec};
use crate::model::certificates::{Certificate, parse_request};
use crate::model::conditions::{ConditionSpec, node};

/// How often the agent checks for a due renewal or a clock change.
pub const LOOK_EVERY: Duration = Duration::from_secs(600);

/// A key that has no certificate yet.
struct Next {
    key: String,
    request: String,
    public_key: Vec<u8>,
}

#[derive(Debug)]
pub struct Folder(pub PathBuf);

impl Folder {
    /// Installs the certificate from the specification, and requests the next one when it is due. None: the specification asks for
    /// none, or has no system-id yet.
    pub fn keep(&self, spec: &OVNChassisNodeSpec, now: Timestamp) -> Option<Kept> {
        let (wanted, id) = (spec.certificate.as_ref()?, spec.system_id.as_deref()?);
        Some(self.bring_to(wanted, id, now).unwrap_or_else(|error| {
            let message = format!(
                "the node's certificate cannot be kept in {}: {error}",
                self.0.display()
            );
            let (type_, reason) = (node::CERTIFICATE_READY, "CertificateNotWritten");
            Kept {
                condition: ConditionSpec {
                    type_,
                    status: false,
                    reason,
                    message,
                },
                request: None,
            }
        }))
    }

    fn bring_to(&self, wanted: &NodeCertificate, id: &str, now: Timestamp) -> io::Result<Kept> {
        if let Some(authority) = wanted
            .authority
            .as_ref()
            .filter(|text| self.read("ca.crt").as_ref() != Some(*text))
        {
            self.write("ca.crt", authority)?;
        }
        let mut next = self.next(id);
        let signed = wanted
            .signed
            .as_deref()
            .and_then(|pem| Some((pem, Certificate::parse(pem)?)));
        if let (Some(waiting), Some((pem, signed))) = (&next, signed)
            && signed.public_key == waiting.public_key
            && signed.name == id
        {
            self.write(
                "tls.key",
                &format!("{}\n{}{pem}", wanted.issuer, waiting.key),
            )?;
            fs::remove_file(self.0.join("next"))?;
            tracing::info!("the certificate of {id} is valid until {}", signed.until);
            next = None;
        }
        let held = self.held(id)?;
        if next.is_none() && held.as_ref().is_none_or(|held| held.is_due(wanted, now)) {
            next = Some(self.ask(id)?);
            tracing::info!("asking {} for a certificate of {id}", wanted.issuer);
        }
        let condition = judge_certificate(held.as_ref(), wanted, next.is_some(), now);
        Ok(Kept {
            condition,
            request: next.map(|next| next.request),
        })
    }

    /// The certificate in use. One for another system-id is removed: ovn-controller would register under it in vain.
    fn held(&self, id: &str) -> io::Result<Option<Held>> {
        let Some(text) = self.read("tls.key") else {
            return Ok(None);
        };
        let path = self.0.join("tls.key");
        let since = Timestamp::try_from(fs::metadata(&path)?.modified()?).unwrap_or_default();
        let issuer = text.lines().next().unwrap_or_default().to_owned();
        match Certificate::parse(&text).filter(|certificate| certificate.name == id) {
            Some(certificate) => Ok(Some(Held {
                certificate,
                issuer,
                since,
            })),
            None => fs::remove_file(path).map(|()| None),
        }
    }

    fn next(&self, id: &str) -> Option<Next> {
        let text = self.read("next")?;
        let (key, request) = text.split_at_checked(text.find("-----BEGIN CERTIFICATE REQUEST")?)?;
        let public_key = parse_request(request, id).ok()?;
        Some(Next {
            key: key.to_owned(),
            request: request.to_owned(),
            public_key,
        })
    }

    /// Makes a key, and a request for its certificate.
    fn ask(&self, id: &str) -> io::Result<Next> {
        let made = KeyPair::generate().and_then(|key| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, id);
            Ok((key.serialize_pem(), params.serialize_request(&key)?.pem()?))
        });
        let (key, request) = made.map_err(io::Error::other)?;
        self.write("next", &format!("{key}{request}"))?;
        self.next(id)
            .ok_or_else(|| io::Error::other("the request that was made cannot be read"))
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.0.join(name)).ok()
    }

    /// Replaces a file as a whole. Only root reads it.
    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        match symlink("tls.key", self.0.join("tls.crt")) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let fresh = self.0.join(format!(".{name}"));
        let _ = fs::remove_file(&fresh);
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&fresh)?
            .write_all(text.as_bytes())?;
        fs::rename(&fresh, self.0.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, IsCa, Issuer};

    fn spec(id: &str, signed: Option<String>) -> OVNChassisNodeSpec {
        let certificate = NodeCertificate {
            issuer: "nodes".into(),
            authority: Some("the databases' CA".into()),
            signed,
        };
        OVNChassisNodeSpec {
            system_id: Some(id.into()),
            certificate: Some(certificate),
            ..Default::default()
        }
    }

    /// What an issuer makes of the request that waits in the folder.
    fn sign(folder: &Folder, id: &str) -> String {
        let (mut authority, mut params) =
            (CertificateParams::default(), CertificateParams::default());
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, id);
        let key = KeyPair::from_pem(&folder.next(id).unwrap().key).unwrap();
        params
            .signed_by(&key, &Issuer::new(authority, KeyPair::generate().unwrap()))
            .unwrap()
            .pem()
    }

    #[test]
    fn a_key_waits_for_its_certificate_and_both_are_put_in_place_at_once() {
        let home = tempfile::tempdir().unwrap();
        let (folder, now) = (Folder(home.path().join("tls")), Timestamp::now());
        assert!(folder.keep(&OVNChassisNodeSpec::default(), now).is_none());
        let first = folder.keep(&spec("id-a", None), now).unwrap();
        assert!(
            !first.condition.status
                && parse_request(first.request.as_ref().unwrap(), "id-a").is_ok()
        );
        // Another agent goes on with the same request; a certificate for another key changes nothing.
        let other = Folder(home.path().join("other"));
        other.keep(&spec("id-a", None), now);
        for signed in [None, Some(sign(&other, "id-a")), Some("nonsense".into())] {
            assert_eq!(
                folder.keep(&spec("id-a", signed), now).unwrap().request,
                first.request
            );
        }

        let signed = spec("id-a", Some(sign(&folder, "id-a")));
        for _ in 0..2 {
            let kept = folder.keep(&signed, now).unwrap();
            assert!(kept.condition.status && kept.request.is_none(), "{kept:?}");
        }
        let text = folder.read("tls.crt").unwrap();
        assert!(text.contains("PRIVATE KEY") && text.contains("BEGIN CERTIFICATE"));
        assert_eq!(
            (folder.read("tls.key"), folder.read("next")),
            (Some(text), None)
        );
        assert_eq!(folder.read("ca.crt").as_deref(), Some("the databases' CA"));

        // A certificate for an earlier system-id is not used.
        let kept = folder.keep(&spec("id-b", None), now).unwrap();
        assert!(!kept.condition.status && parse_request(&kept.request.unwrap(), "id-b").is_ok());
        assert_eq!(folder.read("tls.key"), None);
    }
}
