//! `cargo xtask release`: writes a release's version and owner into the files of the checkout.

pub mod notes;
pub mod owner;
mod version;

use crate::processes::must_run;
use crate::tree::{self, TextFile};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// What to change.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true)]
pub struct ReleaseOptions {
    /// The new version, such as 1.2.0 or 1.2.0-rc.1.
    #[arg(long, value_parser = version::parse)]
    pub version: Option<String>,
    /// The GitHub user or organization that has the repository, in its exact spelling.
    #[arg(long, value_name = "ACCOUNT", value_parser = owner::parse)]
    pub owner: Option<String>,
}

/// Changes the files that Git tracks, and commits nothing.
///
/// # Errors
/// Fails without a change if the version is lower than the current one, if a manifest lacks the
/// current version, or if an owner is given and Go is missing. Also fails on an I/O error.
pub fn run(root: &Path, options: &ReleaseOptions) -> io::Result<()> {
    let before = tree::tracked_text_files(root)?;
    let mut files = before.clone();
    if let Some(version) = &options.version {
        version::set(&mut files, version, &today()?)?;
    }
    if let Some(owner) = &options.owner {
        require_go()?;
        owner::set(&mut files, owner)?;
    }

    let mut changed = 0;
    for (old, new) in before.iter().zip(&files) {
        if old.text != new.text {
            fs::write(root.join(&new.path), &new.text)?;
            changed += 1;
        }
    }
    if options.owner.is_some() {
        format_go(root, &files)?;
    }

    println!("changed {changed} files; review them with `git diff`");
    Ok(())
}

/// Returns the date in UTC, such as `2027-01-31`.
fn today() -> io::Result<String> {
    let output = Command::new("date").args(["-u", "+%F"]).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "`date` ended with {}",
            output.status
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

fn require_go() -> io::Result<()> {
    for program in ["go", "gofmt"] {
        if Command::new(program).arg("-h").output().is_err() {
            return Err(io::Error::other(format!(
                "--owner needs `{program}` to sort the Go client's imports: install Go"
            )));
        }
    }
    Ok(())
}

/// Go sorts imports and requirements by their paths, which contain the owner.
fn format_go(root: &Path, files: &[TextFile]) -> io::Result<()> {
    must_run(Command::new("gofmt").arg("-w").arg(root.join("clients/go")))?;

    for module in files.iter().filter(|file| file.ends_with("/go.mod")) {
        let mut format = Command::new("go");
        format.args(["mod", "edit", "-fmt", &module.path]);
        must_run(format.current_dir(root))?;
    }
    Ok(())
}

/// Returns a string in the workspace's `Cargo.toml`, such as its `version`.
fn workspace_field(files: &[TextFile], key: &str) -> io::Result<String> {
    let prefix = format!("{key} = \"");
    files
        .iter()
        .filter(|file| file.path == "Cargo.toml")
        .flat_map(|file| file.text.lines())
        .find_map(|line| line.strip_prefix(&prefix)?.strip_suffix('"'))
        .map(String::from)
        .ok_or_else(|| io::Error::other(format!("Cargo.toml has no {key}")))
}
