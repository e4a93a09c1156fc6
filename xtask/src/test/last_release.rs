//! Provides the source and the binaries of the last release from the Git history.

use crate::processes::must_run;
use crate::{cargo, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

const VERSION: &str = "0.12.0";
const COMMIT: &str = "5b5beb6b";

/// The variable in which tests get the path of the last release's binary.
pub const BINARY_VARIABLE: &str = "LEASEHOLD_LAST_RELEASE";

/// Returns the last release's debug binary with all features, which is built once and then cached.
///
/// # Errors
/// Fails if its commit is missing from the history, or does not build.
pub fn debug_binary(root: &Path) -> io::Result<PathBuf> {
    cached_binary(root, "debug", &["--all-features"])
}

/// Returns the last release's binary in an optimized `profile`, which is built once and then cached.
///
/// # Errors
/// Fails if its commit is missing from the history, or does not build.
pub fn optimized_binary(root: &Path, profile: &str) -> io::Result<PathBuf> {
    cached_binary(root, profile, &["--profile", profile])
}

/// Writes the source of the last release to `folder`.
///
/// # Errors
/// Fails if its commit is missing from the history.
pub fn unpack_latest(root: &Path, folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;

    let archive = folder.join("source.tar");
    let mut pack = Command::new("git");
    pack.args(["archive", "--output"]).arg(&archive).arg(COMMIT);
    must_run(pack.current_dir(root))?;

    // With their old timestamps, Cargo would take the files for those of the previous build.
    let mut unpack = Command::new("tar");
    unpack.args(["--touch", "-xf"]).arg(&archive);
    must_run(unpack.current_dir(folder))
}

/// `output_folder` is where Cargo puts a binary that it has built with these `options`.
fn cached_binary(root: &Path, output_folder: &str, options: &[&str]) -> io::Result<PathBuf> {
    let releases = tree::target(root).join("releases");
    let cache = releases.join(output_folder).join(COMMIT);
    let binary = cache.join("leasehold");
    if binary.is_file() {
        return Ok(binary);
    }

    println!("building release {VERSION} ({COMMIT})");
    let source = tempfile::tempdir()?;
    unpack_latest(root, source.path())?;

    let target = releases.join("build");
    let mut build = Command::new(cargo());
    build.args(["build", "--locked", "--package", "leasehold-cli"]);
    build.args(options).arg("--target-dir").arg(&target);
    must_run(build.env("CARGO_INCREMENTAL", "0").current_dir(&source))?;

    fs::create_dir_all(cache)?;
    fs::rename(target.join(output_folder).join("leasehold"), &binary)?;
    Ok(binary)
}
