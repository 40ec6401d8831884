//! Checks what the compiler does not: the order of the modules within a crate, the absence of import
//! cycles, and that decision code is pure.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use imports::{ModuleTree, read_without_tests, rust_files};
use test_support::repository_root;

/// The modules of `src`. Each may use only those before it.
const ROOT_ORDER: &[&str] = &["ovs", "host", "hook", "agent", "operator", "cli", "main"];

/// The modules of the controller. Each may use only those before it.
const CONTROLLER_ORDER: &[&str] = &[
    "args",
    "debounce",
    "health",
    "databases",
    "resources",
    "context",
    "central",
    "gateway",
    "identity",
    "lifecycle",
    "status",
    "membership",
    "provisioner",
    "external",
    "provisioners",
    "chassis",
    "node",
    "metrics",
    "triggers",
    "watches",
    "drain_blocker",
    "fixtures",
    "model",
];

/// The modules of `src/agent`. Each may use only those before it.
const AGENT_ORDER: &[&str] = &[
    "args",
    "check_result",
    "observe",
    "restart",
    "apply",
    "health",
    "gateway_probe",
    "sync_requests",
    "announcements",
    "stop_requests",
    "transfers",
    "decide",
    "baseline",
    "configurator",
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

/// Returns the source directory of each crate.
fn source_dirs() -> Vec<PathBuf> {
    let crates = std::fs::read_dir(repository_root().join("crates")).unwrap();
    let crates = crates.map(|entry| entry.unwrap().path().join("src"));
    crates.chain([repository_root().join("src")]).collect()
}

fn source_files() -> Vec<PathBuf> {
    source_dirs()
        .iter()
        .flat_map(|dir| rust_files(dir))
        .collect()
}

fn read_modules(directory: &str) -> ModuleTree {
    ModuleTree::read(&repository_root().join(directory))
}

/// Whether the comment at the top of the file contains the sentence "Pure."
fn is_declared_pure(file: &Path) -> bool {
    let source = std::fs::read_to_string(file).unwrap();
    let mut header = source.lines().take_while(|line| line.starts_with("//!"));
    header.any(|line| line.contains("Pure."))
}

fn pure_files() -> Vec<PathBuf> {
    let mut files = source_files();
    files.retain(|file| is_declared_pure(file));
    files
}

/// The other tests would pass vacuously if the parser found nothing.
#[test]
fn parser_finds_known_imports() {
    let modules = read_modules("crates/controller/src");
    let imports = modules.imports();
    for expected in ["lifecycle::phase", "context", "provisioner"] {
        assert!(
            imports["node"].contains(expected),
            "the import of {expected} was not found"
        );
    }
}

/// The CLI shares its crate with the code for the nodes, so Cargo cannot enforce this.
#[test]
fn nodes_do_not_use_the_central() {
    for module in ["ovs", "host", "hook", "agent", "operator"] {
        let mut forbidden = vec!["_controller::", "_operator::", "_ovn::"];
        if !["agent", "operator"].contains(&module) {
            forbidden.push("_runtime::k8s");
        }
        for file in rust_files(&repository_root().join("src").join(module)) {
            let source = read_without_tests(&file);
            for suffix in &forbidden {
                let path = format!("ovn_chassis{suffix}");
                assert!(!source.contains(&path), "{} uses {path}", file.display());
            }
        }
    }
}

#[test]
fn features_use_only_earlier_ones() {
    for (directory, prefix, order) in [
        ("src", "", ROOT_ORDER),
        ("src", "agent::", AGENT_ORDER),
        ("crates/controller/src", "", CONTROLLER_ORDER),
    ] {
        let modules = read_modules(directory);
        let position = |module: &str| {
            let path = module
                .strip_prefix(prefix)
                .filter(|path| !path.is_empty())?;
            let feature = path.split("::").next()?;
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
    for directory in source_dirs() {
        assert_acyclic(&ModuleTree::read(&directory).imports());
    }
}

/// Returns the module's ancestors and the module itself: `a`, `a::b`, `a::b::c`.
fn lineage(module: &str) -> impl Iterator<Item = &str> {
    let ancestors = module.match_indices("::").map(|(end, _)| &module[..end]);
    ancestors.chain([module])
}

#[test]
fn no_cycles_between_folders() {
    for directory in source_dirs() {
        assert_acyclic(&folder_imports(&ModuleTree::read(&directory)));
    }
}

fn folder_imports(modules: &ModuleTree) -> BTreeMap<&str, BTreeSet<String>> {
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
    folders
}

#[test]
fn decision_code_is_pure() {
    let files = pure_files();
    assert!(
        files
            .iter()
            .any(|file| file.ends_with("lifecycle/phase.rs"))
    );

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

/// Collects the first argument of each call of `constructor` in these files.
fn timer_names(files: Vec<PathBuf>, constructor: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for file in files {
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
    let defined = timer_names(source_files(), "PolicyTimer");
    let set = timer_names(rust_files(&repository_root().join("tests")), "Timer");
    assert!(defined.contains("UNPARK_DELAY"), "{defined:?}");
    assert_eq!(set, defined);
}
