//! The node labels that Kubernetes reserves for the kubelet. Pure.

const KEYS: &[&str] = &[
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
/// Each includes its subdomains. The first has the deprecated forms of [`KEYS`].
const PREFIXES: &[&str] = &[
    "beta.kubernetes.io",
    "kubelet.kubernetes.io",
    "node.kubernetes.io",
];

/// Whether the label is the kubelet's. The whole cluster relies on such labels, and the kubelet
/// adds several of them back, which would undo a drain.
pub fn is_kubelet_label(key: &str) -> bool {
    let has_prefix = |prefix: &&str| format!(".{key}").contains(&format!(".{prefix}/"));
    KEYS.contains(&key) || PREFIXES.iter().any(has_prefix)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("kubernetes.io/os", true)]
    #[case("failure-domain.beta.kubernetes.io/zone", true)]
    #[case("node.kubernetes.io/instance-type", true)]
    #[case("node-role.kubernetes.io/network", false)]
    #[case("network-node.kubernetes.io/gateway", false)]
    #[case("openvswitch", false)]
    fn recognizes_reserved_labels(#[case] key: &str, #[case] expected: bool) {
        assert_eq!(is_kubelet_label(key), expected);
    }
}
