//! Builds the binaries of earlier releases from the Git history, for the mixed-fleet tests.

use crate::processes::must_run;
use crate::{cargo, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// Each release's environment variable for the tests, commit and Cargo options. Add new ones here.
const RELEASES: [(&str, &str, &[&str]); 4] = [
    ("LEASEHOLD_RELEASE_F572E2C", "f572e2c", &[]),
    ("LEASEHOLD_RELEASE_BEBB3F0", "bebb3f0", &["--all-features"]),
    (
        "LEASEHOLD_RELEASE_B25A8772",
        "b25a8772",
        &["--all-features"],
    ),
    (
        "LEASEHOLD_RELEASE_3C8D29FF",
        "3c8d29ff",
        &["--all-features"],
    ),
];

/// Returns the variable and path of each release's binary, which is built once and then cached.
///
/// # Errors
/// Fails if a commit is missing from the history, or does not build.
pub fn binaries(root: &Path) -> io::Result<Vec<(&'static str, PathBuf)>> {
    let entry = |(variable, commit, options)| Ok((variable, build_release(root, commit, options)?));
    RELEASES.into_iter().map(entry).collect()
}

fn build_release(root: &Path, commit: &str, options: &[&str]) -> io::Result<PathBuf> {
    let folder = tree::target(root).join(format!("release-{commit}"));
    let binary = folder.join("built/debug/leasehold");
    if binary.is_file() {
        return Ok(binary);
    }
    println!("building release {commit}");
    let source = folder.join("source");
    let archive = folder.join("source.tar");
    fs::create_dir_all(&source)?;
    let mut pack = Command::new("git");
    must_run(
        pack.args(["archive", "--output"])
            .arg(&archive)
            .arg(commit)
            .current_dir(root),
    )?;
    must_run(
        Command::new("tar")
            .arg("-xf")
            .arg(&archive)
            .arg("-C")
            .arg(&source),
    )?;
    let mut build = Command::new(cargo());
    build.args([
        "build",
        "--locked",
        "--package",
        "leasehold-cli",
        "--target-dir",
    ]);
    must_run(
        build
            .arg(folder.join("built"))
            .args(options)
            .current_dir(&source),
    )?;
    Ok(binary)
}
