//! Extracts the import graph of a crate, with a text-based parser that relies on rustfmt's layout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, mem};

/// Lists the Rust files below `directory`, recursively, except out-of-line test modules.
pub fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && !path.ends_with("tests.rs")
        {
            files.push(path);
        }
    }
    files
}

/// Reads the part of a file that precedes its unit tests.
pub fn read_without_tests(file: &Path) -> String {
    // An out-of-line test module may be declared above the code.
    let source = fs::read_to_string(file)
        .unwrap()
        .replace("#[cfg(test)]\nmod tests;", "");
    source.split("#[cfg(test)]").next().unwrap().to_owned()
}

/// Returns the lines that are not comments.
pub fn code_lines(source: &str) -> impl Iterator<Item = &str> {
    source
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
}

/// Returns all paths in `source`. Groups are expanded: `a::{b, c::d}` yields `a::b` and `a::c::d`.
fn parse_paths(source: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut group_prefixes = Vec::new();
    let mut token = String::new();

    for c in code_lines(source).flat_map(|line| line.chars().chain([' '])) {
        let after_separator = token.ends_with("::");
        if c.is_alphanumeric() || c == '_' || c == ':' || (c == '*' && after_separator) {
            token.push(c);
        } else if c == '{' && after_separator {
            group_prefixes.push(mem::take(&mut token));
        } else {
            if !token.is_empty() {
                paths.push(group_prefixes.concat() + &mem::take(&mut token));
            }
            if c == '}' {
                group_prefixes.pop();
            }
        }
    }

    paths.retain(|path| path.contains("::"));
    paths
}

/// The non-test code of a module.
struct Module {
    source: String,
    /// The paths in `pub use` declarations.
    reexports: Vec<String>,
    /// All other paths.
    used_paths: Vec<String>,
}

impl Module {
    fn read(file: &Path) -> Self {
        let source = read_without_tests(file);
        let (reexports, others): (Vec<_>, Vec<_>) = source
            .split(";\n")
            .partition(|statement| statement.contains("pub use "));
        Self {
            reexports: parse_paths(&reexports.join("\n")),
            used_paths: parse_paths(&others.join("\n")),
            source,
        }
    }

    fn defines(&self, name: &str) -> bool {
        ["struct", "enum", "const"]
            .iter()
            .any(|keyword| self.source.contains(&format!("pub {keyword} {name}")))
    }
}

/// Modules by their path, such as `lifecycle::phase`.
pub struct ModuleTree(BTreeMap<String, Module>);

impl ModuleTree {
    /// Reads the modules of the crate whose sources are in `root`. The root has an empty path.
    pub fn read(root: &Path) -> Self {
        let mut modules = BTreeMap::new();
        for file in rust_files(root) {
            let relative = file.strip_prefix(root).unwrap().to_str().unwrap();
            let path = relative
                .trim_end_matches(".rs")
                .trim_end_matches("/mod")
                .replace('/', "::");
            let path = if path == "lib" { String::new() } else { path };
            modules.insert(path, Module::read(&file));
        }
        Self(modules)
    }

    /// Returns the other modules that each module uses.
    pub fn imports(&self) -> BTreeMap<&str, BTreeSet<String>> {
        let mut imports = BTreeMap::new();
        for (name, module) in &self.0 {
            let used = module
                .used_paths
                .iter()
                .map(|path| self.resolve(name, path))
                .filter(|other| other != name)
                .collect();
            imports.insert(name.as_str(), used);
        }
        imports
    }

    /// Returns the module that defines `path`, as written in `module`. Follows re-exports.
    fn resolve(&self, module: &str, path: &str) -> String {
        let mut current = module.to_owned();
        for segment in path.split("::") {
            let child = format!("{current}::{segment}");
            let child = child.trim_start_matches("::");
            current = match segment {
                "crate" => String::new(),
                "super" => parent(&current).to_owned(),
                _ if self.0.contains_key(child) => child.to_owned(),
                _ if current == module => break,
                _ => return self.resolve_reexport(&current, segment).unwrap_or(current),
            };
        }
        current
    }

    /// Returns the module that defines `name`, if `module` re-exports it.
    fn resolve_reexport(&self, module: &str, name: &str) -> Option<String> {
        for path in &self.0[module].reexports {
            let (prefix, last) = path.rsplit_once("::")?;
            if last == name {
                return Some(self.resolve(module, path));
            }
            if last == "*" {
                let origin = self.resolve(module, prefix);
                if self.0[&origin].defines(name) {
                    return Some(origin);
                }
            }
        }
        None
    }
}

fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}
