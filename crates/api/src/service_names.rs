//! The equivalent DNS names of a Kubernetes Service.

use std::net::IpAddr;

/// Reads `host` as the name of a Service, or of a pod behind one, and returns the form
/// `[POD.]SERVICE.NAMESPACE.svc`. A single label is relative to `namespace`.
///
/// Returns None for IP addresses and `localhost`.
pub fn canonical_service_name(host: &str, namespace: &str) -> Option<String> {
    if host == "localhost" || host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let host = host.to_ascii_lowercase();
    let mut labels: Vec<&str> = host.split_terminator('.').collect();
    if labels.len() == 1 {
        labels.push(namespace);
    }
    if let Some(index @ 2..) = labels.iter().rposition(|label| *label == "svc") {
        labels.truncate(index);
    }
    Some(format!("{}.svc", labels.join(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_are_equivalent() {
        for host in [
            "sb",
            "SB.ovn",
            "sb.ovn.svc",
            "sb.ovn.svc.cluster.local",
            "sb.ovn.svc.corp.",
        ] {
            assert_eq!(canonical_service_name(host, "ovn").unwrap(), "sb.ovn.svc");
        }
        assert_eq!(
            canonical_service_name("sb.svc", "ovn").unwrap(),
            "sb.svc.svc"
        );
        assert_eq!(canonical_service_name("2001:db8::1", "ovn"), None);
    }
}
