//! Decides whether a new client certificate replaces the one in use. Pure.

use ovn_chassis_ovsdb::{ConnectionError, TlsError};

/// The result of probing one server with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accepted,
    /// A server rejected the certificate, or `ca.crt` does not verify that server.
    Rejected(String),
    /// No server answered, which says nothing about the certificate.
    Unreachable(String),
}

impl Verdict {
    /// Classifies the result of a probe of the server at `address`.
    pub fn from_probe(address: &str, result: Result<(), ConnectionError>) -> Self {
        match result {
            Ok(()) => Self::Accepted,
            Err(ConnectionError::Tls(
                error @ (TlsError::ClientCertificateRejected { .. }
                | TlsError::ServerCertificateRejected { .. }),
            )) => Self::Rejected(error.to_string()),
            Err(error) => Self::Unreachable(format!("{address}: {error}")),
        }
    }

    fn is_rejected(&self) -> bool {
        matches!(self, Self::Rejected(_))
    }
}

/// The verdicts of all servers on both certificates.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    pub current: Vec<Verdict>,
    pub candidate: Vec<Verdict>,
}

/// Why the current certificate stays in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// A server rejected the candidate.
    Rejected(String),
    /// No server was reachable to verify the candidate.
    Unverified(String),
}

/// Returns why the current, unexpired certificate stays in use, or `None` to replace it.
///
/// Servers that do not answer are ignored, so that one failed member does not stop a rotation.
pub fn decide(verdicts: &Verdicts) -> Option<Held> {
    let Verdicts { current, candidate } = verdicts;
    let is_current_useless =
        current.iter().any(Verdict::is_rejected) && !current.contains(&Verdict::Accepted);
    if is_current_useless {
        return None;
    }

    let mut unreachable = None;
    for verdict in candidate {
        match verdict {
            Verdict::Rejected(cause) => return Some(Held::Rejected(cause.clone())),
            Verdict::Unreachable(cause) => unreachable = Some(Held::Unverified(cause.clone())),
            Verdict::Accepted => {}
        }
    }
    unreachable.filter(|_| !candidate.contains(&Verdict::Accepted))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// One letter per server: accepted, rejected or unreachable.
    fn parse(servers: &str) -> Vec<Verdict> {
        let verdicts = servers.chars().map(|letter| match letter {
            'a' => Verdict::Accepted,
            'r' => Verdict::Rejected(String::new()),
            _ => Verdict::Unreachable(String::new()),
        });
        verdicts.collect()
    }

    #[rstest]
    #[case::renewed("aaa", "aaa", None)]
    #[case::one_member_down("aau", "aau", None)]
    #[case::wrong_authority("aaa", "rrr", Some(Held::Rejected(String::new())))]
    #[case::servers_partly_rotated("ara", "rar", Some(Held::Rejected(String::new())))]
    #[case::servers_rotated("rrr", "aaa", None)]
    #[case::nothing_to_lose("rru", "rru", None)]
    #[case::outage("uuu", "uuu", Some(Held::Unverified(String::new())))]
    #[case::outage_is_no_rejection("u", "r", Some(Held::Rejected(String::new())))]
    fn keeps_a_working_certificate(
        #[case] current: &str,
        #[case] candidate: &str,
        #[case] expected: Option<Held>,
    ) {
        let verdicts = Verdicts {
            current: parse(current),
            candidate: parse(candidate),
        };
        assert_eq!(decide(&verdicts), expected);
    }
}
