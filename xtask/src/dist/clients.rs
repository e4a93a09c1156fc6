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
    for stale in [&maven, &npm, &go]
        .into_iter()
        .filter(|folder| folder.exists())
    {
        fs::remove_dir_all(stale)?;
    }
    let staging = tempfile::tempdir()?;
    for licence in ["LICENSE-APACHE", "LICENSE-MIT", super::LICENCE_FILE] {
        fs::copy(docs_dir.join(licence), staging.path().join(licence))?;
    }
    let mut tarballs = Command::new("npm");
    tarballs.args(["run", "dist", "--"]).arg(npm);
    let mut modules = Command::new("go");
    modules
        .args(["run", "./pack", "-version", env!("CARGO_PKG_VERSION")])
        .arg(go);
    for (platform, binary) in binaries {
        let folder = staging.path().join(platform);
        fs::create_dir(&folder)?;
        fs::copy(binary, folder.join(binary.file_name().unwrap_or_default()))?;
        tarballs.arg(format!("{platform}={}", binary.display()));
        modules.arg(format!("{platform}={}", binary.display()));
    }
    must_run(modules.current_dir(root.join("clients/go/dev")))?;

    let mut jars = Command::new("mvn");
    jars.args([
        "--batch-mode",
        "--no-transfer-progress",
        "deploy",
        "-Dquick",
    ]);
    jars.arg(format!("-Ddist={}", maven.display()));
    jars.arg(format!("-Dleasehold.binaries={}", staging.path().display()));
    must_run(jars.current_dir(root.join("clients/java")))?;

    let node = root.join("clients/node");
    must_run(
        Command::new("npm")
            .args(["ci", "--no-audit", "--no-fund"])
            .current_dir(&node),
    )?;
    must_run(tarballs.current_dir(node))
}
