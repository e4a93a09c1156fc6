//! Finds the servers and programs that the tests need, and installs the missing ones if it may.
//!
//! `catalog` has a *recipe* for each tool: a shell command that probes for it, and where it comes
//! from. `install` gets the missing tools through `apt` or `download`. A `Toolbox` is the result,
//! with which `cargo xtask test` sets up the environment of its tests.

mod apt;
mod catalog;
mod download;
mod install;

pub use leasehold_testkit::tool::Tool;

use catalog::{Origin, recipe};
use leasehold_testkit::tool::AVAILABLE_ENV;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

/// Debian installs servers here, but only root has it in `PATH`.
const SERVER_DIR: &str = "/usr/sbin";

/// What the machine has of the tools that were asked for.
#[derive(Clone, Debug, Default)]
pub struct Toolbox {
    /// Includes the installer of a missing download, if that is missing too.
    missing: BTreeSet<Tool>,
    /// The programs that we have downloaded.
    downloaded: BTreeMap<Tool, PathBuf>,
}

impl Toolbox {
    /// Finds the `wanted` tools, and installs those that are missing as far as the user can.
    pub fn provide(root: &Path, wanted: &BTreeSet<Tool>) -> Toolbox {
        let before = Toolbox::find(root, wanted);
        if before.missing.is_empty() {
            return before;
        }

        install::install_missing(root, &before);
        Toolbox::find(root, wanted)
    }

    fn find(root: &Path, wanted: &BTreeSet<Tool>) -> Toolbox {
        let mut toolbox = Toolbox::default();
        for tool in with_requirements(wanted.iter().copied()) {
            match recipe(tool).origin {
                Origin::Download(download) if download.package.is_downloaded(root) => {
                    let program = download.package.program(root);
                    toolbox
                        .downloaded
                        .extend(program.map(|program| (tool, program)));
                }
                _ if is_on_machine(tool) => {}
                Origin::Download(download) => {
                    let installer = download.package.installer();
                    toolbox.missing.insert(tool);
                    toolbox
                        .missing
                        .extend(Some(installer).filter(|tool| !is_on_machine(*tool)));
                }
                _ => drop(toolbox.missing.insert(tool)),
            }
        }
        toolbox
    }

    /// Returns those of `tools` and their requirements that the machine lacks.
    pub fn missing_of(&self, tools: &[Tool]) -> BTreeSet<Tool> {
        &with_requirements(tools.iter().copied()) & &self.missing
    }

    /// Lets `command` find `tools`, and tells its tests which of them they may use.
    ///
    /// # Errors
    /// Fails if a path cannot be a part of `PATH`.
    pub fn configure(&self, command: &mut Command, tools: &[Tool]) -> io::Result<()> {
        let tools = with_requirements(tools.iter().copied());
        let usable = tools
            .iter()
            .filter(|tool| self.missing_of(&[**tool]).is_empty());
        command.env(
            AVAILABLE_ENV,
            usable.map(|tool| tool.id()).collect::<Vec<_>>().join(","),
        );

        let mut folders = Vec::new();
        for (tool, program) in self
            .downloaded
            .iter()
            .filter(|(tool, _)| tools.contains(tool))
        {
            match recipe(*tool).variable {
                Some(variable) => drop(command.env(variable, program)),
                None => folders.extend(program.parent().map(Path::to_path_buf)),
            }
        }

        // The downloads come first in `PATH`, before the one that `command` has or would inherit.
        let own_path = command.get_envs().find(|(name, _)| *name == "PATH");
        let own_path = own_path.and_then(|(_, value)| value).map(OsString::from);
        folders.extend(search_path(own_path));
        command.env("PATH", env::join_paths(folders).map_err(io::Error::other)?);
        Ok(())
    }

    /// Returns the lines that say how to get the missing tools and then run `command` again. There
    /// are none if nothing is missing.
    pub fn remedy(&self, command: &str) -> Vec<String> {
        if self.missing.is_empty() {
            return Vec::new();
        }

        let mut lines = Vec::new();
        for recipe in self.missing.iter().copied().map(recipe) {
            match recipe.origin {
                Origin::Manual(remedy) => lines.push(format!("For {}, {remedy}.", recipe.name)),
                Origin::Download(download) if !download.package.exists_for_host() => {
                    lines.push(format!("{} has no build for this processor.", recipe.name));
                }
                _ => {}
            }
        }

        let packages = install::apt_packages(&self.missing).join(" ");
        let sudo = if rustix::process::geteuid().is_root() {
            ""
        } else {
            "sudo "
        };
        let install = format!("{sudo}apt-get install --no-install-recommends {packages}");
        lines.push(if packages.is_empty() {
            format!("Then run: {command}")
        } else if apt::is_present() {
            format!("To enable them, run: {sudo}apt-get update && {install} && {command}")
        } else {
            format!("Install what Debian calls {packages}, and run: {command}")
        });
        lines
    }
}

/// Returns the names of `tools`, for a message.
pub fn names(tools: &BTreeSet<Tool>) -> String {
    tools
        .iter()
        .map(|tool| recipe(*tool).name)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns `tools` with all that they require.
pub fn with_requirements(tools: impl IntoIterator<Item = Tool>) -> BTreeSet<Tool> {
    let mut all = BTreeSet::new();
    for tool in tools {
        all.insert(tool);
        all.extend(with_requirements(recipe(tool).requires.iter().copied()));
    }
    all
}

fn is_on_machine(tool: Tool) -> bool {
    let Some(probe) = recipe(tool).probe else {
        return false;
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", probe]).env(
        "PATH",
        env::join_paths(search_path(None)).unwrap_or_default(),
    );
    shell
        .stdin(Stdio::null())
        .output()
        .is_ok_and(|output| output.status.success())
}

/// Returns the directories of `path` or else of our own `PATH`, and that of Debian's servers.
fn search_path(path: Option<OsString>) -> Vec<PathBuf> {
    let path = path.or_else(|| env::var_os("PATH")).unwrap_or_default();
    env::split_paths(&path).chain([SERVER_DIR.into()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(command: &Command, name: &str) -> Option<String> {
        let (_, value) = command.get_envs().find(|(key, _)| *key == name)?;
        Some(value?.to_string_lossy().into_owned())
    }

    #[test]
    fn tool_is_unusable_without_its_requirements() {
        let toolbox = Toolbox {
            missing: [Tool::Curl].into(),
            ..Toolbox::default()
        };
        let mut command = Command::new("true");

        toolbox
            .configure(&mut command, &[Tool::Redis, Tool::Kubernetes])
            .unwrap();

        assert_eq!(toolbox.missing_of(&[Tool::Kubernetes]), [Tool::Curl].into());
        assert_eq!(variable(&command, AVAILABLE_ENV).unwrap(), "Redis,Openssl");
    }

    #[test]
    fn command_gets_only_the_downloads_that_it_asks_for() {
        let downloaded = [
            (Tool::Minio, "/m/bin/minio".into()),
            (Tool::Redis8, "/r/redis".into()),
        ];
        let toolbox = Toolbox {
            downloaded: downloaded.into(),
            ..Toolbox::default()
        };
        let mut minio = Command::new("true");
        let mut redis = Command::new("true");

        toolbox
            .configure(&mut minio, &[Tool::Redis, Tool::Minio])
            .unwrap();
        toolbox.configure(&mut redis, &[Tool::Redis8]).unwrap();

        assert!(variable(&minio, "PATH").unwrap().starts_with("/m/bin:"));
        assert_eq!(variable(&minio, "LEASEHOLD_REDIS_SERVER"), None);
        assert!(!variable(&redis, "PATH").unwrap().contains("/m/bin"));
        assert_eq!(
            variable(&redis, "LEASEHOLD_REDIS_SERVER").unwrap(),
            "/r/redis"
        );
    }

    #[test]
    fn remedy_names_all_packages_in_one_command() {
        let missing = [Tool::Redis, Tool::Etcd, Tool::Go];
        let toolbox = Toolbox {
            missing: missing.into(),
            ..Toolbox::default()
        };

        let lines = toolbox.remedy("cargo xtask test");

        assert_eq!(lines.len(), 2, "{lines:?}");
        assert_eq!(lines[0], "For Go, install Go 1.27.");
        assert!(
            lines[1].contains("redis-server etcd-server etcd-client"),
            "{lines:?}"
        );
        assert!(lines[1].ends_with("cargo xtask test"), "{lines:?}");
        assert!(Toolbox::default().remedy("cargo xtask test").is_empty());
    }
}
