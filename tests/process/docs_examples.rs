//! Runs the shell commands of the documentation, page by page, as a reader would.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use test_support::central::Topology;
use test_support::control_plane::schemaless_crd;
use test_support::daemon::{CommandError, run};
use test_support::kube_api::{CRD, OVN_CHASSIS};
use test_support::world::World;
use test_support::{binaries, repository_root, runtime};

use crate::simulated_agents::simulate_agents;

const COPY_TIMEOUT: Duration = Duration::from_secs(10);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(240);
const SIMULATION_INTERVAL: Duration = Duration::from_millis(300);

/// The pages, in the order in which they run against one cluster.
const PAGES: [&str; 6] = [
    "docs/install.md",
    "README.md",
    "docs/monitoring.md",
    DRAIN_PAGE,
    "docs/troubleshooting.md",
    "docs/security.md",
];

/// The same for a cluster with the operator.
pub const OPERATOR_PAGES: [&str; 4] = [
    "docs/operator/README.md",
    "docs/operator/upgrade.md",
    "docs/operator/rollouts.md",
    "docs/operator/migrate.md",
];

/// Only its `bash` block runs here. The others run in the module `maintenance`.
const DRAIN_PAGE: &str = "docs/drain.md";

/// Pages whose commands run in the test module of the same name.
const TESTED_SEPARATELY: [&str; 4] = [
    "docs/operator/cobaltcore.md",
    "docs/connections.md",
    "docs/maintenance.md",
    "docs/sidecar.md",
];

/// Prefixes of the lines that cannot run in this test.
const SKIPPED_PREFIXES: [&str; 7] = [
    // Starts the lab or these tests.
    "make ",
    // These need the files of a release. tests/release runs them.
    "cosign ",
    "sha256sum --check",
    "tar ",
    // Needs a kubelet.
    "kubectl logs ",
    // These are meant for a node, not for the machine that runs the tests.
    "rm -r /var/lib/openvswitch",
    "reboot",
];

/// Replacements that adapt a command to the test environment.
const REPLACEMENTS: [(&str, &str); 3] = [
    // The API server already has our objects, as after an installation with kustomize.
    (
        "--create-namespace",
        "--create-namespace --take-ownership --force-conflicts",
    ),
    // A reader installs with either Helm or kustomize, not both.
    (
        "kubectl apply --server-side",
        "kubectl apply --server-side --dry-run=server --force-conflicts",
    ),
    // The tag that the controller is started with.
    ("ovn-chassis:0.2.0", "ovn-chassis:test"),
];

const PUBLISHED_CHART: &str = "oci://registry.example/charts/ovn-chassis";
const CHART_ARCHIVE: &str = "ovn-chassis-0.2.0.tgz";
const LOCAL_CHART: &str = "chart --set image.repository=registry.example/ovn-chassis";

/// The only system binaries in `PATH`, so that a command meant for a node cannot run by accident.
const SYSTEM_BINARIES: [&str; 6] = ["cut", "grep", "ln", "mkdir", "ovn-sbctl", "sha256sum"];

/// Returns the contents of the page's fenced code blocks in `language`.
pub fn read_code_blocks(page: &str, language: &str) -> Vec<String> {
    let markdown = std::fs::read_to_string(repository_root().join(page)).unwrap();
    markdown
        .split(&format!("```{language}\n"))
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap().to_owned())
        .collect()
}

/// Sets up the reader's home directory, with the binaries and a copy of the chart and manifests.
pub fn prepare_home(world: &World) {
    use std::os::unix::fs::symlink;

    let bin = world.dir.join(".local/bin");
    std::fs::create_dir_all(&bin).unwrap();
    symlink(binaries::ovn_chassis(), bin.join("ovn-chassis")).unwrap();
    for name in ["kubectl", "helm"] {
        symlink(binaries::tool(name), bin.join(name)).unwrap();
    }
    for name in SYSTEM_BINARIES {
        symlink(Path::new("/usr/bin").join(name), bin.join(name)).unwrap();
    }

    let sources = ["chart", "manifests", "manifests/sample/ovnchassis.yaml"];
    let sources = sources.map(|path| repository_root().join(path));
    let mut copy = Command::new("cp");
    copy.arg("-r").args(sources).arg(world.dir.path());
    run(&mut copy, COPY_TIMEOUT).unwrap();
}

/// Runs `script` in the home directory from [`prepare_home`] and returns its output.
pub fn run_script(world: &World, script: &str) -> Result<String, CommandError> {
    let script = script
        .replace(PUBLISHED_CHART, LOCAL_CHART)
        .replace(CHART_ARCHIVE, LOCAL_CHART);
    let mut command = Command::new("/bin/bash");
    command
        .args(["-e", "-o", "pipefail", "-c", &script])
        .current_dir(world.dir.path())
        .env("HOME", world.dir.path())
        .env("PATH", world.dir.join(".local/bin"))
        .env("KUBECONFIG", &world.control_plane.admin_kubeconfig)
        .env("OVN_SB_DB", world.central.southbound.sockets());
    run(&mut command, SCRIPT_TIMEOUT)
}

/// Runs `test` while a thread calls `simulate` again and again.
pub fn with_simulation<T>(mut simulate: impl FnMut() + Send, test: impl FnOnce() -> T) -> T {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                simulate();
                std::thread::sleep(SIMULATION_INTERVAL);
            }
        });
        let result = std::panic::catch_unwind(AssertUnwindSafe(test));
        stop.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Turns a code block into a script that can run here, filling in upper-case `placeholders`.
pub fn adapt_block(block: &str, placeholders: &[(&str, &str)]) -> String {
    let lines: Vec<_> = block
        .lines()
        .filter(|line| {
            !SKIPPED_PREFIXES
                .iter()
                .any(|prefix| line.starts_with(prefix))
        })
        .collect();
    let text = lines.join("\n");

    let mut script = String::new();
    for word in text.split_inclusive(|c: char| !c.is_ascii_uppercase() && c != '_') {
        match placeholders
            .iter()
            .find(|(name, _)| *name == word.trim_end())
        {
            Some((name, value)) => script.push_str(&word.replace(name, value)),
            None => script.push_str(word),
        }
    }
    for (from, to) in REPLACEMENTS {
        script = script.replace(from, to);
    }
    script
}

/// Runs all shell blocks of `pages` and returns their output. Panics at the end if any failed.
pub fn run_pages(world: &World, pages: &[&str], placeholders: &[(&str, &str)]) -> String {
    let mut outputs = Vec::new();
    let mut errors = Vec::new();
    for &page in pages {
        let language = if page == DRAIN_PAGE { "bash" } else { "sh" };
        for block in read_code_blocks(page, language) {
            match run_script(world, &adapt_block(&block, placeholders)) {
                Ok(output) => outputs.push(output),
                Err(error) => errors.push(format!("{page}: {error}")),
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    outputs.join("\n")
}

#[track_caller]
fn kubectl(world: &World, arguments: &str) -> String {
    let arguments: Vec<_> = arguments.split(' ').collect();
    world.control_plane.kubectl(&arguments).unwrap()
}

#[test]
fn commands_run_in_order() {
    let mut world = World::with_guide_names(Topology::default().without_northd());
    // Helm takes ownership of our objects, so no other test can reuse this API server.
    world.control_plane.discard_on_drop = true;
    prepare_home(&world);
    let overlay = world.dir.join("overlay");
    std::fs::create_dir(&overlay).unwrap();
    let kustomization = &read_code_blocks("docs/install.md", "yaml")[0];
    std::fs::write(overlay.join("kustomization.yaml"), kustomization).unwrap();
    for kind in ["PodMonitor", "PrometheusRule"] {
        let crd = schemaless_crd("monitoring.coreos.com", "v1", kind);
        world.kube.create(CRD, "", crd);
    }
    world.create_chassis(json!({}));
    world.create_node_object("node-a", true, true);
    world.create_node_object("node-b", true, false);
    world.central.seed_chassis(&["leftover"]);
    world.start_controller(&[], &[]);
    let agent_task = runtime().spawn(simulate_agents(world.kube.clone(), world.namespace.clone()));

    let job = world.job_name("chassis-del", "node-a");
    let placeholders = [
        ("NODE", "node-b"),
        ("NAMESPACE", "openstack"),
        ("CHASSIS", "controlplane-chassis"),
        ("JOB", job.as_str()),
        ("SYSTEM_ID", "leftover"),
        ("ID", "leftover"),
    ];
    world.wait_condition("Ready", "True", "AllReady");
    let output = run_pages(&world, &PAGES, &placeholders);
    agent_task.abort();

    for expected in [
        "node/node-a drained",
        "node/node-a undrained",
        "1 of 1 nodes ready",
        "Wrote ovn-chassis-support-",
    ] {
        assert!(output.contains(expected), "{expected:?} is not in {output}");
    }
    assert_eq!(world.chassis_node("node-a"), None);
    assert!(world.central.chassis_names().is_empty());

    let image_path = "jsonpath={.items[0].spec.template.spec.containers[0].image}";
    let image = kubectl(
        &world,
        &format!("get deployment -n ovn-chassis-system -o {image_path}"),
    );
    assert_eq!(
        image,
        concat!("registry.example/ovn-chassis:", env!("CARGO_PKG_VERSION"))
    );
    let rendered = kubectl(&world, &format!("kustomize {}", overlay.display()));
    let policy_image = format!("'{image}'");
    assert!(rendered.contains(&policy_image), "{rendered}");
    let monitors = kubectl(
        &world,
        "get podmonitor,prometheusrule -A -l release=kube-prometheus-stack -o name",
    );
    assert_eq!(monitors.lines().count(), 3, "{monitors}");
    // Exits with a non-zero status if the answer is no.
    kubectl(
        &world,
        "auth can-i create ovnchassis -n openstack --as=a --as-group=network-admins",
    );
}

#[test]
fn exceptions_are_still_needed() {
    let pages = PAGES.into_iter().chain(OPERATOR_PAGES);
    let commands: String = pages
        .flat_map(|page| read_code_blocks(page, "sh"))
        .collect();
    for prefix in SKIPPED_PREFIXES {
        assert!(
            commands.lines().any(|line| line.starts_with(prefix)),
            "no page uses {prefix:?}"
        );
    }
    for (from, _) in REPLACEMENTS {
        assert!(commands.contains(from), "no page uses {from:?}");
    }

    let script = std::fs::read_to_string(repository_root().join("tests/lab/build-image")).unwrap();
    assert!(
        script.contains(r#"-f "${3-.}/Dockerfile" "${3-.}""#),
        "the lab does not build the Dockerfile"
    );
}

#[test]
fn every_page_is_tested() {
    let pages = ["docs", "docs/operator"].into_iter().flat_map(|directory| {
        let entries = std::fs::read_dir(repository_root().join(directory)).unwrap();
        entries.map(move |entry| format!("{directory}/{}", entry.unwrap().file_name().display()))
    });
    for page in pages {
        let tested = [&PAGES[..], &OPERATOR_PAGES, &TESTED_SEPARATELY].concat();
        let is_tested = tested.contains(&page.as_str());
        if is_tested || !page.ends_with(".md") {
            continue;
        }

        // The remaining pages are for developers and may only call make.
        for block in read_code_blocks(&page, "sh") {
            assert!(
                block.lines().all(|line| line.contains("make ")),
                "no test runs the commands of {page}"
            );
        }
    }
}

#[test]
fn spec_snippets_are_valid() {
    let world = World::with_guide_names(Topology::default().without_northd());
    world.create_chassis(json!({}));
    check_spec_snippets(&world, &["docs/failover.md"]);
}

/// Asserts that the API server accepts each snippet of `pages` as a patch of the OVNChassis.
pub fn check_spec_snippets(world: &World, pages: &[&str]) {
    let path = OVN_CHASSIS.path(&world.namespace, &world.chassis);
    let url = format!("{path}?dryRun=All&fieldValidation=Strict");

    let snippets: Vec<_> = pages
        .iter()
        .flat_map(|page| read_code_blocks(page, "yaml"))
        .filter(|block| block.starts_with("spec:"))
        .collect();
    assert!(snippets.len() >= pages.len(), "{snippets:?}");

    for snippet in snippets {
        let patch: Value = serde_saphyr::from_str(&snippet).unwrap();
        let result =
            world
                .kube
                .request("PATCH", &url, "application/merge-patch+json", Some(&patch));
        result.unwrap_or_else(|error| panic!("{error}: {snippet}"));
    }
}
