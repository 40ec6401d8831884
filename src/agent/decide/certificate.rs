//! Decides when to renew the node's certificate, and builds its condition.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::api::NodeCertificate;
use crate::model::certificates::Certificate;
use crate::model::conditions::{ConditionSpec, node};

/// The certificate's part of the node status.
#[derive(Debug)]
pub struct Kept {
    pub condition: ConditionSpec,
    /// The pending signing request.
    pub request: Option<String>,
}

/// The certificate that ovn-controller uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub certificate: Certificate,
    pub issuer: String,
    /// The time of installation, by this node's clock.
    pub since: Timestamp,
}

impl Held {
    fn life(&self) -> SignedDuration {
        self.certificate.until.duration_since(self.certificate.from)
    }

    /// When it is renewed, if the clocks of node and issuer agree.
    pub fn renewed_from(&self) -> Timestamp {
        self.certificate.from + self.life() * 2 / 3
    }

    /// Whether it is time for another one.
    ///
    /// This node's clock may be wrong by more than a certificate's life. So the time since the installation counts as well as the dates.
    /// In the first tenth of its life a certificate is replaced only if the issuer changes: a wrong clock must not cause a loop of requests.
    pub fn is_due(&self, wanted: &NodeCertificate, now: Timestamp) -> bool {
        let age = now.duration_since(self.since);
        let is_old = age.is_negative() || age >= self.life() * 2 / 3 || now >= self.renewed_from();
        self.issuer != wanted.issuer || is_old && age.abs() >= self.life() / 10
    }
}

/// The condition `CertificateReady`. `asks`: a request is under way.
pub fn judge_certificate(
    held: Option<&Held>,
    wanted: &NodeCertificate,
    asks: bool,
    now: Timestamp,
) -> ConditionSpec {
    let issuer = &wanted.issuer;
    let (status, reason, message) = match held {
        None => {
            let message = format!(
                "ovn-controller waits for this node's certificate, which {issuer} has to sign"
            );
            (false, "WaitingForCertificate", message)
        }
        Some(Held { certificate, .. }) if now >= certificate.until => {
            let message = format!(
                "the certificate expired at {}: ovn-controller cannot connect any more. {issuer} has to sign another one; \
                 if that time is not over yet, this node's clock is wrong",
                certificate.until
            );
            (false, "CertificateExpired", message)
        }
        Some(held) => {
            let renewal = if asks {
                "the next one is asked for".to_owned()
            } else {
                format!("renewed from {} on", held.renewed_from())
            };
            (
                true,
                "CertificateValid",
                format!("valid until {}; {renewal}", held.certificate.until),
            )
        }
    };
    ConditionSpec {
        type_: node::CERTIFICATE_READY,
        status,
        reason,
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + hour * HOUR).unwrap()
    }

    /// Valid from hour 0 for so many hours.
    fn held(hours: i64, since: i64) -> Held {
        let (from, until) = (at(0), at(hours));
        let certificate = Certificate {
            name: "id-a".into(),
            public_key: Vec::new(),
            from,
            until,
        };
        Held {
            certificate,
            issuer: "a".into(),
            since: at(since),
        }
    }

    fn wanted(issuer: &str) -> NodeCertificate {
        NodeCertificate {
            issuer: issuer.into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_life_or_for_another_issuer() {
        let is_due = |hour| held(90, 0).is_due(&wanted("a"), at(hour));
        assert_eq!(
            [0, 1, 59, 60, 200].map(is_due),
            [false, false, false, true, true]
        );
        assert!(held(90, 0).is_due(&wanted("b"), at(0)));
    }

    /// How often a node asks within ten days whose clock is wrong by so many hours, and the longest that a certificate was used.
    fn renewals(hours: i64, wrong_by: i64) -> (usize, i64) {
        let (mut held, mut installed, mut count, mut oldest) = (held(hours, wrong_by), 0, 0, 0);
        for hour in 0..240 {
            oldest = oldest.max(hour - installed);
            if held.is_due(&wanted("a"), at(hour + wrong_by)) {
                (held.certificate.from, held.certificate.until) = (at(hour), at(hour + hours));
                (held.since, installed, count) = (at(hour + wrong_by), hour, count + 1);
            }
        }
        (count, oldest)
    }

    #[test]
    fn a_clock_that_is_wrong_by_a_day_makes_no_loop_and_lets_no_certificate_end() {
        // A certificate of 90 days, and one that lives no longer than the clock is wrong.
        for wrong_by in [-24, 0, 24] {
            assert_eq!(renewals(90 * 24, wrong_by), (0, 239));
            let (count, oldest) = renewals(24, wrong_by);
            assert!(oldest <= 16, "{wrong_by}: used for {oldest} of 24 hours");
            assert!(
                count <= 240 / 3,
                "{wrong_by}: {count} requests in 240 hours"
            );
        }
    }

    #[test]
    fn a_clock_that_is_set_right_makes_one_more_request_at_most() {
        for (since, now) in [(24, 0), (0, 24)] {
            let mut held = held(30, since);
            assert!(held.is_due(&wanted("a"), at(now)));
            (held.certificate.from, held.certificate.until, held.since) =
                (at(now), at(now + 30), at(now));
            assert!(!held.is_due(&wanted("a"), at(now)) && !held.is_due(&wanted("a"), at(now + 5)));
        }
    }

    #[test]
    fn the_condition_says_when_the_certificate_ends() {
        let said = |held: Option<&Held>, asks, hour| {
            let condition = judge_certificate(
                held,
                &wanted("Issuer.cert-manager.io/nodes"),
                asks,
                at(hour),
            );
            (condition.status, condition.reason, condition.message)
        };
        let (status, reason, message) = said(None, true, 0);
        assert!(
            !status
                && reason == "WaitingForCertificate"
                && message.contains("Issuer.cert-manager.io/nodes")
        );
        let held = held(90, 0);
        let (status, _, message) = said(Some(&held), true, 89);
        assert!(status && message.contains(&at(90).to_string()), "{message}");
        let (status, reason, _) = said(Some(&held), true, 90);
        assert!(!status && reason == "CertificateExpired");
    }
}
