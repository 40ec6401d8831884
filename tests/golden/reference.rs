//! Generates the command, field and metric pages in `docs/reference`, and checks the page of
//! the conditions.

use kube::CustomResourceExt;
use ovn_chassis::agent::metrics::AgentMetrics;
use ovn_chassis_api::reason::{
    CentralReason, MaintenanceReason, MissingNodesReason, NodeReason, Reason, RolloutReason,
};
use ovn_chassis_api::{OVNChassis, OVNChassisNode};
use ovn_chassis_controller::ControllerMetrics;
use ovn_chassis_operator::OperatorMetrics;
use ovn_chassis_runtime::ops::Metrics;
use ovn_chassis_runtime::ops::metrics::MetricInfo;
use serde_json::Value;
use strum::VariantNames;

use crate::{assert_golden, ovn_chassis, read, strings};

/// The subcommands that the top-level `--help` does not list.
const HIDDEN_SUBCOMMANDS: [&str; 7] = [
    "agent",
    "controller",
    "hook",
    "install",
    "crd",
    "echo",
    "pause",
];

/// Fields with Kubernetes types, whose subfields the Kubernetes API reference documents.
const KUBERNETES_FIELDS: [&str; 3] = ["resources", "tolerations", "conditions"];

const METRICS_HEADER: &str = "\
# Metrics

Generated from the source code. The agents and the controller serve these metrics on `/metrics`.

| Metric | Type | Description |
| --- | --- | --- |
";

/// Returns the subcommands that a help text lists, except `help`.
fn parse_subcommands(help: &str) -> Vec<&str> {
    let Some((_, list)) = help.split_once("Commands:\n") else {
        return Vec::new();
    };
    list.lines()
        .take_while(|line| !line.trim().is_empty())
        // Continuation lines are indented further.
        .filter(|line| line.starts_with("  ") && !line.starts_with("   "))
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .collect()
}

/// Appends the help of a command and, recursively, of its subcommands.
fn append_help(page: &mut String, command: &[&str]) {
    let arguments = [command, &["--help"]].concat();
    let help = ovn_chassis(&arguments);
    page.push_str(&format!(
        "## ovn-chassis {}\n\n```\n{}\n```\n\n",
        arguments.join(" "),
        help.trim_end()
    ));

    for subcommand in parse_subcommands(&help) {
        append_help(page, &[command, &[subcommand]].concat());
    }
}

#[test]
fn commands_page() {
    let mut page = "# Commands\n\nGenerated from the output of `--help`.\n\n".to_owned();
    append_help(&mut page, &[]);
    for subcommand in HIDDEN_SUBCOMMANDS {
        append_help(&mut page, &[subcommand]);
    }

    assert!(page.contains("ovn-chassis drain --help"));
    assert!(page.contains("ovn-chassis status --help"));
    let page = format!("{}\n", page.trim_end());
    assert_golden("docs/reference/commands.md", &page);
}

/// Describes the type of an OpenAPI schema.
fn format_type(schema: &Value) -> String {
    if schema["x-kubernetes-int-or-string"] == true {
        return "integer or string".to_owned();
    }
    match schema["type"].as_str().unwrap_or("any") {
        "array" => format!("list of {}", format_type(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", format_type(&schema["additionalProperties"]))
        }
        _ if schema["enum"].is_array() => strings(&schema["enum"])
            .map(|value| format!("`{value}`"))
            .collect::<Vec<_>>()
            .join(", "),
        name => name.to_owned(),
    }
}

fn format_default(field: &Value, is_required: bool) -> String {
    match &field["default"] {
        Value::Null if is_required => "required".to_owned(),
        Value::Null => String::new(),
        value => format!("`{}`", value.to_string().trim_matches('"')),
    }
}

/// Appends the path and a table row for every field below `parent_path`.
fn append_fields(rows: &mut Vec<(String, String)>, parent_path: &str, schema: &Value) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_list = field["type"] == "array";
        let element = if is_list { &field["items"] } else { field };
        let mut path = format!("{parent_path}.{name}");
        if is_list && element["properties"].is_object() {
            path.push_str("[]");
        }

        let is_required = strings(&schema["required"]).any(|required| required == name);
        let description = field["description"]
            .as_str()
            .unwrap_or_default()
            .replace('\n', " ")
            .replace('|', "\\|");
        let row = format!(
            "| `{path}` | {} | {} | {description} |\n",
            format_type(field),
            format_default(field, is_required),
        );
        rows.push((path.clone(), row));

        if !KUBERNETES_FIELDS.contains(&name.as_str()) {
            append_fields(rows, &path, element);
        }
    }
}

/// Whether a validation rule of `spec` rejects the field, or a parent of it, in sidecar mode.
fn needs_operator(spec: &Value, path: &str) -> bool {
    let rules = spec["x-kubernetes-validations"].as_array();
    let messages = rules.into_iter().flatten().map(|rule| &rule["message"]);
    messages
        .filter_map(|message| message.as_str()?.split_once(" has no effect with "))
        .filter_map(|(field, _)| path.strip_prefix(field))
        .any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

fn format_table(rows: Vec<(String, String)>) -> String {
    let header = "| Field | Type | Default | Description |\n| --- | --- | --- | --- |\n";
    header.to_owned() + &String::from_iter(rows.into_iter().map(|(_, row)| row))
}

#[test]
fn fields_page() {
    let mut page =
        "# Fields\n\nGenerated from the Rust types. `kubectl explain` shows the same text.\n"
            .to_owned();
    let mut operator_rows = Vec::new();
    // The installed CRD of the OVNChassisNode does not list the values of its enums.
    for crd in [OVNChassis::crd(), OVNChassisNode::crd()] {
        let names = &crd.spec.names;
        let version = &crd.spec.versions[0];
        let schema = serde_json::to_value(&version.schema).unwrap();
        let roots = &schema["openAPIV3Schema"]["properties"];
        let mut rows = Vec::new();
        for root in ["spec", "status"] {
            append_fields(&mut rows, root, &roots[root]);
        }
        operator_rows.extend(rows.extract_if(.., |(path, _)| needs_operator(&roots["spec"], path)));

        page.push_str(&format!(
            "\n## {}\n\n`{}/{}`, short name `{}`\n\n{}",
            names.kind,
            crd.spec.group,
            version.name,
            names.short_names.as_ref().unwrap()[0],
            format_table(rows),
        ));
    }
    assert!(!operator_rows.is_empty());
    page.push_str("\n## Fields of an OVNChassis that need the operator\n\n");
    page.push_str(&format_table(operator_rows));

    assert!(page.contains("`spec.gateway.nodeSelector`"));
    assert!(page.contains("`status.nodes[].gatewayEvacuated`"));
    assert_golden("docs/reference/fields.md", &page);
}

fn registered_metrics() -> Vec<MetricInfo> {
    let metrics = Metrics::default();
    AgentMetrics::register(&metrics);
    ControllerMetrics::register(&metrics);
    OperatorMetrics::register(&metrics);
    metrics.descriptions()
}

#[test]
fn metrics_page() {
    let mut page = METRICS_HEADER.to_owned();
    for metric in registered_metrics() {
        page.push_str(&format!(
            "| `{}` | {} | {} |\n",
            metric.name, metric.kind, metric.help
        ));
    }
    assert_golden("docs/reference/metrics.md", &page);
}

fn exports_series(metric: &MetricInfo, series: &str) -> bool {
    let Some(suffix) = series.strip_prefix(&metric.name) else {
        return false;
    };
    match metric.kind.as_str() {
        "histogram" => matches!(suffix, "_bucket" | "_sum" | "_count"),
        _ => suffix.is_empty(),
    }
}

#[test]
fn alerts_and_dashboard_use_known_metrics() {
    let metrics = registered_metrics();
    let mut checked = 0;
    for file in ["chart/files/alerts.yaml", "chart/files/dashboard.json"] {
        let text = read(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for series in words.filter(|word| word.starts_with("ovn_chassis_")) {
            assert!(
                metrics.iter().any(|metric| exports_series(metric, series)),
                "{file} uses the unknown metric {series}"
            );
            checked += 1;
        }
    }
    assert!(checked > 20, "found only {checked} uses of metrics");
}

#[test]
fn reasons_are_documented() {
    let page = read("docs/reference/conditions.md");
    let mut missing = [
        CentralReason::VARIANTS,
        MaintenanceReason::VARIANTS,
        MissingNodesReason::VARIANTS,
        NodeReason::VARIANTS,
        Reason::VARIANTS,
        RolloutReason::VARIANTS,
    ]
    .concat();
    missing.retain(|reason| !page.contains(&format!("`{reason}`")));
    assert_eq!(missing, [""; 0]);
}
