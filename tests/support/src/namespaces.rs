//! Prefixes that run a command in new Linux namespaces.

/// Runs a command as PID 1 of a new PID namespace, as in a container.
pub const UNSHARE: [&str; 5] = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Runs a command in a network namespace that seems to have a kernel datapath.
pub const WITH_DATAPATH: [&str; 6] = [
    "unshare",
    "--net",
    "sh",
    "-c",
    r#"ip link add ovs-system type veth && exec "$@""#,
    "sh",
];
