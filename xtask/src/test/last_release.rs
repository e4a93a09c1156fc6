//! Builds the binaries of earlier releases from the Git history, for the mixed-fleet tests.

use crate::cargo;
use crate::processes::succeed;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// Each release's environment variable for the tests, commit and Cargo options. Add new ones here.
const RELEASES: [(&str, &str, &[&str]); 3] = [
    ("LEASEHOLD_RELEASE_F572E2C", "f572e2c", &[]),
    ("LEASEHOLD_RELEASE_BEBB3F0", "bebb3f0", &["--all-features"]),
    ("LEASEHOLD_RELEASE_B25A8772", "b25a8772", &["--all-features"]),
];

/// Returns the variable and path of each release's binary, which is built once and then cached.
///
/// # Errors
/// Fails if a commit is missing from the history, or does not build.
pub fn programs(root: &Path) -> io::Result<Vec<(&'static str, PathBuf)>> {
    let built = |(variable, commit, options)| Ok((variable, program(root, commit, options)?));
    RELEASES.into_iter().map(built).collect()
}

fn program(root: &Path, commit: &str, options: &[&str]) -> io::Result<PathBuf> {
    let folder = root.join("target").join(format!("release-{commit}"));
    let program = folder.join("built/debug/leasehold");
    if program.is_file() {
        return Ok(program);
    }
    println!("building release {commit}");
    let (source, packed) = (folder.join("source"), folder.join("source.tar"));
    fs::create_dir_all(&source)?;
    let mut pack = Command::new("git");
    succeed(pack.args(["archive", "--output"]).arg(&packed).arg(commit).current_dir(root))?;
    succeed(Command::new("tar").arg("-xf").arg(&packed).arg("-C").arg(&source))?;
    let mut build = Command::new(cargo());
    build.args(["build", "--locked", "--package", "leasehold-cli", "--target-dir"]);
    succeed(build.arg(folder.join("built")).args(options).current_dir(&source))?;
    Ok(program)
}
