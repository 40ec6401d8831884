//! Locates the binaries that the tests run.

use std::path::PathBuf;

const CERT_MANAGER: &str = "cert-manager-1.21.3/cert-manager";
const BENCHMARK_BINARY_VARIABLE: &str = "OVN_CHASSIS_TEST_BINARY";

/// Reads a path from an environment variable. An empty value counts as unset.
fn path_from_env(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name)?;
    (!value.is_empty()).then(|| value.into())
}

/// Returns the cache directory. Must match `tests/lab/settings.bash`.
fn cache_dir() -> PathBuf {
    if let Some(directory) = path_from_env("LAB_CACHE") {
        return directory;
    }
    path_from_env("XDG_CACHE_HOME")
        .unwrap_or_else(|| path_from_env("HOME").unwrap_or_default().join(".cache"))
        .join("ovn-chassis")
}

/// Returns the directory that holds the tools listed in `tests/lab/tools.txt`.
pub fn tools_dir() -> PathBuf {
    cache_dir().join("tools/bin")
}

/// Returns the path of a tool listed in `tests/lab/tools.txt`.
///
/// A binary of the same name in `KUBEBUILDER_ASSETS` takes precedence, which allows testing against
/// another Kubernetes version.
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

/// Returns the path of the cert-manager controller. Its CRDs are in the sibling directory `crds`.
pub fn cert_manager() -> PathBuf {
    let path = cache_dir().join(CERT_MANAGER);
    assert!(
        path.is_file(),
        "{} is missing: run tests/lab/build-cert-manager",
        path.display()
    );
    path
}

/// Returns the path of the `ovn-chassis` binary that Cargo built for this test run. Benchmarks
/// select an optimized one with `OVN_CHASSIS_TEST_BINARY`.
pub fn ovn_chassis() -> PathBuf {
    path_from_env(BENCHMARK_BINARY_VARIABLE)
        .unwrap_or_else(|| assert_cmd::cargo::cargo_bin("ovn-chassis"))
}

/// Whether this run is a benchmark, which has selected its own [`ovn_chassis`] binary.
pub fn is_benchmark() -> bool {
    path_from_env(BENCHMARK_BINARY_VARIABLE).is_some()
}

/// Returns the path of a schema of the OVS and OVN under test, such as `vswitch` or `ovn-sb`.
///
/// `tests/lab/settings.bash` sets the variables if they come from another Debian release.
pub fn schema(name: &str) -> String {
    let (variable, default) = match name.starts_with("ovn-") {
        true => ("OVN_PKGDATADIR", "/usr/share/ovn"),
        false => ("OVS_PKGDATADIR", "/usr/share/openvswitch"),
    };
    let directory = path_from_env(variable).unwrap_or_else(|| default.into());
    format!("{}/{name}.ovsschema", directory.display())
}
