//! Builds the Java, Node.js and Go packages that contain the `leasehold` binary.

use crate::processes::must_run;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// Writes a Maven repository to `maven`, the npm tarballs to `npm` and a Go module proxy to `go`,
/// all in `folder`. `binaries` has one binary per platform, and `docs_dir` contains the licences.
pub fn pack(
    root: &Path,
    binaries: &[(String, PathBuf)],
    docs_dir: &Path,
    folder: &Path,
) -> io::Result<()> {
    let [maven, npm, go] = ["maven", "npm", "go"].map(|name| folder.join(name));
    for stale in [&maven, &npm, &go] {
        remove_folder(stale)?;
    }

    pack_go(root, binaries, &go)?;
    pack_java(root, binaries, docs_dir, &maven)?;
    pack_node(root, binaries, &npm)
}

/// Removes the output of an earlier run, if there is any.
pub fn remove_folder(folder: &Path) -> io::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(())
}

/// Writes a Go module proxy to `folder`.
pub fn pack_go(root: &Path, binaries: &[(String, PathBuf)], folder: &Path) -> io::Result<()> {
    let mut modules = Command::new("go");
    modules.args(["run", "./pack", "-version", env!("CARGO_PKG_VERSION")]);
    modules.arg(folder).args(binary_args(binaries));
    must_run(modules.current_dir(root.join("clients/go/dev")))
}

/// Writes a Maven repository to `folder`.
pub fn pack_java(
    root: &Path,
    binaries: &[(String, PathBuf)],
    licences_dir: &Path,
    folder: &Path,
) -> io::Result<()> {
    let staging = tempfile::tempdir()?;
    super::copy_licences(licences_dir, staging.path())?;
    for (platform, binary) in binaries {
        let folder = staging.path().join(platform);
        fs::create_dir(&folder)?;
        fs::copy(binary, folder.join(binary.file_name().unwrap_or_default()))?;
    }

    let mut jars = Command::new("mvn");
    jars.args([
        "--batch-mode",
        "--no-transfer-progress",
        "deploy",
        "-Dquick",
    ]);
    jars.arg(format!("-Ddist={}", folder.display()));
    jars.arg(format!("-Dleasehold.binaries={}", staging.path().display()));
    must_run(jars.current_dir(root.join("clients/java")))
}

/// Writes the npm tarballs to `folder`.
pub fn pack_node(root: &Path, binaries: &[(String, PathBuf)], folder: &Path) -> io::Result<()> {
    let node = root.join("clients/node");
    must_run(
        Command::new("npm")
            .args(["ci", "--no-audit", "--no-fund"])
            .current_dir(&node),
    )?;

    let mut tarballs = Command::new("npm");
    tarballs.args(["run", "dist", "--"]).arg(folder);
    must_run(tarballs.args(binary_args(binaries)).current_dir(node))
}

fn binary_args(binaries: &[(String, PathBuf)]) -> impl Iterator<Item = String> {
    binaries
        .iter()
        .map(|(platform, binary)| format!("{platform}={}", binary.display()))
}
