//! The controller's client certificate is rotated without a restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use test_support::central::{Topology, write_server_certificates};
use test_support::daemon::{CommandError, run};
use test_support::kube_api::SECRET;
use test_support::pki::{CertificateAuthority, TlsFiles};
use test_support::poll_until;
use test_support::proxy::ProxyMode;
use test_support::world::{DEFAULT_TIMEOUT, GATEWAY_LABEL, World};

use crate::history;

const NODE: &str = "rotation-a";
/// Longer than the `--timeout` that the command gets.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(7);

/// Connects to the Northbound database with the given client certificate.
fn try_connect(world: &World, files: &TlsFiles) -> Result<String, CommandError> {
    let mut command = Command::new("ovsdb-client");
    command
        .args(["--timeout=5", "list-dbs"])
        .arg(world.central.northbound.addresses())
        .args(files.ovs_arguments());
    run(&mut command, COMMAND_TIMEOUT)
}

fn copy_into(file: &Path, directory: &Path) -> PathBuf {
    let copy = directory.join(file.file_name().unwrap());
    fs::copy(file, &copy).unwrap();
    copy
}

/// Copies the client's files, which [`rotate_ca`] overwrites.
fn back_up_client_files(world: &World) -> TlsFiles {
    let directory = world.dir.join("backup");
    fs::create_dir(&directory).unwrap();

    let client = &world.central.client;
    TlsFiles {
        certificate: copy_into(&client.certificate, &directory),
        key: copy_into(&client.key, &directory),
        ca_certificate: copy_into(&client.ca_certificate, &directory),
    }
}

/// Reissues all certificates from a new CA and restarts the databases. Leaves the Secret as is.
fn rotate_ca(world: &mut World) {
    let directory = world.dir.path().to_owned();
    let authority = CertificateAuthority::new("rotated central");
    write_server_certificates(
        &authority,
        &directory,
        &world.central_name,
        &world.namespace,
    );
    authority.write(&directory, "client", &authority.identity("client", None));
    world.central.authority = authority;

    for database in [&mut world.central.northbound, &mut world.central.southbound] {
        database.set_proxy_mode(ProxyMode::Cut);
        for member in &mut database.members {
            member.daemon.kill();
            member.daemon.respawn();
        }
        database.set_proxy_mode(ProxyMode::Open);
    }
}

#[test]
fn drain_resumes_with_rotated_secret() {
    let topology = Topology::default().without_northd();
    let mut world = World::ready("rotation", topology, &[NODE], &[NODE]);
    let id = world.recorded_system_id(NODE);
    world.seed_gateway_ports("lr0", 2, &[(&id, 2), ("foreign", 1)]);

    let old_files = back_up_client_files(&world);
    try_connect(&world, &old_files).expect("the old certificate should be accepted");
    rotate_ca(&mut world);
    poll_until(
        "the servers to accept the new certificate",
        DEFAULT_TIMEOUT,
        || try_connect(&world, &world.central.client),
    );
    try_connect(&world, &old_files).expect_err("the old certificate should be rejected");

    // The controller still has the old certificate.
    world.label(NODE, &[(GATEWAY_LABEL, None)]);
    poll_until(
        "the drain to report a certificate error",
        DEFAULT_TIMEOUT,
        || {
            let job = world.job("evacuate", NODE).unwrap_or_default();
            let record = world.node_status(NODE).unwrap_or_default();
            let message = record["message"].as_str().unwrap_or_default();
            let has_started = job["status"]["startTime"].is_string();
            if has_started && message.to_lowercase().contains("certificate") {
                Ok(())
            } else {
                Err(record.to_string())
            }
        },
    );
    assert!(world.node_status(NODE).unwrap()["gatewayEvacuated"].is_null());

    let patch = json!({"data": world.client_secret_data()});
    world
        .kube
        .merge(SECRET, &world.namespace, "central-client", patch);
    world.wait_evacuated(NODE);
    world.wait_job("evacuate", NODE, "Complete");
    assert_eq!(world.central.gateway_rows(), ["foreign", "foreign"]);
    // Nothing restarts the controller here, so this is still the original process.
    assert!(world.controllers[0].is_running());
    history::assert_invariants(&world);
}
