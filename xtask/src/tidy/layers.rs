//! Checks that each crate's modules respect its layers, and form no cycle across directories.
//!
//! For `cargo xtask tidy`, it resolves each path in a file to the file that defines the item, and
//! checks the resulting graph. `ARCHITECTURE.md` describes the layers.

use super::Violation;
use super::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// Each crate's top-level modules, highest layer first. A module may use only those after it.
const LAYERS: [(&str, &str); 2] = [
    (
        "crates/leasehold/src/",
        "lib fuzzing destination simulation conformance diagnose blocking internal client lock \
         driver observers engines finding fence engine outcome url net error weak_map runtime",
    ),
    (
        "crates/leasehold-cli/src/",
        "main commands stress lease keeper monitor checkup store args output os",
    ),
];

/// The library's modules that may use an engine only through the trait in `engine`.
const ENGINE_AGNOSTIC: [&str; 4] = ["blocking", "driver", "lock", "observers"];

/// Directories whose children must not use each other, each with the one child that all may use. An
/// empty name means that there is no such child.
const SIBLINGS: [(&str, &str); 2] = [("engines", "record"), ("commands", "")];

/// A module: its crate's `src/` directory, and its path in the crate.
type Module<'a> = (&'a str, Vec<&'a str>);

/// Maps each file to the files that it uses, each with the line of the first use.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, usize>>;

pub fn check(sources: &[Source]) -> Vec<Violation> {
    let modules: BTreeMap<Module, &Source> = sources
        .iter()
        .filter_map(|source| Some((module_of(&source.path)?, source)))
        .collect();
    let mut graph = Graph::new();
    for (current, source) in &modules {
        for (line, path) in &source.paths {
            if let Some(used) = resolve(&modules, current.clone(), path.split("::").collect(), 8) {
                graph
                    .entry(&source.path)
                    .or_default()
                    .entry(&used.path)
                    .or_insert(*line);
            }
        }
    }
    let reach: BTreeMap<_, _> = graph
        .keys()
        .map(|&from| (from, reachable(&graph, from)))
        .collect();
    let mut violations = Vec::new();
    for (&from, used) in &graph {
        for (&to, &line) in used {
            // Files of one directory may use each other, so only a use across directories counts.
            let is_cycle = dir_of(from) != dir_of(to)
                && reach.get(to).is_some_and(|reached| reached.contains(from));
            let cycle = "this forms a cycle across directories: move the shared part below both";
            let problem = violated_rule(from, to).or(is_cycle.then_some(cycle));
            violations
                .extend(problem.map(|fix| Violation::new(from, line, format!("uses {to}"), fix)));
        }
    }
    violations
}

/// Returns the module of a file under `src/`: `engines/redis/mod.rs` is `engines::redis`.
fn module_of(file: &str) -> Option<Module<'_>> {
    let (root, path) = file
        .strip_suffix(".rs")?
        .split_at(file.find("/src/")? + "/src/".len());
    let is_root = matches!(path, "lib" | "main");
    Some((
        root,
        path.split('/')
            .filter(|name| !is_root && *name != "mod")
            .collect(),
    ))
}

fn dir_of(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Returns the file that defines `path`, following at most `max_hops` imports and re-exports.
/// Returns `None` for a path into another crate. `module` is the one in which `path` is written.
fn resolve<'a>(
    modules: &BTreeMap<Module<'a>, &'a Source>,
    mut module: Module<'a>,
    path: Vec<&'a str>,
    max_hops: usize,
) -> Option<&'a Source> {
    for (index, &name) in path.iter().enumerate() {
        match name {
            "crate" => module.1.clear(),
            "super" => drop(module.1.pop()),
            "self" => {}
            _ => {
                // The name is a child module, an import of the current module, or an item.
                let source = *modules.get(&module)?;
                module.1.push(name);
                if modules.contains_key(&module) {
                    continue;
                }
                module.1.pop();
                let Some((_, import)) = source.imports.iter().find(|import| import.0 == name)
                else {
                    // At the start of a path, such a name is another crate or a local item.
                    return (index > 0).then_some(source);
                };
                let path = import
                    .split("::")
                    .chain(path[index + 1..].iter().copied())
                    .collect();
                return resolve(modules, module, path, max_hops.checked_sub(1)?);
            }
        }
    }
    modules.get(&module).copied()
}

/// Returns the files that `from` uses, directly or through other files.
fn reachable<'a>(graph: &Graph<'a>, from: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut next = vec![from];
    while let Some(file) = next.pop() {
        let used = graph.get(file).into_iter().flat_map(BTreeMap::keys);
        next.extend(used.filter(|&&file| reached.insert(file)));
    }
    reached
}

/// Returns the rule that a dependency between two files violates, if any.
fn violated_rule(from: &str, to: &str) -> Option<&'static str> {
    let (root, from) = module_of(from)?;
    let (_, to) = module_of(to)?;
    let (_, layers) = LAYERS.iter().find(|(folder, _)| *folder == root)?;
    // The root of a crate has an empty path, and is the highest layer.
    let layer = |path: &[&str]| match path.first() {
        Some(top) => layers.split(' ').position(|layer| layer == *top),
        None => Some(0),
    };
    let (Some(from_layer), Some(to_layer)) = (layer(&from), layer(&to)) else {
        return Some("add the new module to the layers in xtask/src/tidy/layers.rs");
    };
    match (&from[..], &to[..]) {
        _ if from_layer > to_layer => Some("a module may use only the layers below it"),
        ([from, ..], ["engines", ..]) if ENGINE_AGNOSTIC.contains(from) => {
            Some("use the contract in `engine`, and let `client` choose the engine")
        }
        ([top, from, ..], [to_top, to, ..]) if top == to_top && from != to => {
            let isolated = SIBLINGS
                .iter()
                .any(|(folder, shared)| folder == top && shared != to);
            isolated.then_some("siblings must not use each other: move the shared part below both")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TextFile;

    fn violating_files(name: &str, files: &[(&str, &str)]) -> Vec<String> {
        let root = format!("crates/{name}/src/");
        let file = |(path, text): &(&str, &str)| TextFile::new(format!("{root}{path}"), *text);
        let sources: Vec<_> = files
            .iter()
            .map(|entry| Source::parse(&file(entry)).unwrap())
            .collect();
        check(&sources)
            .iter()
            .map(|violation| violation.path.replace(&root, ""))
            .collect()
    }

    fn is_allowed(path: &str, text: &str) -> bool {
        let others = [
            "client.rs",
            "engine.rs",
            "engines/mod.rs",
            "engines/record.rs",
        ];
        let mut files = others.map(|path| (path, "")).to_vec();
        files.extend([
            ("lib.rs", "pub use client::Client;"),
            ("engines/etcd.rs", ""),
            (path, text),
        ]);
        violating_files("leasehold", &files).is_empty()
    }

    #[test]
    fn module_may_use_only_lower_layers() {
        assert!(is_allowed("driver.rs", "use crate::engine::Engine;"));
        assert!(is_allowed(
            "driver.rs",
            "#[cfg(test)] mod tests { use crate::Client; }"
        ));
        for text in [
            "use crate::{client::Client, engine::Engine};",
            "fn a(client: crate::Client) {}",
            "fn a() { println!(\"{}\", super::client::NAME); }",
            "use crate::engines::etcd;",
        ] {
            assert!(!is_allowed("driver.rs", text), "{text}");
        }
        assert!(!is_allowed("unlisted.rs", "use crate::engine::Engine;"));
    }

    #[test]
    fn engine_may_use_no_engine_but_record() {
        assert!(is_allowed(
            "engines/mysql.rs",
            "use super::record::RecordEngine;"
        ));
        assert!(!is_allowed("engines/mysql.rs", "use super::etcd::Session;"));
    }

    #[test]
    fn cycle_across_directories_is_reported() {
        let cycle = |file: &str, import: &str| {
            let root = format!("pub use {}::C;", file.replace('/', "::").replace(".rs", ""));
            let files = [
                ("a/mod.rs", "use b::B;"),
                ("a/b.rs", "use crate::C;"),
                (file, import),
            ];
            violating_files("other", &[&files[..], &[("lib.rs", &root)]].concat())
        };

        assert_eq!(cycle("c.rs", "use crate::a::A;"), ["a/b.rs", "c.rs"]);
        assert!(cycle("a/c.rs", "use crate::a::A;").is_empty());
        assert!(cycle("c.rs", "").is_empty());
    }
}
