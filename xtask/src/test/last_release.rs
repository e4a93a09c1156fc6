//! Provides the sources and binaries of earlier releases from the Git history.

use crate::processes::must_run;
use crate::{cargo, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The version and commit of each release that has the CLI. Add new ones here.
const RELEASES: [(&str, &str); 11] = [
    ("0.1.0-pre", "f572e2c"),
    ("0.1.0", "bebb3f0"),
    ("0.2.0", "b25a8772"),
    ("0.3.0", "3c8d29ff"),
    ("0.4.0", "b395537d"),
    ("0.5.0", "91735851"),
    ("0.6.0", "3511202b"),
    ("0.7.0", "5a8875e9"),
    ("0.8.0", "23ce09a3"),
    ("0.9.0", "b38af8c6"),
    ("0.10.0", "e188ece7"),
];

/// Returns the variable and path of each release's binary, which is built once and then cached.
///
/// # Errors
/// Fails if a commit is missing from the history, or does not build.
pub fn binaries(root: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let folder = tree::target(root).join("releases");

    let mut binaries = Vec::new();
    for (version, commit) in RELEASES {
        let binary = folder.join("bin").join(commit).join("leasehold");
        if !binary.is_file() {
            println!("building release {version} ({commit})");
            build_release(root, commit, None, &binary)?;
        }
        binaries.push((
            format!("LEASEHOLD_RELEASE_{}", commit.to_uppercase()),
            binary,
        ));
    }
    Ok(binaries)
}

/// Returns the last release's binary in an optimized `profile`, which is built once and then cached.
///
/// # Errors
/// Fails if its commit is missing from the history, or does not build.
pub fn latest_binary(root: &Path, profile: &str) -> io::Result<PathBuf> {
    let [.., (version, commit)] = RELEASES;
    let folder = tree::target(root).join("releases").join(profile);

    let binary = folder.join(commit).join("leasehold");
    if !binary.is_file() {
        println!("building release {version} ({commit})");
        build_release(root, commit, Some(profile), &binary)?;
    }
    Ok(binary)
}

/// Writes the source of the last release to `folder`.
///
/// # Errors
/// Fails if its commit is missing from the history.
pub fn unpack_latest(root: &Path, folder: &Path) -> io::Result<()> {
    let [.., (_, commit)] = RELEASES;
    fs::create_dir_all(folder)?;
    unpack(root, commit, folder)
}

/// Without a `profile`, this is a debug build with all features.
fn build_release(
    root: &Path,
    commit: &str,
    profile: Option<&str>,
    binary: &Path,
) -> io::Result<()> {
    let source = tempfile::tempdir()?;
    unpack(root, commit, source.path())?;

    // All releases share this, so that a dependency which has not changed is compiled once.
    let target = tree::target(root).join("releases/build");
    let mut build = Command::new(cargo());
    build.args(["build", "--locked", "--package", "leasehold-cli"]);
    build.arg("--target-dir").arg(&target);
    match profile {
        Some(profile) => build.args(["--profile", profile]),
        None => build.arg("--all-features"),
    };
    must_run(build.env("CARGO_INCREMENTAL", "0").current_dir(&source))?;

    fs::create_dir_all(binary.parent().expect("the binary is in a folder"))?;
    let output = target.join(profile.unwrap_or("debug"));
    fs::rename(output.join("leasehold"), binary)
}

fn unpack(root: &Path, commit: &str, folder: &Path) -> io::Result<()> {
    let archive = folder.join("source.tar");
    let mut pack = Command::new("git");
    pack.args(["archive", "--output"]).arg(&archive).arg(commit);
    must_run(pack.current_dir(root))?;

    // With their old timestamps, Cargo would take the files for those of the previous build.
    let mut unpack = Command::new("tar");
    unpack.args(["--touch", "-xf"]).arg(&archive);
    must_run(unpack.current_dir(folder))
}
