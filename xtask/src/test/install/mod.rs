//! Installs the CLI and the libraries as users do, outside of the checkout, and smoke-tests them.

use crate::docs::{self, Check};
use crate::{processes, python, tree};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

const WAY_MAX: Duration = Duration::from_secs(60 * 60);

/// An installation method: its name, and a script that runs in an empty directory. `$SOURCE` is the
/// checkout's URL, from which Cargo takes the last commit.
type Way = (&'static str, &'static str);

/// The only method that compiles nothing.
pub const WHEEL: Way = ("pip install", include_str!("pip.sh"));

/// These methods recompile our crates, but reuse most dependencies.
pub const FROM_GIT: [Way; 2] = [
    ("cargo install --git", include_str!("program.sh")),
    ("cargo add --git", include_str!("library.sh")),
];

/// Except for the wheel, these methods also recompile the dependencies.
pub const PACKAGES: [Way; 3] = [
    WHEEL,
    ("cargo package", include_str!("packages.sh")),
    ("pip install git", include_str!("pip_git.sh")),
];

/// Tests each method in `temp_dir`. The wheel contains the debug binary, which is already built.
///
/// # Errors
/// Fails on an I/O error, or if the wheel cannot be packed.
pub fn check(root: &Path, place: &Path, ways: &[Way]) -> io::Result<Vec<Check>> {
    let place = place.join("install");
    let target = tree::target(root);
    if ways.contains(&WHEEL) {
        let platform = format!("linux_{}", std::env::consts::ARCH);
        python::pack(root, &tree::program(root), &platform, &place.join("wheels"))?;
    }
    let mut checks = Vec::new();
    for &(way, script) in ways {
        let folder = place.join(way.replace(' ', "-"));
        fs::create_dir_all(&folder)?;
        let mut command = Command::new("bash");
        command.args(["-euc", script]).current_dir(&folder).envs(docs::homes());
        command.env("HOME", &place).env("TMPDIR", &place);
        processes::build_aside(&mut command, &target);
        command.env("CHECKOUT", root).env("SOURCE", format!("file://{}", root.display()));
        command.env_remove("LEASEHOLD_URL").env_remove("XDG_STATE_HOME");
        let (outcome, left) = processes::run(&mut command, WAY_MAX, &place)?;
        let wrong = if outcome.success() {
            left.first().map(|process| format!("left {} running", process.what))
        } else {
            Some(format!("failed with {:?}{}", outcome.status, outcome.tail()))
        };
        checks.push(Check { what: way.into(), wrong });
    }
    Ok(checks)
}
