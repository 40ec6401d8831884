//! Checks the structure of `src`: the order of the layers, no circles of imports, and pure decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// What a layer may use of this crate.
const ALLOWED: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("api", &["model"]),
    ("ovsdb", &[]),
    ("ovn", &["model", "ovsdb"]),
    ("ovs", &["model", "ovsdb"]),
    ("k8s", &["model", "api"]),
    ("ops", &["model"]),
    ("hook", &["model", "ovs", "ops"]),
    (
        "agent",
        &["model", "api", "ovsdb", "ovs", "k8s", "ops", "hook"],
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

/// What files that decide must not name: they are pure.
const IMPURE: &[&str] = &[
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

fn rust_files(folder: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            rust_files(&path, into);
        } else if path.extension().is_some_and(|e| e == "rs") {
            into.push(path);
        }
    }
}

/// The part of a file that ships: everything before its unit tests.
fn shipped(text: &str) -> &str {
    text.split("#[cfg(test)]").next().unwrap()
}

/// All paths in a piece of code. `a::{b, c::d}` gives `a::b` and `a::c::d`.
fn paths(code: &str) -> Vec<String> {
    let (mut found, mut groups, mut word) = (Vec::new(), Vec::new(), String::new());
    for c in code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| line.chars().chain([' ']))
    {
        if c.is_alphanumeric() || "_:".contains(c) || c == '*' && word.ends_with("::") {
            word.push(c);
        } else if c == '{' && word.ends_with("::") {
            groups.push(std::mem::take(&mut word));
        } else {
            found.extend((!word.is_empty()).then(|| groups.concat() + &std::mem::take(&mut word)));
            groups.pop_if(|_| c == '}');
        }
    }
    found.retain(|path| path.contains("::"));
    found
}

/// The shipped code of each module, by its path: `ovn::northbound`.
struct Modules(BTreeMap<String, String>);

impl Modules {
    fn read() -> Self {
        let (src, mut files) = (
            Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
            Vec::new(),
        );
        ALLOWED
            .iter()
            .for_each(|(layer, _)| rust_files(&src.join(layer), &mut files));
        let module = |file: &PathBuf| {
            let name = file
                .strip_prefix(&src)
                .unwrap()
                .to_str()
                .unwrap()
                .trim_end_matches(".rs");
            let text = fs::read_to_string(file)
                .unwrap()
                .replace("#[cfg(test)]\nmod tests;", "");
            (
                name.trim_end_matches("/mod").replace('/', "::"),
                shipped(&text).to_owned(),
            )
        };
        Self(
            files
                .iter()
                .filter(|file| !file.ends_with("tests.rs"))
                .map(module)
                .collect(),
        )
    }

    /// The paths that a module re-exports, and all other paths in it.
    fn paths_of(&self, module: &str) -> [Vec<String>; 2] {
        let (exports, rest): (Vec<_>, Vec<_>) = self.0[module]
            .split(";\n")
            .partition(|part| part.contains("pub use "));
        [exports, rest].map(|parts| paths(&parts.join("\n")))
    }

    /// The module that defines what a path in `module` names. Re-exports are followed.
    fn resolve(&self, module: &str, path: &str) -> String {
        let mut at = module.to_owned();
        for name in path.split("::") {
            let child = format!("{at}::{name}").trim_start_matches("::").to_owned();
            at = match name {
                "crate" => String::new(),
                "super" => at
                    .rsplit_once("::")
                    .map_or("", |(parent, _)| parent)
                    .to_owned(),
                _ if self.0.contains_key(&child) => child,
                _ if at == module => break,
                _ => return self.export(&at, name).unwrap_or(at),
            };
        }
        at
    }

    fn export(&self, module: &str, name: &str) -> Option<String> {
        let defines = |from: &String| {
            ["struct", "enum", "const"]
                .iter()
                .any(|kind| self.0[from].contains(&format!("pub {kind} {name}")))
        };
        self.paths_of(module)[0]
            .iter()
            .find_map(|path| match path.rsplit_once("::")? {
                (from, "*") => Some(self.resolve(module, from)).filter(defines),
                (_, last) => (last == name).then(|| self.resolve(module, path)),
            })
    }

    /// The other modules that each module uses.
    fn imports(&self) -> BTreeMap<&str, BTreeSet<String>> {
        let used = |module: &String| {
            let [_, paths] = self.paths_of(module);
            paths
                .iter()
                .map(|path| self.resolve(module, path))
                .filter(|other| other != module)
                .collect()
        };
        let all: BTreeMap<_, BTreeSet<_>> = self
            .0
            .keys()
            .map(|module| (module.as_str(), used(module)))
            .collect();
        for known in [
            "controller::node::phase",
            "api::chassis_node",
            "model::names",
            "k8s::patch",
        ] {
            assert!(
                all["controller::node"].contains(known),
                "the reader of imports misses {known}"
            );
        }
        all
    }
}

#[test]
fn each_layer_uses_only_those_before_it() {
    let layer_of = |module: &str| module.split("::").next().unwrap().to_owned();
    for (module, imports) in Modules::read().imports() {
        let (layer, allowed) = ALLOWED
            .iter()
            .find(|(layer, _)| *layer == layer_of(module))
            .unwrap();
        for used in imports.iter().map(|other| layer_of(other)) {
            assert!(
                used == *layer || allowed.contains(&used.as_str()),
                "{module} must not use {used}"
            );
        }
    }
}

#[test]
fn no_files_import_each_other_in_a_circle() {
    let modules = Modules::read();
    let imports = modules.imports();
    for start in imports.keys() {
        let (mut seen, mut open) = (BTreeSet::new(), vec![(*start, start.to_string())]);
        while let Some((module, way)) = open.pop() {
            assert!(!imports[module].contains(*start), "{way} -> {start}");
            let next = imports[module].iter().filter(|next| seen.insert(*next));
            open.extend(next.map(|next| (next.as_str(), format!("{way} -> {next}"))));
        }
    }
}

/// The controller's files that decide.
const PURE: &[&str] = &[
    "node/phase.rs",
    "chassis/budget.rs",
    "chassis/rollout.rs",
    "node/identity.rs",
    "node/gateway_ports.rs",
    "chassis/status.rs",
    "node/jobs.rs",
    "node/report.rs",
    "node/messages.rs",
    "node/port_move.rs",
    "node/row_backoff.rs",
];

#[test]
fn what_decides_is_pure() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    rust_files(&src, &mut files);
    let deciding: Vec<_> = files
        .into_iter()
        .filter(|f| {
            f.components()
                .any(|c| c.as_os_str().to_string_lossy().trim_end_matches(".rs") == "decide")
        })
        .chain(PURE.iter().map(|file| src.join("controller").join(file)))
        .collect();
    let mut faults = Vec::new();
    for file in &deciding {
        let text = fs::read_to_string(file).unwrap();
        for word in IMPURE {
            if shipped(&text)
                .lines()
                .any(|l| !l.trim_start().starts_with("//") && l.contains(word))
            {
                faults.push(format!("{}: names {word}", file.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
