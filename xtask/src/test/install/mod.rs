//! Installs the CLI and the libraries as users do, outside of the checkout, and smoke-tests them.

use crate::docs::{self, Check};
use crate::{processes, python, tree};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

const INSTALL_TIMEOUT: Duration = Duration::from_hours(1);

/// An installation method: its name, and a script that runs in an empty directory. `$SOURCE` is the
/// checkout's URL, from which Cargo takes the last commit.
type Method = (&'static str, &'static str);

/// The only method that neither compiles nor downloads anything.
pub const WHEEL: Method = ("pip install", include_str!("pip.sh"));

/// These methods recompile our crates, but reuse most dependencies.
pub const FROM_GIT: [Method; 2] = [
    ("cargo install --git", include_str!("program.sh")),
    ("cargo add --git", include_str!("library.sh")),
];

/// Except for the wheel, these methods also recompile the dependencies.
pub const PACKAGES: [Method; 3] = [
    WHEEL,
    ("cargo package", include_str!("packages.sh")),
    ("pip install git", include_str!("pip_git.sh")),
];

/// These methods follow what `cargo xtask dist PACKAGE` prints, with the binary that the last of
/// [`PACKAGES`] has compiled. Node.js and Go then install again from the project's own files, as a
/// team's CI does.
pub const FROM_DIST: [Method; 3] = [
    (
        "dist python",
        concat!(include_str!("dist.sh"), include_str!("dist_python.sh")),
    ),
    (
        "dist node",
        concat!(include_str!("dist.sh"), include_str!("dist_node.sh")),
    ),
    (
        "dist go",
        concat!(include_str!("dist.sh"), include_str!("dist_go.sh")),
    ),
];

/// Tests each method in `temp_dir`. The wheel contains the debug binary, which is already built.
///
/// # Errors
/// Fails on an I/O error, or if the wheel cannot be packed.
pub fn check(root: &Path, temp_dir: &Path, methods: &[Method]) -> io::Result<Vec<Check>> {
    let home = temp_dir.join("install");
    let target = tree::target(root);
    if methods.contains(&WHEEL) {
        let platform = format!("linux_{}", std::env::consts::ARCH);
        python::pack(
            root,
            &tree::debug_cli(root),
            &platform,
            &home.join("wheels"),
        )?;
    }
    let mut checks = Vec::new();
    for &(name, script) in methods {
        let folder = home.join(name.replace(' ', "-"));
        fs::create_dir_all(&folder)?;
        let mut command = Command::new("bash");
        command
            .args(["-euc", script])
            .current_dir(&folder)
            .envs(docs::toolchain_homes());
        command.env("HOME", &home).env("TMPDIR", &home);
        processes::isolate_build_output(&mut command, &target);
        command
            .env("XTASK", target.join("debug/xtask"))
            .env("CHECKOUT", root)
            .env("SOURCE", format!("file://{}", root.display()));
        command
            .env_remove("LEASEHOLD_URL")
            .env_remove("LEASEHOLD_AGENT")
            .env_remove("KUBERNETES_SERVICE_HOST")
            .env_remove("XDG_STATE_HOME");
        let (outcome, leaked) = processes::run(&mut command, INSTALL_TIMEOUT, &home)?;
        let failure = if outcome.success() {
            leaked
                .first()
                .map(|process| format!("left {} running", process.command))
        } else {
            Some(format!(
                "failed with {:?}{}",
                outcome.status,
                outcome.tail()
            ))
        };
        checks.push(Check {
            name: name.into(),
            failure,
        });
    }
    Ok(checks)
}
