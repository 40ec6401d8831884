//! Checks the architecture of `src`: layering, absence of import cycles, and pure decision code.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use imports::{ModuleTree, read_without_tests, rust_files, source_dir};

/// Each top-level module, with the other top-level modules that it may use.
const LAYERS: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("api", &["model"]),
    ("ovsdb", &[]),
    ("ovn", &["model", "ovsdb"]),
    ("ovs", &["model", "ovsdb"]),
    ("k8s", &["model", "api"]),
    ("ops", &["model"]),
    ("host", &["model", "ovs", "ops"]),
    ("hook", &["model", "ovs", "ops", "host"]),
    (
        "agent",
        &["model", "api", "ovsdb", "ovs", "k8s", "ops", "host"],
    ),
    (
        "controller",
        &["model", "api", "ovsdb", "ovn", "k8s", "ops"],
    ),
    (
        "cli",
        &[
            "model",
            "api",
            "ovsdb",
            "ovn",
            "ovs",
            "k8s",
            "ops",
            "hook",
            "agent",
            "controller",
        ],
    ),
];

/// The modules of `src/controller`. Each may use only those before it.
const CONTROLLER_ORDER: &[&str] = &[
    "args",
    "health",
    "databases",
    "resources",
    "context",
    "central",
    "gateway",
    "identity",
    "drain",
    "rollout",
    "status",
    "chassis",
    "node",
    "metrics",
    "triggers",
    "watches",
];

/// The modules of `src/agent`. Each may use only those before it.
const AGENT_ORDER: &[&str] = &[
    "args",
    "state_file",
    "verdict",
    "observe",
    "certificate",
    "restart",
    "uplinks",
    "apply",
    "health",
    "gateway_probe",
    "barrier",
    "verification",
    "decide",
    "metrics",
    "report",
    "reconcile",
];

/// Code that performs I/O or reads the clock or the environment.
const IMPURE_PATTERNS: &[&str] = &[
    "tokio",
    "kube::Client",
    "kube::Api",
    "async fn",
    "SystemTime::now",
    "Instant::now",
    "std::env",
    "Timestamp::now",
    "call::now",
    ".elapsed()",
    "context::",
];

fn read_modules() -> ModuleTree {
    ModuleTree::read(LAYERS.iter().map(|(layer, _)| *layer))
}

fn layer_of(module: &str) -> &str {
    module.split("::").next().unwrap()
}

/// Whether the comment at the top of the file contains the sentence "Pure."
fn is_declared_pure(file: &Path) -> bool {
    let source = std::fs::read_to_string(file).unwrap();
    let mut header = source.lines().take_while(|line| line.starts_with("//!"));
    header.any(|line| line.contains("Pure."))
}

fn pure_files() -> Vec<PathBuf> {
    let mut files = rust_files(&source_dir());
    files.retain(|file| is_declared_pure(file));
    files
}

/// The other tests would pass vacuously if the parser found nothing.
#[test]
fn parser_finds_known_imports() {
    let modules = read_modules();
    let imports = modules.imports();
    for expected in [
        "controller::drain::phase",
        "api::node",
        "model::names",
        "k8s::patch",
    ] {
        assert!(
            imports["controller::node"].contains(expected),
            "the import of {expected} was not found"
        );
    }
}

#[test]
fn layers_use_only_lower_layers() {
    for (module, imports) in read_modules().imports() {
        let (layer, allowed) = LAYERS
            .iter()
            .find(|(layer, _)| *layer == layer_of(module))
            .unwrap();
        for import in &imports {
            let used = layer_of(import);
            assert!(
                used == *layer || allowed.contains(&used),
                "{module} must not use {used}"
            );
        }
    }
}

#[test]
fn features_use_only_earlier_ones() {
    let modules = read_modules();
    for (prefix, order) in [("controller::", CONTROLLER_ORDER), ("agent::", AGENT_ORDER)] {
        let position = |module: &str| {
            let feature = module.strip_prefix(prefix)?.split("::").next()?;
            let position = order.iter().position(|name| *name == feature);
            Some(position.unwrap_or_else(|| panic!("add {prefix}{feature} to its order")))
        };
        for (module, imports) in modules.imports() {
            for import in &imports {
                if let (Some(user), Some(used)) = (position(module), position(import)) {
                    assert!(used <= user, "{module} must not use {import}");
                }
            }
        }
    }
}

#[track_caller]
fn assert_acyclic(imports: &BTreeMap<&str, BTreeSet<String>>) {
    for &start in imports.keys() {
        let mut visited = BTreeSet::new();
        let mut stack = vec![(start, start.to_owned())];
        while let Some((module, path)) = stack.pop() {
            for import in imports.get(module).into_iter().flatten() {
                assert!(import != start, "import cycle: {path} -> {start}");
                if visited.insert(import) {
                    stack.push((import, format!("{path} -> {import}")));
                }
            }
        }
    }
}

#[test]
fn no_cycles_between_files() {
    assert_acyclic(&read_modules().imports());
}

/// Returns the module's ancestors and the module itself: `a`, `a::b`, `a::b::c`.
fn lineage(module: &str) -> impl Iterator<Item = &str> {
    let ancestors = module.match_indices("::").map(|(end, _)| &module[..end]);
    ancestors.chain([module])
}

#[test]
fn no_cycles_between_folders() {
    let modules = read_modules();
    let mut folders: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (module, imports) in modules.imports() {
        for import in &imports {
            // An import ties the two neighbors together below which the paths part.
            let mut pairs = lineage(module).zip(lineage(import));
            if let Some((user, used)) = pairs.find(|(user, used)| user != used) {
                folders.entry(user).or_default().insert(used.to_owned());
            }
        }
    }
    assert_acyclic(&folders);
}

#[test]
fn decision_code_is_pure() {
    let files = pure_files();
    assert!(files.iter().any(|file| file.ends_with("drain/phase.rs")));

    let mut violations = Vec::new();
    for file in files {
        let source = read_without_tests(&file);
        for pattern in IMPURE_PATTERNS {
            if imports::code_lines(&source).any(|line| line.contains(pattern)) {
                violations.push(format!("{} uses {pattern}", file.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Collects the first argument of each call of `constructor` in the files under `directory`.
fn timer_names(directory: &Path, constructor: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for file in rust_files(directory) {
        let source = std::fs::read_to_string(file).unwrap();
        for call in source.split(&format!(" {constructor}::new(")).skip(1) {
            names.extend(call.split('"').nth(1).map(str::to_owned));
        }
    }
    names
}

/// A misspelled timer would keep its default, and a timer that no test sets can be a constant.
#[test]
fn tests_set_exactly_the_policy_timers() {
    let defined = timer_names(&source_dir(), "PolicyTimer");
    let set = timer_names(&source_dir().with_file_name("tests"), "Timer");
    assert!(defined.contains("UNPARK_DELAY"), "{defined:?}");
    assert_eq!(set, defined);
}
