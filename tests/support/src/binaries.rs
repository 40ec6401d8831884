//! Where the programs are that the tests run: built once by the project, or somebody's own.
use std::path::PathBuf;

const CERT_MANAGER: &str = "cert-manager-1.21.3/cert-manager";

/// The cache folder, as `tests/lab/settings.bash` has it.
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

/// The directory with the programs of `tests/lab/tools.txt`.
pub fn tools_dir() -> PathBuf {
    cache().join("tools/bin")
}

/// A program of `tests/lab/tools.txt`. One of the same name in `KUBEBUILDER_ASSETS` takes
/// precedence, which allows testing against another Kubernetes version.
pub fn tool(name: &str) -> PathBuf {
    let path = std::env::var_os("KUBEBUILDER_ASSETS")
        .map(|assets| PathBuf::from(assets).join(name))
        .filter(|path| path.is_file())
        .unwrap_or_else(|| tools_dir().join(name));
    assert!(
        path.is_file(),
        "{} is missing: run `make tools`",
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
    assert_cmd::cargo::cargo_bin("ovn-chassis")
}
