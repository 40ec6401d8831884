//! Where the programs are that the tests run: built once by the project, or somebody's own.
use std::path::PathBuf;

/// The names in the cache folder carry the versions, so that a newer build never meets an older one's files.
const CONTROL_PLANE: &str = "controlplane-1.34.4-etcd-3.6.4/bin";
const HELM: &str = "helm-4.3.2/helm";
const CERT_MANAGER: &str = "cert-manager-1.21.3/cert-manager";

/// The cache folder, as `tests/lab/settings` has it.
fn cache() -> PathBuf {
    let folder = |name| {
        std::env::var_os(name)
            .filter(|v| !v.is_empty())
            .map(PathBuf::from)
    };
    let user = || {
        folder("XDG_CACHE_HOME")
            .unwrap_or_else(|| folder("HOME").unwrap_or_default().join(".cache"))
    };
    folder("LAB_CACHE").unwrap_or_else(|| user().join("ovn-chassis"))
}

pub fn control_plane_folder() -> PathBuf {
    match std::env::var_os("KUBEBUILDER_ASSETS").filter(|v| !v.is_empty()) {
        Some(assets) => assets.into(),
        None => cache().join(CONTROL_PLANE),
    }
}

/// A binary of the control plane by name; says how to get it when it is missing.
pub fn control_plane(name: &str) -> PathBuf {
    let path = control_plane_folder().join(name);
    assert!(
        path.is_file(),
        "{} is missing: `make controlplane` builds etcd, kube-apiserver and kubectl there, or set KUBEBUILDER_ASSETS to a folder that holds them",
        path.display()
    );
    path
}

pub fn helm() -> PathBuf {
    let path = cache().join(HELM);
    assert!(
        path.is_file(),
        "{} is missing: tests/lab/build-helm builds it",
        path.display()
    );
    path
}

/// Its definitions are in the folder `crds` beside it.
pub fn cert_manager() -> PathBuf {
    let path = cache().join(CERT_MANAGER);
    assert!(
        path.is_file(),
        "{} is missing: tests/lab/build-cert-manager builds it",
        path.display()
    );
    path
}

/// Our own binary as cargo built it for this test.
pub fn ovn_chassis() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_ovn-chassis"))
}
