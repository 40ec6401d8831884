//! The commands of the documentation, as a reader copies them, each page from its beginning to its end.
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::gateways::bind;
use crate::scale::agents;
use test_support::central::Shape;
use test_support::control_plane::foreign_crd;
use test_support::daemon::run;
use test_support::kube_api::{CRD, DAEMON_SET, OVN_CHASSIS, POD};
use test_support::world::World;
use test_support::{binaries, runtime};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// In the order in which one cluster lives through them.
const PAGES: [&str; 8] = [
    "README.md",
    "docs/install.md",
    "docs/upgrade.md",
    "docs/monitoring.md",
    "docs/migrate.md",
    "docs/drain.md",
    "docs/troubleshooting.md",
    "docs/security.md",
];

/// Pages whose commands run in the test module of the same name.
const TESTED_SEPARATELY: [&str; 2] = ["docs/cobaltcore.md", "docs/maintenance.md"];

/// How the lines begin that cannot run here.
const LEFT_OUT: [&str; 5] = [
    // They start the lab, or these tests.
    "make ",
    // It needs a registry. The lab builds its image from the same Dockerfile.
    "docker ",
    // It needs a kubelet.
    "kubectl logs ",
    // They are for a node, not for this machine.
    "rm -r /var/lib/openvswitch",
    "reboot",
];

/// What has to be said otherwise here.
const CHANGED: [(&str, &str); 4] = [
    // It needs a kubelet. The page has looked up the pod.
    ("kubectl exec ", "test -n \"$pod\" # "),
    // The API server of the tests has our objects already, as after an installation with kustomize.
    (
        "--create-namespace",
        "--create-namespace --take-ownership --force-conflicts",
    ),
    // A reader takes one of the two ways to install.
    (
        "kubectl apply --server-side",
        "kubectl apply --server-side --dry-run=server --force-conflicts",
    ),
    // The tag that the controller has here.
    ("ovn-chassis:0.2.0", "ovn-chassis:test"),
];

/// Programs that a page may use. Any other is not found: what is meant for a node must not reach this machine.
const PROGRAMS: [&str; 5] = ["chmod", "cut", "ln", "ovn-sbctl", "sha256sum"];

/// The page's blocks in that language.
pub fn blocks(page: &str, language: &str) -> Vec<String> {
    let page = std::fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
    let start = format!("```{language}\n");
    page.split(&start)
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap().to_owned())
        .collect()
}

/// Gives the reader a home with the programs, and a checkout.
pub fn prepare_home(world: &World) {
    let bin = world.folder.join(".local/bin");
    std::fs::create_dir_all(&bin).unwrap();
    let link =
        |program: &str, path: &Path| std::os::unix::fs::symlink(path, bin.join(program)).unwrap();
    link("ovn-chassis", &binaries::ovn_chassis());
    link("kubectl", &binaries::tool("kubectl"));
    link("helm", &binaries::tool("helm"));
    PROGRAMS
        .iter()
        .for_each(|program| link(program, &Path::new("/usr/bin").join(program)));
    let mut copy = Command::new("cp");
    copy.arg("-r")
        .args(["chart", "manifests"].map(|folder| Path::new(ROOT).join(folder)))
        .arg(world.folder.path());
    run(&mut copy, Duration::from_secs(10)).unwrap();
}

/// Runs a block; what it prints.
pub fn shell(world: &World, script: &str) -> Result<String, String> {
    let mut command = Command::new("/bin/bash");
    command
        .args(["-e", "-o", "pipefail", "-c", script])
        .current_dir(world.folder.path());
    command
        .env("HOME", world.folder.path())
        .env("PATH", world.folder.join(".local/bin"));
    command
        .env("KUBECONFIG", &world.lane.admin_kubeconfig)
        .env("OVN_SB_DB", world.central.southbound.sockets());
    run(&mut command, Duration::from_secs(240))
}

/// Runs `read` while the cluster does what a real one does by itself.
pub fn with_nodes<T>(world: &World, nodes: &[&str], ports: &[&str], read: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| play_the_nodes(world, nodes, ports, &is_over));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(read));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Each port is on its first choice. Pods come and end with their node's owner label, and run the image of their DaemonSet.
fn play_the_nodes(world: &World, nodes: &[&str], ports: &[&str], is_over: &AtomicBool) {
    let mut pods: Vec<Option<String>> = vec![None; nodes.len()];
    let mut bound = vec![String::new(); ports.len()];
    while !is_over.load(Ordering::Relaxed) {
        for (port, last) in ports.iter().zip(&mut bound) {
            let rows = world.central.nbctl(&["lrp-get-gateway-chassis", port]);
            let first = rows
                .split_whitespace()
                .next()
                .and_then(|row| row.strip_prefix(port))
                .unwrap_or_default();
            let first = first.trim_start_matches(['-', '_']).to_owned();
            if !first.is_empty() && first != *last {
                bind(world, port, &first);
                *last = first;
            }
        }
        for (node, pod) in nodes.iter().zip(&mut pods) {
            match (world.owner_label(node), pod.take()) {
                (None, Some(old)) => world.end_pod(&old),
                (None, None) => {}
                (Some(_), old) => {
                    let name = old.unwrap_or_else(|| world.add_daemon_pod(node, "ovs"));
                    let set = world.kube.get(
                        DAEMON_SET,
                        &world.namespace,
                        &format!("{}-ovs", world.chassis),
                    );
                    let image = set.map(|set| {
                        set["spec"]["template"]["spec"]["containers"][0]["image"].clone()
                    });
                    let patch = json!([{"op": "replace", "path": "/spec/containers/0/image", "value": image}]);
                    let path = POD.path(&world.namespace, &name);
                    world
                        .kube
                        .request("PATCH", &path, "application/json-patch+json", Some(&patch))
                        .unwrap();
                    *pod = Some(name);
                }
            }
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// The block with names of this world in place of those that a reader has to replace.
fn fill_in(block: &str, names: &[(&str, &str)]) -> String {
    let words = block.split_inclusive(|c: char| !c.is_ascii_uppercase() && c != '_');
    let fill = |word: &str| match names.iter().find(|(name, _)| *name == word.trim_end()) {
        Some((name, value)) => word.replace(name, value),
        None => word.to_owned(),
    };
    words.map(fill).collect()
}

#[test]
fn the_commands_of_all_pages_work_one_after_the_other() {
    let mut world = World::as_in_the_guide(Shape::default().without_northd());
    // Helm owns our objects from here on.
    world.lane.is_spent = true;
    prepare_home(&world);
    std::fs::create_dir(world.folder.join("overlay")).unwrap();
    std::fs::write(
        world.folder.join("overlay/kustomization.yaml"),
        &blocks("docs/install.md", "yaml")[0],
    )
    .unwrap();
    for kind in ["PodMonitor", "PrometheusRule"] {
        world
            .kube
            .create(CRD, "", foreign_crd("monitoring.coreos.com", "v1", kind));
    }
    world.create_node_object("node-a", false, false);
    world.create_node_object("node-b", true, false);
    world.central.seed_chassis(&["leftover"]);
    world.start_controller(&[], &[]);
    let agents = runtime().spawn(agents(world.kube.clone(), world.namespace.clone()));

    let job = world.job_name("chassis-del", "node-a");
    let names = [
        ("NODE", "node-b"),
        ("NAMESPACE", "openstack"),
        ("CHASSIS", "controlplane-chassis"),
        ("JOB", job.as_str()),
        ("SYSTEM_ID", "leftover"),
        ("ID", "leftover"),
    ];
    let run = |(page, block): &(&str, String)| {
        let lines = block
            .lines()
            .filter(|line| !LEFT_OUT.iter().any(|start| line.starts_with(start)));
        let script = fill_in(&lines.collect::<Vec<_>>().join("\n"), &names);
        let script = CHANGED
            .iter()
            .fold(script, |script, (old, new)| script.replace(old, new));
        shell(&world, &script).map_err(|error| format!("{page}: {error}"))
    };
    let all = PAGES
        .iter()
        .flat_map(|page| blocks(page, "sh").into_iter().map(|block| (*page, block)));
    let all: Vec<_> = all.collect();
    let results: Vec<_> = with_nodes(&world, &["node-a", "node-b"], &[], || {
        all.iter().map(run).collect()
    });
    agents.abort();
    let failed: Vec<_> = results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .map(String::as_str)
        .collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let all = results.into_iter().flatten().collect::<Vec<_>>().join("\n");
    for words in [
        "node/node-a drained",
        "node/node-a undrained",
        "2 of 2 nodes ready",
    ] {
        assert!(all.contains(words), "{words:?} is not in {all}");
    }
    assert!(world.chassis_node("node-a").is_none() && world.central.chassis_names().is_empty());
    assert_eq!(
        world.chassis_node("node-b").unwrap()["spec"]["overwriteSettings"],
        true
    );
    let kubectl = |words: &str| {
        world
            .lane
            .kubectl(&words.split(' ').collect::<Vec<_>>())
            .unwrap()
    };
    let image = "jsonpath={.items[0].spec.template.spec.containers[0].image}";
    let image = kubectl(&format!("get deployment -n ovn-chassis-system -o {image}"));
    assert_eq!(
        image,
        concat!("registry.example/ovn-chassis:", env!("CARGO_PKG_VERSION"))
    );
    let monitors =
        kubectl("get podmonitor,prometheusrule -A -l release=kube-prometheus-stack -o name");
    assert_eq!(monitors.lines().count(), 2, "{monitors}");
    kubectl("auth can-i create ovnchassis -n openstack --as=a --as-group=network-admins");
}

#[test]
fn no_page_is_forgotten_and_no_exception_is_without_need() {
    let all = PAGES.map(|page| blocks(page, "sh").concat()).concat();
    for start in LEFT_OUT {
        assert!(
            all.lines().any(|line| line.starts_with(start)),
            "no page has {start:?} any more"
        );
    }
    for (old, _) in CHANGED {
        assert!(all.contains(old), "no page has {old:?} any more");
    }
    let build = std::fs::read_to_string(Path::new(ROOT).join("tests/lab/build-image")).unwrap();
    assert!(
        build.contains("-f Dockerfile ."),
        "the lab does not build the Dockerfile"
    );
    for file in std::fs::read_dir(Path::new(ROOT).join("docs")).unwrap() {
        let page = format!("docs/{}", file.unwrap().file_name().to_str().unwrap());
        if page.ends_with(".md")
            && !TESTED_SEPARATELY.contains(&page.as_str())
            && !PAGES.contains(&page.as_str())
        {
            // Pages for developers.
            let is_make = |block: &String| block.lines().all(|line| line.contains("make "));
            assert!(
                blocks(&page, "sh").iter().all(is_make),
                "no test runs the commands of {page}"
            );
        }
    }
}

#[test]
fn the_api_server_takes_the_settings_that_the_pages_show() {
    let world = World::as_in_the_guide(Shape::default().without_northd());
    world.create_chassis(json!({}));
    let path = format!(
        "{}?dryRun=All&fieldValidation=Strict",
        OVN_CHASSIS.path(&world.namespace, &world.chassis)
    );
    let all = ["docs/settings.md", "docs/security.md"]
        .map(|page| blocks(page, "yaml"))
        .concat();
    let settings: Vec<_> = all
        .iter()
        .filter(|block| block.starts_with("spec:"))
        .collect();
    assert!(settings.len() > 4, "{settings:?}");
    for block in settings {
        let patch: Value = serde_saphyr::from_str(block).unwrap();
        let answer =
            world
                .kube
                .request("PATCH", &path, "application/merge-patch+json", Some(&patch));
        answer.unwrap_or_else(|refused| panic!("{refused}: {block}"));
    }
}
