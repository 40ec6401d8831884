//! TLS handshakes with `ovsdb-server`: verification modes, error messages and rotation.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ovn_chassis_ovsdb::{Client, ConnectionError, ServerVerification, TlsMaterial};
use test_support::ovsdb::{NORTHBOUND, Server, Transport};
use test_support::pki::{CertificateAuthority, Identity};
use tokio::sync::watch;

use super::{
    client_material, connection_error, fixed_credentials, settings, settings_without_retry,
    tls_material, wait_for_connection, wait_for_error, wait_for_status,
};

const ALL_MODES: [ServerVerification; 2] =
    [ServerVerification::Verify, ServerVerification::ChainOnly];

fn spawn_client(server: &Server, material: TlsMaterial, mode: ServerVerification) -> Client {
    let settings = settings(&server.remote(), NORTHBOUND.name);
    Client::spawn(settings.with_tls(fixed_credentials(material), mode))
}

/// Returns a certificate that expired on 2021-01-01.
fn expired_identity(ca: &CertificateAuthority) -> Identity {
    ca.identity_expiring("expired", None, 2021)
}

#[tokio::test]
async fn accepts_matching_ip_address() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tls(&ca));

    let client = spawn_client(&server, client_material(&ca), ServerVerification::Verify);
    wait_for_connection(&client).await;
}

#[tokio::test]
async fn connects_with_a_certificate_of_version_1() {
    let dir = tempfile::tempdir().unwrap();
    let fixtures = test_support::repository_root().join("tests/support/pki");
    let client = Identity {
        certificate: read_file(&fixtures, "version-1.crt"),
        key: read_file(&fixtures, "version-1.key"),
    };
    // The certificate is self-signed, so the server has to trust it as a CA.
    let mut ca = CertificateAuthority::new("ca");
    ca.certificate += &client.certificate;
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tls(&ca));

    let material = tls_material(&ca, &client);
    wait_for_connection(&spawn_client(&server, material, ServerVerification::Verify)).await;
}

#[tokio::test]
async fn name_mismatch_needs_chain_mode() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    // Valid for 127.0.0.1 and some DNS names, but not for the server's address.
    let server = Server::with_identity(dir.path(), &ca, &ca.identity("db", None));

    let client = spawn_client(&server, client_material(&ca), ServerVerification::Verify);
    let message = wait_for_error(&client, "is not valid for").await;
    assert!(message.starts_with(&server.remote()), "{message}");

    let client = spawn_client(&server, client_material(&ca), ServerVerification::ChainOnly);
    wait_for_connection(&client).await;
}

#[tokio::test]
async fn reports_untrusted_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let other_ca = CertificateAuthority::new("other");
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tls(&ca));

    for mode in ALL_MODES {
        let client = spawn_client(&server, client_material(&other_ca), mode);
        wait_for_error(&client, "is not signed by the configured CA (ca.crt)").await;
    }

    let untrusted = tls_material(&ca, &other_ca.identity_for("client.example"));
    let client = spawn_client(&server, untrusted, ServerVerification::Verify);
    wait_for_error(&client, "rejected the client certificate: unknown CA").await;
}

#[tokio::test]
async fn reports_expired_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let expired = expired_identity(&ca);
    let server = Server::with_identity(dir.path(), &ca, &expired);

    let client = spawn_client(
        &server,
        tls_material(&ca, &expired),
        ServerVerification::Verify,
    );
    wait_for_error(
        &client,
        "client certificate (tls.crt) expired on 2021-01-01; renew it",
    )
    .await;

    let expected = format!("certificate of {} expired on 2021-01-01", server.remote());
    for mode in ALL_MODES {
        let client = spawn_client(&server, client_material(&ca), mode);
        wait_for_error(&client, &expected).await;
    }
}

#[tokio::test]
async fn new_credentials_end_the_backoff() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tls(&ca));
    let (secret, credentials) = watch::channel(None);
    let settings = settings_without_retry(&server.remote(), NORTHBOUND.name);
    let client = Client::spawn(settings.with_tls(credentials, ServerVerification::Verify));
    wait_for_error(&client, "no certificate is configured").await;

    secret.send_replace(Some(tls_material(&ca, &expired_identity(&ca))));
    wait_for_error(&client, "expired on 2021-01-01").await;

    secret.send_replace(Some(client_material(&ca)));
    wait_for_connection(&client).await;
}

/// Waits until the first connection attempt has failed, and returns the status message.
async fn wait_for_first_error(client: &Client) -> String {
    let status = wait_for_status(client, |status| {
        connection_error(status)
            .is_some_and(|error| !matches!(*error, ConnectionError::NotConnectedYet))
    })
    .await;
    status.to_string()
}

#[tokio::test]
async fn tls_to_plaintext_port_fails() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tcp);
    let remote = format!("ssl:{}", server.address());
    let credentials = fixed_credentials(client_material(&CertificateAuthority::new("ca")));
    let mut settings =
        settings(&remote, NORTHBOUND.name).with_tls(credentials, ServerVerification::Verify);
    settings.connect_timeout = Duration::from_secs(1);

    let message = wait_for_first_error(&Client::spawn(settings)).await;
    assert!(message.starts_with(&remote), "{message}");
}

#[tokio::test]
async fn plaintext_to_tls_port_fails() {
    let dir = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::new("ca");
    let server = Server::standalone(dir.path(), NORTHBOUND, Transport::Tls(&ca));
    let remote = format!("tcp:{}", server.address());

    let client = Client::spawn(settings(&remote, NORTHBOUND.name));
    let message = wait_for_first_error(&client).await;
    assert!(message.starts_with(&remote), "{message}");
}

fn run_ovs_pki(dir: &Path, arguments: &[&str]) {
    let output = Command::new("ovs-pki")
        .arg("--force")
        .arg(format!("--dir={}", dir.join("pki").display()))
        .arg(format!("--log={}", dir.join("log").display()))
        .args(arguments)
        .current_dir(dir)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

fn read_file(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap()
}

fn ovs_pki_identity(dir: &Path, name: &str, role: &str) -> Identity {
    run_ovs_pki(dir, &["req+sign", name, role]);
    Identity {
        certificate: read_file(dir, &format!("{name}-cert.pem")),
        key: read_file(dir, &format!("{name}-privkey.pem")),
    }
}

/// Certificates from `ovs-pki` have no name that could match the server's address.
#[tokio::test]
async fn ovs_pki_needs_chain_mode() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    run_ovs_pki(dir, &["init"]);
    let server_identity = ovs_pki_identity(dir, "db", "switch");
    let client_identity = ovs_pki_identity(dir, "client", "controller");

    // Each role has its own CA, so both sides trust a bundle of the two.
    let mut ca = CertificateAuthority::new("unused");
    ca.certificate = read_file(dir, "pki/switchca/cacert.pem");
    ca.certificate += &read_file(dir, "pki/controllerca/cacert.pem");
    let server = Server::with_identity(&dir.join("db"), &ca, &server_identity);
    let material = tls_material(&ca, &client_identity);

    let client = spawn_client(&server, material.clone(), ServerVerification::Verify);
    wait_for_error(&client, "--ovsdb-verify=chain").await;

    let client = spawn_client(&server, material, ServerVerification::ChainOnly);
    wait_for_connection(&client).await;
}
