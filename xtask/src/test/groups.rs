//! The groups of tests: their names, and how they are run.

use super::clients::{CLIENTS, Client};
use super::packages::{OTHER_SERVERS, OtherServer};
use super::schedule::Job;
use crate::python;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

/// A part of the tests, with its own name and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub how: How,
}

impl Job for Group {
    fn is_busy(&self) -> bool {
        BUSY.iter().chain(&ALONE).any(|name| *name == self.name)
    }
}

impl Group {
    /// True if it has this name, or is a part of it: `python/fence` is a part of `python`.
    pub fn is(&self, name: &str) -> bool {
        self.name == name || self.name.split('/').next() == Some(name)
    }

    pub fn lane(&self, long: bool) -> Lane {
        if ALONE.contains(&self.name.as_str()) || long && self.is("python") {
            Lane::Alone
        } else if BACKGROUND.contains(&self.name.as_str()) {
            Lane::Background
        } else {
            Lane::Shared
        }
    }

    /// True if its tests mostly wait, so that more of them than there are cores can run at once.
    pub fn mostly_waits(&self, long: bool) -> bool {
        !self.is_busy() || !long && REPEATED.contains(&self.name.as_str())
    }

    /// The longest groups start first, so that none of them runs alone at the end.
    pub fn start_order(&self) -> usize {
        LONGEST.iter().position(|name| *name == self.name).unwrap_or(LONGEST.len())
    }
}

/// When a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Beside other groups.
    Shared,
    /// Beside the shared lane, at a low priority.
    Background,
    /// At the end, with the machine to itself.
    Alone,
}

const BUSY: [&str; 3] = ["cross_process", "kinds", "page"];

/// These only compute, and no real clock decides their result.
const BACKGROUND: [&str; 3] = ["builds", CROWDS, "simulation"];

/// These compare speeds, renew hundreds of leases a second, or start so many processes that other
/// groups would lose their leases.
const ALONE: [&str; 8] = [
    "chaos",
    "faults",
    "figures",
    "many_locks",
    "redis_list",
    "redlock_speed",
    "rivals",
    "windows",
];

/// These run many copies of each test side by side, and far more with `--long`.
const REPEATED: [&str; 2] = ["faults", "rivals"];

const LONGEST: [&str; 12] = [
    "java",
    "page",
    "conformance",
    "python/check",
    "docs",
    "go",
    "node",
    "network",
    "cross_process",
    "units",
    "kinds",
    "doctor",
];

/// How a group is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum How {
    /// Runs some tests of the test binaries.
    Rust(Selection),
    /// Runs the examples in the API documentation.
    DocTests,
    /// Checks the completion scripts that the program prints for shells.
    Completions,
    /// Runs the tests of the Python client in this file.
    Python(String),
    /// Runs the tests of another client.
    Client(&'static Client),
    /// Checks the documents.
    Docs,
    /// Installs the program and the libraries outside of the checkout.
    Install,
    /// Compiles the program and the library with the commands that users are given.
    Builds,
    /// Type-checks the program for macOS.
    Macos,
    /// Runs the Windows build under Wine.
    Windows,
    /// Runs the network test briefly, with its controls and scenes.
    Chaos,
}

/// A part of the test binaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The name of the binaries' target under `tests/`; `None` for unit tests.
    pub target: Option<&'static str>,
    /// Empty for all of them.
    pub modules: Vec<String>,
    /// Each test's name within its module contains one of these, unless there are none.
    pub only: &'static [&'static str],
    pub skip: Option<&'static str>,
    /// Another version of Redis.
    pub server: Option<OtherServer>,
}

impl Selection {
    fn of(modules: &[&str]) -> Selection {
        let modules = modules.iter().map(|module| module.to_string()).collect();
        Selection { target: Some(INTEGRATION), modules, ..Selection::default() }
    }

    /// True if the test with this full name is selected, and matches none of `skips`. The filters of
    /// `cargo test` cannot tell the module `redis` from `conformance::redis`.
    pub fn has(&self, target: Option<&str>, test: &str, skips: &[&str]) -> bool {
        let is_in_module = |(module, name): (&str, &str)| {
            self.modules.iter().any(|own| own == module)
                && (self.only.is_empty() || self.only.iter().any(|part| name.contains(part)))
                && !skips.iter().chain(&self.skip).any(|skip| name.contains(skip))
        };
        target == self.target
            && (self.modules.is_empty() || test.split_once("::").is_some_and(is_in_module))
    }
}

/// The name of each crate's test binary.
const INTEGRATION: &str = "integration";

/// Tests that install a global recorder or subscriber, and so need a binary of their own.
const SEPARATE: [&str; 2] = ["metrics", "tracing"];

/// The tests that need the program of the last release. Its build takes minutes, so only `--long`
/// runs them.
pub const MIXED_FLEET: &str = "mixed_fleet";

/// The simulated crowds, which take minutes.
const CROWDS: &str = "crowds";

/// The modules whose tests only `--long` runs.
const LONG: [&str; 4] = [CROWDS, MIXED_FLEET, "many_locks", "migrations"];

/// The groups that repeat MariaDB's tests on Oracle's MySQL, which is a large download.
pub const MYSQL: &str = "mysql-9";

/// Parts of the names of the tests whose subject differs between versions of Redis: native releases,
/// ACLs, full memory, replica roles and `WAITAOF`. Only `--long` runs the others on every version.
const VERSION_SPECIFIC: [&str; 7] = [
    "a_cycle_without_contention",
    "_right",
    "full_memory",
    "a_replica_is_unavailable",
    "a_lock_is_reported_once_a_replica",
    "what_cannot_be_confirmed",
    "on_the_disk",
];

/// Returns the groups: those of every run, and those that `--long` or `--builds` adds.
///
/// # Errors
/// Errors of the file system.
pub fn all(root: &Path, long: bool, builds: bool) -> io::Result<Vec<Group>> {
    let modules = |name: &str, selection| Group { name: name.into(), how: How::Rust(selection) };
    let binary = |name, target| modules(name, Selection { target, ..Selection::default() });
    let mut groups = vec![binary("units", None)];
    let tests = integration_modules(root)?;
    let short = tests.iter().filter(|name| !LONG.contains(&name.as_str()));
    groups.extend(short.map(|name| modules(name, Selection::of(&[name]))));
    groups.extend(SEPARATE.map(|name| binary(name, Some(name))));
    for other in OTHER_SERVERS {
        let tests =
            ["redis", "redis_faults", "redis_list", "redis_queue", "durable", "queue", "scripts"];
        // The nodes of these tests have a port for each other, which Redis 7 introduced.
        let (skip, server) = ((other == OTHER_SERVERS[0]).then_some("cluster"), Some(other));
        let only: &[&str] = if long { &[] } else { &VERSION_SPECIFIC };
        groups.push(modules(other.name, Selection { only, skip, server, ..Selection::of(&tests) }));
        let suites = Selection { only: &["redis::"], server, ..Selection::of(&["conformance"]) };
        groups.push(modules(&format!("{}-suites", other.name), suites));
    }
    groups.push(Group { name: "doc-tests".into(), how: How::DocTests });
    groups.push(Group { name: "completions".into(), how: How::Completions });
    groups.extend(python_files(root, long)?);
    groups.extend(CLIENTS.iter().map(|it| Group { name: it.name.into(), how: How::Client(it) }));
    groups.push(Group { name: "docs".into(), how: How::Docs });
    groups.push(Group { name: "install".into(), how: How::Install });
    if builds || long {
        groups.push(Group { name: "builds".into(), how: How::Builds });
    }
    if long {
        groups.push(Group { name: "macos".into(), how: How::Macos });
        groups.push(Group { name: "windows".into(), how: How::Windows });
        groups.push(Group { name: "chaos".into(), how: How::Chaos });
        groups.extend(LONG.map(|name| modules(name, Selection::of(&[name]))));
        let shared = ["conformance", "fence", "group_commit", "records", "transactions"];
        let shared = Selection { only: &["mysql"], ..Selection::of(&shared) };
        groups.push(modules(&format!("{MYSQL}/faults"), Selection::of(&["mysql"])));
        groups.push(modules(&format!("{MYSQL}/suites"), shared));
    }
    Ok(groups)
}

/// Returns a group for each file of the Python tests, since pytest runs one test at a time.
fn python_files(root: &Path, long: bool) -> io::Result<Vec<Group>> {
    let mut groups = Vec::new();
    for entry in fs::read_dir(root.join(python::PACKAGE).join("tests")).into_iter().flatten() {
        let path = entry?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = file.strip_prefix("test_").and_then(|it| it.strip_suffix(".py"))
            && (long || !fs::read_to_string(&path)?.contains("pytestmark = pytest.mark.long"))
        {
            let how = How::Python(format!("tests/{file}"));
            groups.push(Group { name: format!("python/{name}"), how });
        }
    }
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(groups)
}

/// Returns the modules of every crate's test binary.
fn integration_modules(root: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(root.join("crates"))? {
        let folder = entry?.path().join("tests").join(INTEGRATION);
        for module in fs::read_dir(folder).into_iter().flatten() {
            names.extend(module?.path().file_stem().map(|name| name.to_string_lossy().into()));
        }
    }
    names.retain(|name: &String| name != "main" && name != "support");
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_module_is_a_group_and_helpers_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let tests = dir.path().join("crates/a/tests/integration");
        fs::create_dir_all(tests.join("support")).unwrap();
        fs::create_dir_all(tests.join("big")).unwrap();
        for file in ["faults.rs", "mixed_fleet.rs", "support/mod.rs", "big/mod.rs", "main.rs"] {
            fs::write(tests.join(file), "").unwrap();
        }

        let names = |long| -> Vec<String> {
            all(dir.path(), long, false).unwrap().into_iter().map(|group| group.name).collect()
        };
        let short = names(false);
        assert_eq!(short[..3], ["units", "big", "faults"]);
        assert!(short.contains(&"valkey-9".to_owned()) && !short.contains(&"support".to_owned()));
        let long = names(true);
        let (first, added) = long.split_at(short.len());
        assert_eq!(first, short);
        let mysql = ["mysql-9/faults", "mysql-9/suites"];
        assert_eq!(added, [&["builds", "macos", "windows", "chaos"][..], &LONG, &mysql].concat());
    }

    #[test]
    fn every_python_test_file_is_a_group_unless_all_its_tests_are_long() {
        let dir = tempfile::tempdir().unwrap();
        let tests = dir.path().join("clients/python/tests");
        fs::create_dir_all(&tests).unwrap();
        let long = "pytestmark = pytest.mark.long\n";
        for (file, text) in [("test_b.py", ""), ("test_a.py", long), ("conftest.py", "")] {
            fs::write(tests.join(file), text).unwrap();
        }

        let b = Group { name: "python/b".into(), how: How::Python("tests/test_b.py".into()) };
        assert_eq!(python_files(dir.path(), false).unwrap(), [b]);
        assert_eq!(python_files(dir.path(), true).unwrap()[0].name, "python/a");
    }

    #[test]
    fn other_redis_versions_run_all_tests_only_if_long() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("crates")).unwrap();
        let runs = |long, test| {
            all(dir.path(), long, false).unwrap().iter().any(|group| match &group.how {
                How::Rust(it) => it.server.is_some() && it.has(Some(INTEGRATION), test, &[]),
                _ => false,
            })
        };

        assert!(runs(false, "durable::a_lock_on_the_disk") && runs(false, "conformance::redis::a"));
        assert!(!runs(false, "redis::a_unix_socket") && runs(true, "redis::a_unix_socket"));
    }

    #[test]
    fn a_selection_tells_a_module_from_a_part_of_another_one() {
        let redis = Selection { skip: Some("cluster"), ..Selection::of(&["redis"]) };

        assert!(redis.has(Some(INTEGRATION), "redis::a_lock_is_free", &["redis"]));
        assert!(!redis.has(None, "redis::a_unit_test", &[]));
        for other in ["conformance::redis::a", "redis_list::a", "redis::a_cluster", "redis::slow"] {
            assert!(!redis.has(Some(INTEGRATION), other, &["slow"]), "{other}");
        }
    }
}
