//! Installs the program and the libraries as users do, outside of the checkout, and tries them.

use crate::docs::{self, Check};
use crate::{processes, python, tree};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

/// The timeout of one way: without `--long`, and with it.
const WAY_MAX: [Duration; 2] = [Duration::from_secs(20 * 60), Duration::from_secs(60 * 60)];

/// The ways to install, each in an empty folder. `$SOURCE` is the address of the checkout, of which
/// cargo takes the last commit.
const WAYS: [(&str, &str); 3] = [
    ("pip install", include_str!("pip.sh")),
    ("cargo install --git", include_str!("program.sh")),
    ("cargo add --git", include_str!("library.sh")),
];

/// The ways that build everything once more, so only `--long` tries them.
const LONG_WAYS: [(&str, &str); 2] = [
    ("cargo package", include_str!("packages.sh")),
    ("pip install git", include_str!("pip_git.sh")),
];

/// Tries every way in `place`. The wheel gets the debug program, which was built already.
///
/// # Errors
/// Errors of the file system, and of packing the wheel.
pub fn check_all(root: &Path, place: &Path, long: bool) -> io::Result<Vec<Check>> {
    let place = place.join("install");
    let target = tree::target(root);
    let platform = format!("linux_{}", std::env::consts::ARCH);
    python::pack(root, &tree::program(root), &platform, &place.join("wheels"))?;
    let mut checks = Vec::new();
    for (way, script) in WAYS.into_iter().chain(LONG_WAYS.into_iter().filter(|_| long)) {
        let folder = place.join(way.replace(' ', "-"));
        fs::create_dir_all(&folder)?;
        let mut command = Command::new("bash");
        command.args(["-euc", script]).current_dir(&folder).envs(docs::homes());
        command.env("HOME", &place).env("TMPDIR", &place);
        processes::build_aside(&mut command, &target);
        command.env("CHECKOUT", root).env("SOURCE", format!("file://{}", root.display()));
        command.env_remove("LEASEHOLD_URL").env_remove("XDG_STATE_HOME");
        let (outcome, left) = processes::run(&mut command, WAY_MAX[usize::from(long)], &place)?;
        let wrong = if outcome.success() {
            left.first().map(|process| format!("left {} running", process.what))
        } else {
            Some(format!("ended with {:?}{}", outcome.status, outcome.tail()))
        };
        checks.push(Check { what: way.into(), wrong });
    }
    Ok(checks)
}
