//! The Python client's virtual environment, linters and wheel.

use crate::processes::must_run;
use crate::{cross, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The Python package's directory.
pub const PACKAGE_DIR: &str = "clients/python";

/// The virtual environment of the tests, in Cargo's target directory.
const DEV_TOOLS_DIR: &str = "python";

/// The file in a virtual environment that has the requirements of its last complete installation.
const STAMP_FILE: &str = "installed.txt";

/// The wheel's binary must run on glibc 2.17.
const MIN_GLIBC_MINOR: u32 = 17;

/// Returns the `bin` directory of the client's test and lint tools, and installs them if needed.
///
/// # Errors
/// Fails unless `python3` is 3.15 or newer and has `venv`.
pub fn dev_tools(root: &Path) -> io::Result<PathBuf> {
    install(root, DEV_TOOLS_DIR, &dev_requirements(root)?)
}

/// Returns true if [`dev_tools`] has nothing to install.
pub fn has_dev_tools(root: &Path) -> bool {
    let folder = tree::target(root).join(DEV_TOOLS_DIR);
    dev_requirements(root).is_ok_and(|packages| is_installed(&folder, &packages))
}

fn dev_requirements(root: &Path) -> io::Result<String> {
    fs::read_to_string(root.join(PACKAGE_DIR).join("requirements.txt"))
}

/// Creates a virtual environment in `target/` unless it is up to date. Returns its `bin` directory.
/// `packages` is a requirements file with hashes.
///
/// # Errors
/// Fails if `python3` or pip fails.
pub fn install(root: &Path, name: &str, packages: &str) -> io::Result<PathBuf> {
    let folder = tree::target(root).join(name);
    let bin_dir = folder.join("bin");
    if is_installed(&folder, packages) {
        return Ok(bin_dir);
    }
    println!("installing the packages of {}", folder.display());
    must_run(
        Command::new("python3")
            .args(["-m", "venv", "--clear"])
            .arg(&folder),
    )?;
    // The requirements become the stamp file only after pip has succeeded.
    let pending = folder.join("wanted.txt");
    fs::write(&pending, packages)?;
    let mut pip = Command::new(bin_dir.join("pip"));
    pip.args([
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--require-hashes",
    ]);
    must_run(pip.arg("--requirement").arg(&pending))?;
    fs::rename(pending, folder.join(STAMP_FILE))?;
    Ok(bin_dir)
}

fn is_installed(folder: &Path, packages: &str) -> bool {
    fs::read_to_string(folder.join(STAMP_FILE)).is_ok_and(|text| text == packages)
}

/// Checks the style and types of all Python files. Returns true if there are no findings.
///
/// # Errors
/// Fails if the tools cannot be installed or started.
pub fn lint(root: &Path) -> io::Result<bool> {
    let bin_dir = dev_tools(root)?;
    let folders = [
        ".",
        "../suites",
        "../crates/leasehold-bench/rivals",
        "../docs/build.py",
    ];
    let options = ["--no-cache", "--config", "python/pyproject.toml"];
    let mut passed = true;
    for subcommand in [&["format", "--check"][..], &["check"]] {
        let mut ruff = Command::new(bin_dir.join("ruff"));
        ruff.args(subcommand)
            .args(options)
            .args(folders)
            .current_dir(root.join("clients"));
        passed &= ruff.status()?.success();
    }
    for folder in [PACKAGE_DIR, "suites/windows"] {
        let mut mypy = Command::new(bin_dir.join("mypy"));
        mypy.arg("--cache-dir")
            .arg(tree::target(root).join("mypy").join(folder));
        passed &= mypy.current_dir(root.join(folder)).status()?.success();
    }
    Ok(passed)
}

/// Builds the wheel for the host's architecture, including the binary, in `target/wheel`.
///
/// # Errors
/// Fails if a build tool fails, or the binary needs a newer glibc.
pub fn build_wheel(root: &Path) -> io::Result<bool> {
    let arch = env::consts::ARCH;
    let triple = format!("{arch}-unknown-linux-gnu");
    let mut build = cross::cargo(root, "zigbuild", &format!("{triple}.2.{MIN_GLIBC_MINOR}"))?;
    must_run(build.args(cross::CLI_ARGS).args(["--profile", "dist"]))?;

    let target = tree::target(root);
    let binary = target.join(&triple).join("dist/leasehold");
    let glibc = newest_glibc(&fs::read(&binary)?);
    if glibc > MIN_GLIBC_MINOR {
        return Err(io::Error::other(format!(
            "the binary requires glibc 2.{glibc}"
        )));
    }
    let platform = format!("manylinux_2_{MIN_GLIBC_MINOR}_{arch}.manylinux2014_{arch}");
    pack(root, &binary, &platform, &target.join("wheel"))?;
    Ok(true)
}

/// Packs the Python package and `binary` into a wheel in `folder`, with the tags in `platform`.
///
/// # Errors
/// Fails if the tools cannot be installed, or Hatchling fails.
pub fn pack(root: &Path, binary: &Path, platform: &str, folder: &Path) -> io::Result<()> {
    let mut pack = Command::new(dev_tools(root)?.join("python"));
    pack.args([
        "-m",
        "hatchling",
        "build",
        "--target",
        "wheel",
        "--directory",
    ])
    .arg(folder);
    pack.env("LEASEHOLD_WHEEL_PROGRAM", binary)
        .env("LEASEHOLD_WHEEL_PLATFORM", platform);
    must_run(pack.current_dir(root.join(PACKAGE_DIR)))
}

/// Packs a wheel for this machine only. Unlike [`pack`], it needs none of the tools of the tests,
/// since pip fetches Hatchling by itself.
///
/// # Errors
/// Fails if pip fails.
pub fn pack_with_pip(root: &Path, binary: &Path, folder: &Path) -> io::Result<()> {
    let mut pip = Command::new("python3");
    pip.args(["-m", "pip", "wheel", "--no-deps", "--wheel-dir"]);
    pip.arg(folder).arg(root.join(PACKAGE_DIR));
    must_run(pip.env("LEASEHOLD_WHEEL_PROGRAM", binary))
}

/// Returns the highest minor version among the binary's symbol versions, such as `GLIBC_2.17`.
fn newest_glibc(binary: &[u8]) -> u32 {
    let prefix = b"GLIBC_2.";
    let versions = binary
        .windows(prefix.len() + 2)
        .filter(|text| text.starts_with(prefix));
    let minor = |text: &[u8]| {
        let digits = text[prefix.len()..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
    };
    versions.map(minor).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_glibc_version_is_found() {
        assert_eq!(
            newest_glibc(b"\0GLIBC_2.2.5\0GLIBC_2.17\0GLIBC_2.9\0GLIBC_PRIVATE\0"),
            17
        );
        assert_eq!(newest_glibc(b"static"), 0);
    }
}
