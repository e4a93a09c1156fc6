//! Installs Debian packages, as root or with sudo.

use std::io;
use std::process::{Command, Stdio};

/// `apt-get`, run with the privileges of root.
pub struct Apt {
    needs_sudo: bool,
}

impl Apt {
    /// Returns `None` if the machine has no `apt-get`, or the user cannot become root. A password
    /// is an option only if `may_prompt`.
    pub fn find(may_prompt: bool) -> Option<Apt> {
        if !is_present() {
            return None;
        }
        if rustix::process::geteuid().is_root() {
            return Some(Apt { needs_sudo: false });
        }
        may_use_sudo(may_prompt).then_some(Apt { needs_sudo: true })
    }

    /// Updates the package lists. A source that fails is no error, since the others may suffice.
    pub fn update(&self) {
        let _ = self.command().args(["-qq", "update"]).status();
    }

    /// Returns true if the distribution offers all of `packages`.
    pub fn offers(&self, packages: &[&str]) -> bool {
        dry_run(packages).is_some()
    }

    /// Returns apt's own sentences about the number and the size of the packages to install.
    pub fn describe(&self, packages: &[&str]) -> Vec<String> {
        size_lines(&dry_run(packages).unwrap_or_default())
    }

    /// Installs `packages` without further questions.
    ///
    /// # Errors
    /// Fails if `apt-get` does.
    pub fn install(&self, packages: &[&str]) -> io::Result<()> {
        let mut command = self.command();
        command
            .args(["-qq", "install", "--yes", "--no-install-recommends"])
            .args(packages);

        let status = command.status()?;
        if status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "apt-get install failed ({status})"
        )))
    }

    fn command(&self) -> Command {
        let mut command = Command::new(if self.needs_sudo { "sudo" } else { "env" });
        if self.needs_sudo {
            command.arg("env");
        }
        command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get"]);
        command
            .args(["-o", "DPkg::Lock::Timeout=120"])
            .stdin(Stdio::null());
        command
    }
}

/// Returns true if this is Debian or a distribution that derives from it.
pub fn is_present() -> bool {
    Command::new("apt-get").arg("--version").output().is_ok()
}

fn may_use_sudo(may_prompt: bool) -> bool {
    let sudo = |argument| {
        Command::new("sudo")
            .args(["-n", argument])
            .env("LC_ALL", "C")
            .output()
    };
    if sudo("true").is_ok_and(|output| output.status.success()) {
        return true;
    }

    // Only `-v` distinguishes a user who needs a password from one who may not use sudo at all.
    let needs_password = sudo("-v").is_ok_and(|output| {
        String::from_utf8_lossy(&output.stderr).contains("a password is required")
    });
    may_prompt && needs_password
}

/// Returns what `apt-get` says it would do, or `None` if it cannot install `packages`.
fn dry_run(packages: &[&str]) -> Option<String> {
    let mut command = Command::new("apt-get");
    command
        .args([
            "install",
            "--print-uris",
            "--yes",
            "--no-install-recommends",
        ])
        .args(packages);

    let output = command
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn size_lines(dry_run: &str) -> Vec<String> {
    let marks = ["newly installed", "Need to get", "After this operation"];
    let lines = dry_run
        .lines()
        .filter(|line| marks.iter().any(|mark| line.contains(mark)));
    lines.map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_number_and_size_of_packages() {
        let dry_run = "The following NEW packages will be installed:\n  lua5.4\n\
            0 upgraded, 1 newly installed, 0 to remove and 9 not upgraded.\n\
            Need to get 114 kB of archives.\n\
            After this operation, 520 kB of additional disk space will be used.\n\
            'http://mirror.example/lua5.4.deb' lua5.4.deb 114000\n";

        let lines = size_lines(dry_run);

        assert_eq!(lines, dry_run.lines().skip(2).take(3).collect::<Vec<_>>());
    }
}
