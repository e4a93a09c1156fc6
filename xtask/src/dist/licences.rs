//! Collects the licences of the CLI's dependencies, most of which must be distributed with it.

use crate::cargo;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// The name prefixes of licence files.
const PREFIXES: [&str; 6] = [
    "LICENSE",
    "LICENCE",
    "COPYING",
    "COPYRIGHT",
    "NOTICE",
    "UNLICENSE",
];

/// Returns each distinct licence text, headed by the crates that use it.
///
/// # Errors
/// Fails if Cargo fails or a licence cannot be read.
pub fn collect(root: &Path) -> io::Result<String> {
    // `cargo tree` says which crates the CLI uses, and `cargo metadata` where their sources are.
    let used = cargo_stdout(
        root,
        &[
            "tree",
            "--package",
            "leasehold-cli",
            "--all-features",
            "--target",
            "all",
            "--edges",
            "normal",
            "--prefix",
            "none",
        ],
    )?;
    let used: BTreeSet<String> = used.lines().filter_map(source_dir_name).collect();
    let metadata = cargo_stdout(root, &["metadata", "--format-version", "1"])?;
    // A dependency's sources are in the directory of its `manifest_path`, named NAME-VERSION.
    let manifests = metadata.split("\"manifest_path\":\"").skip(1);
    let mut crates_by_text: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for folder in manifests.filter_map(|rest| Path::new(rest.split('"').next()?).parent()) {
        let name = folder
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if used.contains(&name) {
            for text in read_licences(folder)? {
                crates_by_text.entry(text).or_default().insert(name.clone());
            }
        }
    }
    let entry = |(text, crates): (String, BTreeSet<String>)| {
        format_section(
            &crates.into_iter().collect::<Vec<String>>().join(", "),
            &text,
        )
    };
    Ok(crates_by_text.into_iter().map(entry).collect())
}

/// Returns the licences of the statically linked C libraries, which come with Zig.
///
/// # Errors
/// Fails if a licence cannot be read.
pub fn collect_system(zig_dir: &Path) -> io::Result<String> {
    let files = [
        ("musl", "lib/libc/musl/COPYRIGHT"),
        ("mingw-w64", "lib/libc/mingw/COPYING"),
        ("libunwind", "lib/libunwind/LICENSE.TXT"),
    ];
    let read = |(name, file)| {
        Ok(format_section(
            name,
            &fs::read_to_string(zig_dir.join(file))?,
        ))
    };
    files.into_iter().map(read).collect()
}

fn format_section(libraries: &str, text: &str) -> String {
    format!("{libraries}:\n\n{}\n\n{}\n\n", text.trim(), "-".repeat(80))
}

fn cargo_stdout(root: &Path, args: &[&str]) -> io::Result<String> {
    let output = Command::new(cargo())
        .args(args)
        .arg("--locked")
        .current_dir(root)
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).into_owned(),
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Converts a line of `cargo tree`, such as `axum v0.8.9`, to the name of the source directory.
fn source_dir_name(line: &str) -> Option<String> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let version = words.next()?;
    Some(format!("{name}-{}", version.strip_prefix('v')?))
}

fn read_licences(folder: &Path) -> io::Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_uppercase();
        if path.is_file() && PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            texts.push(String::from_utf8_lossy(&fs::read(path)?).into_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    #[test]
    fn shipped_dependencies_come_with_their_licences() {
        let text = collect(&tree::root()).unwrap();

        for (library, licence) in [("tokio-", "MIT"), ("ring-", "ISC"), ("rustls-", "Apache")] {
            assert!(text.lines().any(|line| line.contains(library)), "{library}");
            assert!(text.contains(licence), "{licence}");
        }
        assert!(
            !text.contains("proptest-"),
            "test dependencies must not be listed"
        );
    }
}
