//! Generated files are what the code makes of them today. Rewrite them all: `UPDATE_GOLDEN=1 cargo test --test golden`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use assert_cmd::cargo::cargo_bin_cmd;
use ovn_chassis::agent::metrics::AgentMetrics;
use ovn_chassis::api::{OVNChassis, OVNChassisNodeSpec, Role};
use ovn_chassis::controller::ControllerMetrics;
use ovn_chassis::controller::resources::{
    ControllerImage, RenderContext, config_map, daemon_sets, jobs, node, rbac,
};
use ovn_chassis::model::ids::NodeName;
use ovn_chassis::model::names::JobKind;
use ovn_chassis::ops::Metrics;
use ovn_chassis::ops::metrics::MetricInfo;
use serde::Serialize;
use test_support::binaries;

/// What Helm leaves in the cluster when the chart is uninstalled.
const KEPT: &str = "chart/templates/kept";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

/// All files below a folder whose names end like this.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|e| e == extension) {
            found.push(path);
        }
    }
    found
}

/// Compares a committed file with its content of today, or writes it.
fn golden(path: &str, content: &str) {
    let file = root().join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, content).unwrap();
        return;
    }
    let committed = fs::read_to_string(&file).unwrap_or_default();
    if committed == content {
        return;
    }
    let differing = committed
        .lines()
        .zip(content.lines())
        .position(|(a, b)| a != b);
    let line = differing.unwrap_or(committed.lines().count().min(content.lines().count()));
    panic!(
        "{path} is not what the code makes of it, from line {} on:\n  committed: {}\n  now:       {}\n\
         UPDATE_GOLDEN=1 cargo test --test golden rewrites it",
        line + 1,
        committed.lines().nth(line).unwrap_or("(end)"),
        content.lines().nth(line).unwrap_or("(end)"),
    );
}

fn output_of(arguments: &[&str]) -> String {
    // An environment of its own: clap shows the values of variables that a flag can also come from.
    let output = cargo_bin_cmd!("ovn-chassis")
        .args(arguments)
        .env_clear()
        .env("COLUMNS", "100")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn yaml(objects: &[impl Serialize]) -> String {
    objects
        .iter()
        .map(|o| format!("---\n{}", serde_saphyr::to_string(o).unwrap()))
        .collect()
}

#[test]
fn crds_are_those_of_the_rust_types() {
    let printed = output_of(&["crd"]);
    let documents: Vec<_> = printed.split("---\n").filter(|d| !d.is_empty()).collect();
    let [chassis, nodes] = documents.try_into().expect("two CRDs");
    assert!(chassis.contains("name: ovnchassis.ovn.openstack.c5c3.io"));
    assert!(nodes.contains("name: ovnchassisnodes.ovn.openstack.c5c3.io"));
    golden(&format!("{KEPT}/ovnchassis.yaml"), chassis);
    golden(&format!("{KEPT}/ovnchassisnodes.yaml"), nodes);
}

#[test]
fn what_chassis_need_is_kept_by_helm_and_uses_no_values() {
    for file in files(&root().join(KEPT), "yaml") {
        let text = fs::read_to_string(&file).unwrap();
        assert!(
            !text.contains("{{"),
            "{}: kustomize applies it as it is",
            file.display()
        );
        for object in serde_saphyr::from_multiple::<serde_json::Value>(&text).unwrap() {
            let kept = object["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep";
            assert!(
                kept || object["kind"] == "Kustomization",
                "{} {}",
                file.display(),
                object["kind"]
            );
        }
    }
}

/// What helm installs with the chart's defaults, kustomize installs, too.
#[test]
#[ignore = "needs helm: `make golden` and the process level run it"]
fn manifests_are_what_the_chart_renders() {
    let mut helm = Command::new(binaries::tool("helm"));
    helm.args([
        "template",
        "ovn-chassis",
        "chart",
        "--namespace",
        "ovn-chassis-system",
    ]);
    let output = helm.current_dir(root()).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let rendered = String::from_utf8(output.stdout).unwrap();
    let mut rendered_files = BTreeMap::<&str, String>::new();
    for document in rendered
        .split("---\n# Source: ovn-chassis/templates/")
        .skip(1)
    {
        let (file, text) = document.split_once('\n').unwrap();
        rendered_files
            .entry(file)
            .or_default()
            .push_str(&format!("---\n{}\n", text.trim_end()));
    }
    let (kept, others): (BTreeMap<_, _>, _) = rendered_files
        .into_iter()
        .partition(|(file, _)| file.starts_with("kept/"));
    for (file, text) in &others {
        golden(&format!("manifests/base/{file}"), text);
    }
    for (folder, count) in [("manifests/base", others.len()), (KEPT, kept.len())] {
        let text = fs::read_to_string(root().join(folder).join("kustomization.yaml")).unwrap();
        let listed = serde_saphyr::from_str::<serde_json::Value>(&text).unwrap()["resources"]
            .as_array()
            .unwrap()
            .len();
        let there = files(&root().join(folder), "yaml").len() - 1;
        assert_eq!(
            [listed, there],
            [count; 2],
            "{folder}: files in kustomization.yaml, in the folder, and in the chart"
        );
    }
}

#[test]
fn the_chart_has_the_version_of_the_binary() {
    let text = fs::read_to_string(root().join("chart/Chart.yaml")).unwrap();
    let chart: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
    assert_eq!(
        [&chart["version"], &chart["appVersion"]],
        [env!("CARGO_PKG_VERSION"); 2]
    );
}

/// Subcommands as `--help` lists them, `path` being those that lead there.
fn subcommands(help: &str) -> Vec<String> {
    let Some(list) = help.split("Commands:\n").nth(1) else {
        return Vec::new();
    };
    let names = list
        .lines()
        .take_while(|l| !l.trim().is_empty())
        .filter(|l| l.starts_with("  ") && !l.starts_with("   "));
    names
        .filter_map(|l| l.split_whitespace().next())
        .filter(|n| *n != "help")
        .map(str::to_owned)
        .collect()
}

fn collect_help(path: &[String], into: &mut String) {
    let mut arguments: Vec<&str> = path.iter().map(String::as_str).collect();
    arguments.push("--help");
    let help = output_of(&arguments);
    into.push_str(&format!(
        "## ovn-chassis {}\n\n```\n{}\n```\n\n",
        arguments.join(" "),
        help.trim_end()
    ));
    for name in subcommands(&help) {
        let mut deeper = path.to_vec();
        deeper.push(name);
        collect_help(&deeper, into);
    }
}

#[test]
fn help_of_every_subcommand() {
    let mut text = "# Commands\n\nGenerated from the binary's own `--help`.\n\n".to_owned();
    collect_help(&[], &mut text);
    // These are hidden from the top-level help.
    for name in ["agent", "controller", "hook", "install", "crd", "say"] {
        collect_help(&[name.to_owned()], &mut text);
    }
    for expected in ["ovn-chassis drain --help", "ovn-chassis status --help"] {
        assert!(
            text.contains(expected),
            "{expected} was not found: the reader of subcommands is broken"
        );
    }
    golden(
        "docs/reference/commands.md",
        &format!("{}\n", text.trim_end()),
    );
}

/// Rules of every role that is installed, one line each.
#[test]
fn table_of_rights() {
    let mut text = "# Who may do what\n\nGenerated from the roles that the chart installs.\n\n\
                    | role | API group | resources | names | verbs |\n| --- | --- | --- | --- | --- |\n"
        .to_owned();
    let mut rows = 0;
    for (_, object) in manifests() {
        for rule in object["rules"].as_array().into_iter().flatten() {
            let cell = |key: &str| {
                let words: Vec<_> = rule[key]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(|w| w.as_str())
                    .collect();
                words
                    .iter()
                    .map(|w| if w.is_empty() { "core" } else { w })
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            rows += 1;
            text.push_str(&format!(
                "| {} {} | {} | {} | {} | {} |\n",
                object["kind"].as_str().unwrap(),
                object["metadata"]["name"].as_str().unwrap(),
                cell("apiGroups"),
                cell("resources"),
                cell("resourceNames"),
                cell("verbs"),
            ));
        }
    }
    assert!(rows > 10);
    golden("docs/reference/rights.md", &text);
}

#[test]
fn agents_may_read_their_objects_and_write_their_status_and_nothing_else() {
    let manifest = fs::read_to_string(root().join(KEPT).join("agent.yaml")).unwrap();
    let role: serde_json::Value = serde_saphyr::from_str(&manifest).unwrap();
    assert_eq!(role["metadata"]["name"], rbac::AGENT_CLUSTER_ROLE);
    assert_eq!(
        role["rules"],
        serde_json::json!([
            {"apiGroups": ["ovn.openstack.c5c3.io"], "resources": ["ovnchassisnodes"], "verbs": ["get", "list", "watch"]},
            {"apiGroups": ["ovn.openstack.c5c3.io"], "resources": ["ovnchassisnodes/status"], "verbs": ["patch", "update"]},
        ])
    );
}

/// Every object that is installed, with the file that it is in.
fn manifests() -> Vec<(PathBuf, serde_json::Value)> {
    let mut objects = Vec::new();
    let mut files = [
        files(&root().join("manifests"), "yaml"),
        files(&root().join(KEPT), "yaml"),
    ]
    .concat();
    files.sort();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let documents = serde_saphyr::from_multiple::<serde_json::Value>(&text).unwrap();
        objects.extend(
            documents
                .into_iter()
                .map(|document| (file.clone(), document)),
        );
    }
    objects
}

/// Whoever may write an OVNChassis can run any image as root on any node, and the controller's rights are worth as much.
#[test]
fn nobody_gets_a_right_to_write_unless_an_administrator_binds_it() {
    let (mut roles, mut bindings) = (0, 0);
    for (file, object) in manifests() {
        let what = format!(
            "{} {} in {}",
            object["kind"],
            object["metadata"]["name"],
            file.display()
        );
        let kind = object["kind"].as_str().unwrap_or_default();
        if kind.ends_with("Role") {
            roles += 1;
            let labels = object["metadata"]["labels"].as_object().unwrap();
            let joins: Vec<_> = labels
                .keys()
                .filter(|key| key.starts_with("rbac.authorization.k8s.io/"))
                .collect();
            if joins.is_empty() {
                continue;
            }
            assert_eq!(
                joins,
                ["rbac.authorization.k8s.io/aggregate-to-view"],
                "{what}"
            );
            for rule in object["rules"].as_array().unwrap() {
                assert_eq!(
                    rule["apiGroups"],
                    serde_json::json!(["ovn.openstack.c5c3.io"]),
                    "{what}"
                );
                assert_eq!(
                    rule["verbs"],
                    serde_json::json!(["get", "list", "watch"]),
                    "{what}"
                );
            }
        } else if kind.ends_with("RoleBinding") {
            bindings += 1;
            let controller = serde_json::json!([
                {"kind": "ServiceAccount", "name": "ovn-chassis-controller", "namespace": "ovn-chassis-system"},
            ]);
            assert_eq!(object["subjects"], controller, "{what}");
        }
    }
    assert!(
        roles > 4 && bindings > 2,
        "{roles} roles and {bindings} bindings: the reader is broken"
    );
}

/// The sample, with an uid as an API server would give it.
fn sample() -> OVNChassis {
    let text = fs::read_to_string(root().join("manifests/sample/ovnchassis.yaml")).unwrap();
    let mut chassis: OVNChassis = serde_saphyr::from_str(&text).unwrap();
    chassis.metadata.uid = Some("00000000-0000-4000-8000-000000000001".to_owned());
    chassis
}

#[test]
fn objects_of_the_sample() {
    let chassis = sample();
    let context = RenderContext {
        image: ControllerImage {
            reference: "ovn-chassis:1".to_owned(),
            pull_policy: "Always".to_owned(),
            pull_secrets: ["registry".to_owned()].into(),
        },
        node_client_secret: Some("ovn-client".to_owned()),
        max_handovers: 1,
        blocked_standbys: Default::default(),
        api_server: None,
    };
    let name = NodeName::from("node-a");
    let mut node = node::chassis_node(&chassis, &name, Role::Gateway, None);
    let spec = OVNChassisNodeSpec {
        node_ip: Some("192.0.2.11".to_owned()),
        system_id: Some("3f0e8cb1-52a2-4e2c-8d0a-2f6f1a1c9b11".to_owned()),
        gateway: true,
        ovn_remote: Some("ssl:192.0.2.1:6642".to_owned()),
        ..node.spec
    };
    node.spec = node::with_settings(&chassis, spec);
    golden(
        "tests/golden/daemon-sets.yaml",
        &yaml(&[
            daemon_sets::ovs_daemon_set(&chassis, &context),
            daemon_sets::ovn_controller_daemon_set(&chassis, &context),
        ]),
    );
    golden("tests/golden/node.yaml", &yaml(&[&node]));
    golden(
        "tests/golden/nodes-view.yaml",
        &yaml(&[config_map::nodes_config_map(&chassis, [&node.spec]).unwrap()]),
    );
    golden(
        "tests/golden/jobs.yaml",
        &yaml(&JobKind::ALL.map(|k| jobs::job(&chassis, &context.image, 300, k, &name))),
    );
    let mut live = jobs::job(&chassis, &context.image, 300, JobKind::Evacuate, &name);
    live.metadata.uid = Some("00000000-0000-4000-8000-000000000002".to_owned());
    golden(
        "tests/golden/cause-pod.yaml",
        &yaml(&[jobs::failure_log_pod(
            &live,
            &context.image,
            "Northbound out of reach",
        )]),
    );
    golden(
        "tests/golden/access.yaml",
        &format!(
            "{}{}",
            yaml(&[rbac::agent_service_account(&chassis)]),
            yaml(&[rbac::agent_role_binding(&chassis)])
        ),
    );
}

/// What a field holds, in a word.
fn type_of(schema: &serde_json::Value) -> String {
    if schema["x-kubernetes-int-or-string"] == true {
        return "integer or string".to_owned();
    }
    let kind = schema["type"].as_str().unwrap_or("any");
    match kind {
        "array" => format!("list of {}", type_of(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_of(&schema["additionalProperties"]))
        }
        _ => match schema["enum"].as_array() {
            Some(values) => values
                .iter()
                .filter_map(|v| v.as_str())
                .map(|v| format!("`{v}`"))
                .collect::<Vec<_>>()
                .join(", "),
            None => kind.to_owned(),
        },
    }
}

/// One line per field below `path`. Kubernetes' own types are left to Kubernetes' own reference.
fn fields(path: &str, schema: &serde_json::Value, into: &mut String) {
    let required: Vec<_> = schema["required"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|r| r.as_str())
        .collect();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let inner = if field["type"] == "array" {
            &field["items"]
        } else {
            field
        };
        let suffix = if field["type"] == "array" && inner["properties"].is_object() {
            "[]"
        } else {
            ""
        };
        let path = format!("{path}.{name}{suffix}");
        let text = field["description"]
            .as_str()
            .unwrap_or_default()
            .replace('\n', " ")
            .replace('|', "\\|");
        let extra = match &field["default"] {
            serde_json::Value::Null if required.contains(&name.as_str()) => "required".to_owned(),
            serde_json::Value::Null => String::new(),
            value => format!("`{}`", value.to_string().trim_matches('"')),
        };
        into.push_str(&format!(
            "| `{path}` | {} | {extra} | {text} |\n",
            type_of(field)
        ));
        if !["resources", "tolerations", "conditions"].contains(&name.as_str()) {
            fields(&path, inner, into);
        }
    }
}

#[test]
fn reference_of_fields() {
    let mut text =
        "# Fields\n\nGenerated from the Rust types; `kubectl explain` shows the same.\n".to_owned();
    for crd in ovn_chassis::api::crds() {
        let crd = serde_json::to_value(crd).unwrap();
        let version = &crd["spec"]["versions"][0];
        text.push_str(&format!(
            "\n## {}\n\n`{}/{}`, short name `{}`\n\n| field | type | default | |\n| --- | --- | --- | --- |\n",
            crd["spec"]["names"]["kind"].as_str().unwrap(),
            crd["spec"]["group"].as_str().unwrap(),
            version["name"].as_str().unwrap(),
            crd["spec"]["names"]["shortNames"][0].as_str().unwrap(),
        ));
        for part in ["spec", "status"] {
            fields(
                part,
                &version["schema"]["openAPIV3Schema"]["properties"][part],
                &mut text,
            );
        }
    }
    assert!(
        text.contains("`spec.gateway.nodeSelector`")
            && text.contains("`status.nodes[].gatewayEvacuated`")
    );
    golden("docs/reference/fields.md", &text);
}

fn metrics() -> Vec<MetricInfo> {
    let metrics = Metrics::default();
    AgentMetrics::register(&metrics);
    ControllerMetrics::register(&metrics);
    metrics.descriptions()
}

#[test]
fn list_of_metrics() {
    let mut text = "# Metrics\n\nGenerated from the source. Agents and controller serve them on `/metrics`.\n\n\
                    | metric | kind | |\n| --- | --- | --- |\n"
        .to_owned();
    for metric in metrics() {
        text.push_str(&format!(
            "| `{}` | {} | {} |\n",
            metric.name, metric.kind, metric.help
        ));
    }
    golden("docs/reference/metrics.md", &text);
}

/// The heading as GitHub and others make an anchor of it.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    kept.chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

fn has_heading(page: &Path, wanted: &str) -> bool {
    let text = fs::read_to_string(page).unwrap();
    text.lines()
        .any(|line| line.starts_with('#') && anchor(line.trim_start_matches('#')) == wanted)
}

#[test]
fn alerts_and_dashboard_ask_for_metrics_that_exist_and_name_headings_that_exist() {
    let metrics = metrics();
    let (mut asked, mut named) = (0, 0);
    for file in ["chart/files/alerts.yaml", "chart/files/dashboard.json"] {
        let text = fs::read_to_string(root().join(file)).unwrap();
        for word in text
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|w| w.starts_with("ovn_chassis_"))
        {
            let is_it = |metric: &MetricInfo| match metric.kind.as_str() {
                "histogram" => word
                    .strip_prefix(&metric.name)
                    .is_some_and(|rest| ["_bucket", "_sum", "_count"].contains(&rest)),
                _ => metric.name == word,
            };
            assert!(
                metrics.iter().any(is_it),
                "{file} asks for {word}, which nobody shows"
            );
            asked += 1;
        }
        for runbook in text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("runbook: "))
        {
            let (page, heading) = runbook.split_once('#').unwrap();
            assert!(
                has_heading(&root().join(page), heading),
                "{runbook}: there is no such heading"
            );
            named += 1;
        }
    }
    assert!(
        asked > 20 && named > 5,
        "{asked} metrics and {named} headings were found: the reader is broken"
    );
}

/// Each link between the pages leads to a file, and to a heading of it.
#[test]
fn links_lead_somewhere() {
    let mut pages = files(&root().join("docs"), "md");
    pages.extend(
        ["README.md", "hooks/README.md", "tests/lab/README.md"].map(|page| root().join(page)),
    );
    let mut links = 0;
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        for link in text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next())
            .filter(|l| !l.contains(':'))
        {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.parent().unwrap().join(file)
            };
            assert!(target.exists(), "{}: {link} is not there", page.display());
            assert!(
                heading.is_empty() || has_heading(&target, heading),
                "{}: {link}: no such heading",
                page.display()
            );
            links += 1;
        }
    }
    assert!(links > 50, "{links} links were found: the reader is broken");
}
