//! The groups of tests: their names, and how they are run.

use super::packages::{OTHER_SERVERS, OtherServer};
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

/// How a group is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum How {
    /// Runs `cargo test --workspace` with these filters.
    Cargo(Vec<String>),
    /// The same, with Redis in another version.
    On(OtherServer, Vec<String>),
    /// Checks the completion scripts that the program prints for shells.
    Completions,
    /// Runs the tests of the Python client.
    Python,
    /// Checks the documents.
    Docs,
    /// Installs the program and the libraries outside of the checkout.
    Install,
    /// Type-checks the program for macOS.
    Macos,
}

/// The tests that need the program of the last release. Its build takes minutes, so only `--long`
/// runs them.
pub const MIXED_FLEET: &str = "mixed_fleet";

/// The simulated crowds, which take minutes.
const CROWDS: &str = "crowds";

/// Returns every group in the order in which they run: the quick ones first.
///
/// # Errors
/// Errors of the file system.
pub fn all(root: &Path, long: bool) -> io::Result<Vec<Group>> {
    let cargo = |name: &str, filters: &[&str]| Group {
        name: name.to_string(),
        how: How::Cargo(filters.iter().map(|filter| filter.to_string()).collect()),
    };
    let mut groups = vec![cargo("units", &["--lib", "--bins"])];
    let mut tests = integration_tests(root)?;
    let is_mixed = tests.remove(MIXED_FLEET) && long;
    let has_crowds = tests.remove(CROWDS) && long;
    groups.extend(tests.iter().map(|name| cargo(name, &["--test", name])));
    for server in OTHER_SERVERS {
        let tests =
            ["redis", "redis_faults", "redis_list", "redis_queue", "durable", "queue", "scripts"];
        let mut filters = tests.iter().flat_map(|test| ["--test", test]).collect::<Vec<_>>();
        if server == OTHER_SERVERS[0] {
            // The nodes of these tests have a port for each other, which Redis 7 introduced.
            filters.extend(["--", "--skip", "cluster"]);
        }
        for (name, filters) in
            [("", &filters[..]), ("-suites", &["--test", "conformance", "redis::"])]
        {
            let filters = filters.iter().map(|filter| filter.to_string()).collect();
            groups.push(Group {
                name: format!("{}{name}", server.name),
                how: How::On(server, filters),
            });
        }
    }
    groups.push(cargo("doc-tests", &["--doc"]));
    groups.push(Group { name: "completions".into(), how: How::Completions });
    groups.push(Group { name: "python".into(), how: How::Python });
    groups.push(Group { name: "docs".into(), how: How::Docs });
    groups.push(Group { name: "install".into(), how: How::Install });
    if long {
        groups.push(Group { name: "macos".into(), how: How::Macos });
    }
    if has_crowds {
        groups.push(cargo(CROWDS, &["--test", CROWDS, "--", "--ignored"]));
    }
    if is_mixed {
        groups.push(cargo(MIXED_FLEET, &["--test", MIXED_FLEET, "--", "--ignored"]));
    }
    Ok(groups)
}

/// Returns the names of the integration tests of every crate.
fn integration_tests(root: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(root.join("crates"))? {
        let Ok(tests) = fs::read_dir(entry?.path().join("tests")) else { continue };
        for test in tests {
            let path = test?.path();
            let is_test = path.extension().is_some_and(|ending| ending == "rs")
                || path.join("main.rs").is_file();
            if let (true, Some(name)) = (is_test, path.file_stem()) {
                names.insert(name.to_string_lossy().into_owned());
            }
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_integration_test_is_a_group_and_helpers_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let tests = dir.path().join("crates/a/tests");
        fs::create_dir_all(tests.join("support")).unwrap();
        fs::create_dir_all(tests.join("big")).unwrap();
        for file in ["faults.rs", "mixed_fleet.rs", "support/mod.rs", "big/main.rs", "notes.md"] {
            fs::write(tests.join(file), "").unwrap();
        }

        let names = |long| -> Vec<String> {
            all(dir.path(), long).unwrap().into_iter().map(|group| group.name).collect()
        };
        let short = names(false);
        assert_eq!(short[..3], ["units", "big", "faults"]);
        assert!(short.contains(&"valkey-9".to_owned()) && !short.contains(&"support".to_owned()));
        assert_eq!(names(true), [short, vec!["macos".to_owned(), MIXED_FLEET.to_owned()]].concat());
    }
}
