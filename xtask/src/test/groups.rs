//! The test groups: their names, and how and when they run.
//!
//! `group_table.rs` has one row for each. A test module or a Python test file without a row is a group too,
//! with the defaults.

use super::binaries::TestBinary;
use super::group::{Group, Kind};
use super::group_table::{self, LANGUAGES, PYTHON_CLIENT};
use super::parts::PARTS;
use super::{redis_versions, selection};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The file with the rows, for messages.
pub const TABLE: &str = "xtask/src/test/group_table.rs";

/// Returns the default groups, and those that `--long` or `--builds` adds.
///
/// # Errors
/// Fails on an I/O error, and if a row is repeated or names a missing part or Python file.
pub fn all(root: &Path, long: bool, builds: bool) -> io::Result<Vec<Group>> {
    let mut groups = group_table::rows(long);
    check_rows(root, &groups)?;

    for group in discover(root)? {
        if !groups.iter().any(|row| row.name == group.name) {
            groups.push(group);
        }
    }
    groups.extend(redis_versions::repeats(&groups, long));
    groups.sort_by(|a, b| a.name.cmp(&b.name));

    if !long {
        groups.retain(|group| {
            let is_long = group.is_long_only || is_marked_long(root, group);
            !is_long || builds && group.kind == Kind::Builds
        });
    }
    Ok(groups)
}

fn check_rows(root: &Path, rows: &[Group]) -> io::Result<()> {
    for (index, row) in rows.iter().enumerate() {
        if rows[..index].iter().any(|other| other.name == row.name) {
            return Err(row_error(row, "has two rows"));
        }
        if !PARTS.iter().any(|part| part.name == row.part) {
            return Err(row_error(
                row,
                &format!("has the unknown part {}", row.part),
            ));
        }
        if let Some(path) = python_path(root, row)
            && !path.exists()
        {
            return Err(row_error(row, &format!("lacks {}", path.display())));
        }
    }
    Ok(())
}

/// Checks that each module and each part of a test's name in any row matches a test.
///
/// # Errors
/// Fails with the first name that matches none.
pub fn check_names(root: &Path, binaries: &[TestBinary]) -> io::Result<()> {
    let groups = [all(root, false, false)?, all(root, true, false)?].concat();
    groups
        .iter()
        .try_for_each(|group| match unmatched_name(group, binaries) {
            Some(name) => Err(row_error(
                group,
                &format!("names {name}, which matches no test"),
            )),
            None => Ok(()),
        })
}

fn unmatched_name<'g>(group: &'g Group, binaries: &[TestBinary]) -> Option<&'g str> {
    let Kind::Rust(selection) = &group.kind else {
        return None;
    };
    let tests: Vec<&str> = binaries
        .iter()
        .filter(|binary| binary.target.as_deref() == selection.target)
        .flat_map(|binary| binary.tests.iter().map(String::as_str))
        .collect();

    let is_unmatched = |prefix: &&str| !tests.iter().any(|test| test.starts_with(prefix));
    let combination = group.combinations.iter().copied().find(is_unmatched);
    selection.unmatched_name(&tests).or(combination)
}

fn row_error(group: &Group, problem: &str) -> io::Error {
    io::Error::other(format!(
        "the group {} {problem}: update {TABLE}",
        group.name
    ))
}

/// Returns a group with the defaults for each test module, and for each Python test file.
fn discover(root: &Path) -> io::Result<Vec<Group>> {
    let mut groups = Vec::new();
    for package in fs::read_dir(root.join("crates"))? {
        let mut names = file_stems(&package?.path().join("tests").join(selection::INTEGRATION))?;
        names.retain(|name| name != "main" && name != "support");
        groups.extend(names.iter().map(|name| group_table::module(name)));
    }

    for suite in [PYTHON_CLIENT, LANGUAGES] {
        let stems = file_stems(&root.join(suite.folder).join(suite.tests))?;
        let names = stems.iter().filter_map(|stem| stem.strip_prefix("test_"));
        groups.extend(names.map(|name| suite.file(name)));
    }
    Ok(groups)
}

/// Lists a folder without the extensions. A missing folder counts as empty.
fn file_stems(folder: &Path) -> io::Result<Vec<String>> {
    let mut stems = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry?.path();
        stems.extend(path.file_stem().map(|stem| stem.to_string_lossy().into()));
    }
    Ok(stems)
}

fn python_path(root: &Path, group: &Group) -> Option<PathBuf> {
    let Kind::Python(folder, args) = &group.kind else {
        return None;
    };
    Some(root.join(folder).join(args.first()?))
}

fn is_marked_long(root: &Path, group: &Group) -> bool {
    let source = python_path(root, group).and_then(|path| fs::read_to_string(path).ok());
    source.is_some_and(|source| source.contains("pytestmark = pytest.mark.long"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    fn names(groups: Vec<Group>) -> Vec<String> {
        let mut names: Vec<String> = groups.into_iter().map(|group| group.name).collect();
        names.sort();
        names
    }

    #[test]
    fn every_test_module_and_python_test_file_is_a_group() {
        let dir = tempfile::tempdir().unwrap();
        for file in [
            "crates/a/tests/integration/small.rs",
            "crates/a/tests/integration/big/mod.rs",
            "crates/a/tests/integration/support/mod.rs",
            "crates/a/tests/integration/main.rs",
            "clients/python/tests/test_a.py",
            "clients/python/tests/conftest.py",
        ] {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }

        let groups = discover(dir.path()).unwrap();

        assert_eq!(names(groups), ["big", "python/a", "small"]);
    }

    #[test]
    fn long_adds_the_groups_that_a_row_or_a_file_marks() {
        let [short, long] =
            [false, true].map(|long| names(all(&tree::root(), long, false).unwrap()));

        assert!(short.iter().all(|name| long.contains(name)));
        for name in ["mixed_fleet", "python/backends", "redis-8/sentinel"].map(String::from) {
            assert!(long.contains(&name) && !short.contains(&name), "{name}");
        }
    }

    #[test]
    fn invalid_row_is_an_error() {
        let row = group_table::module("a");

        for (rows, problem) in [
            (vec![row.clone(), row.clone()], "a has two rows"),
            (vec![row.in_part("b")], "a has the unknown part b"),
            (vec![PYTHON_CLIENT.file("missing")], "python/missing lacks"),
        ] {
            let error = check_rows(&tree::root(), &rows).unwrap_err();

            assert!(error.to_string().contains(problem), "{error}");
        }
    }

    #[test]
    fn name_without_a_test_is_an_error() {
        let error = check_names(&tree::root(), &[]).unwrap_err();

        assert!(error.to_string().contains("matches no test"), "{error}");
    }

    #[test]
    fn combination_must_match_a_test() {
        let row = group_table::module("a").combinations(&["a::first", "a::second"]);
        let binary = TestBinary {
            path: PathBuf::new(),
            package_dir: PathBuf::new(),
            target: Some(selection::INTEGRATION.into()),
            tests: vec!["a::first".into()],
            ignored: Vec::new(),
        };

        assert_eq!(unmatched_name(&row, &[binary]), Some("a::second"));
    }
}
