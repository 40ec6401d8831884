use rstest::rstest;
use serde_json::{Value, json};

use super::*;
use crate::fixtures::chassis;

/// Returns a ready OVNCentral that runs 24.03 and does not specify an image.
fn ready_central() -> Value {
    json!({
        "metadata": {"name": "central"},
        "spec": {},
        "status": {
            "conditions": [
                {"type": "Ready", "status": "True", "reason": "AllReady", "message": ""},
            ],
            "clientSecretName": "client",
            "installedImage": "r.example/ovn:24.03",
            "northbound": {"internalDbAddress": "ssl:192.0.2.1:6641"},
            "southbound": {"internalDbAddress": "ssl:192.0.2.1:6642"},
        },
    })
}

/// Returns the reason of the `CentralReady` condition.
fn reason(central: Option<Value>, access_error: Option<String>) -> &'static str {
    let central: Option<OVNCentral> = central.map(|json| serde_json::from_value(json).unwrap());
    let checks = central.as_ref().map_or(Ok(()), |central| {
        check_upgrade(central).and(check_ready(central))
    });
    match checks.and(resolve(&chassis(json!({})), central.as_ref(), access_error)) {
        Ok(_) => "CentralResolved",
        Err(error) => error.reason().into(),
    }
}

#[test]
fn waits_for_central_upgrade() {
    assert_eq!(reason(Some(ready_central()), None), "CentralResolved");

    for (tag, expected) in [("24.03", "CentralResolved"), ("25.03", "CentralUpgrading")] {
        let mut central = ready_central();
        central["spec"]["image"] = json!({"repository": "r.example/ovn", "tag": tag});
        assert_eq!(reason(Some(central), None), expected, "{tag}");
    }
}

#[test]
fn waits_for_complete_status() {
    for (field, value) in [
        ("clientSecretName", Value::Null),
        ("northbound", Value::Null),
        ("conditions", json!([])),
    ] {
        let mut central = ready_central();
        central["status"][field] = value;
        assert_eq!(reason(Some(central), None), "CentralNotReady", "{field}");
    }
}

#[test]
fn forbidden_differs_from_missing() {
    assert_eq!(reason(None, None), "CentralNotFound");
    assert_eq!(reason(None, Some("forbidden".into())), "CentralReadError");
}

/// The address of a new relay is published before its pods run.
#[rstest]
#[case("BackupReady", "CentralResolved")]
#[case("RelayReady", "CentralNotReady")]
fn only_failures_that_affect_the_addresses_count(#[case] failing: &str, #[case] expected: &str) {
    let conditions = ["Ready", "EndpointsReady", "RelayReady", "BackupReady"].map(|type_| {
        let is_failing = type_ == "Ready" || type_ == failing;
        let status = if is_failing { "False" } else { "True" };
        json!({"type": type_, "status": status, "reason": "Test", "message": failing})
    });
    let mut central = ready_central();
    central["status"]["conditions"] = json!(conditions);
    assert_eq!(reason(Some(central), None), expected);
}

#[rstest]
#[case("", "southbound")]
#[case("ssl:127.0.0.1", "127.0.0.1")]
#[case("nonsense", "nonsense")]
#[case("ssl:127.0.0.1:99999", "99999")]
fn names_an_invalid_address(#[case] address: &str, #[case] expected: &str) {
    let mut central = ready_central();
    central["status"]["southbound"]["internalDbAddress"] = json!(address);
    let central = serde_json::from_value(central).unwrap();

    let error = resolve(&chassis(json!({})), Some(&central), None).err();
    let message = error.unwrap().to_string();
    assert!(message.contains("OVNCentral controlplane-ovn"), "{message}");
    assert!(message.contains(expected), "{message}");
}
