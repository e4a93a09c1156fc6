//! The Python client's virtual environment, linters and wheel.

use crate::processes::succeed;
use crate::{cross, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The Python package's directory.
pub const PACKAGE: &str = "clients/python";

/// The wheel's binary must run on glibc 2.17.
const GLIBC: u32 = 17;

/// Returns the `bin` directory of the client's test and lint tools, and installs them if needed.
///
/// # Errors
/// Fails unless `python3` is 3.11 or newer and has `venv`.
pub fn environment(root: &Path) -> io::Result<PathBuf> {
    let packages = fs::read_to_string(root.join(PACKAGE).join("requirements.txt"))?;
    install(root, "python", &packages)
}

/// Creates a virtual environment in `target/` unless it is up to date. Returns its `bin` directory.
///
/// # Errors
/// Fails if `python3` or pip fails.
pub fn install(root: &Path, name: &str, packages: &str) -> io::Result<PathBuf> {
    let folder = tree::target(root).join(name);
    let programs = folder.join("bin");
    let installed = folder.join("installed.txt");
    if fs::read_to_string(&installed).is_ok_and(|installed| installed == packages) {
        return Ok(programs);
    }
    println!("installing the packages of {}", folder.display());
    succeed(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&folder))?;
    let wanted = folder.join("wanted.txt");
    fs::write(&wanted, packages)?;
    succeed(Command::new(programs.join("pip")).args(["install", "--quiet", "-r"]).arg(&wanted))?;
    fs::rename(wanted, installed)?;
    Ok(programs)
}

/// Checks the style and types of all Python files. Returns true if there are no findings.
///
/// # Errors
/// Fails if the tools cannot be installed or started.
pub fn lint(root: &Path) -> io::Result<bool> {
    let programs = environment(root)?;
    let folders = [".", "../crates/leasehold-bench/rivals", "../chaos", "../docs/build.py"];
    let style = ["--no-cache", "--config", "python/pyproject.toml"];
    let mut tidy = true;
    for verb in [&["format", "--check"][..], &["check"]] {
        let mut ruff = Command::new(programs.join("ruff"));
        ruff.args(verb).args(style).args(folders).current_dir(root.join("clients"));
        tidy &= ruff.status()?.success();
    }
    for folder in [PACKAGE, "clients/windows"] {
        let mut mypy = Command::new(programs.join("mypy"));
        mypy.arg("--cache-dir").arg(tree::target(root).join("mypy").join(folder));
        tidy &= mypy.current_dir(root.join(folder)).status()?.success();
    }
    Ok(tidy)
}

/// Builds the wheel for the host's architecture, including the binary, in `target/wheel`.
///
/// # Errors
/// Fails if a build tool fails, or the binary needs a newer glibc.
pub fn wheel(root: &Path) -> io::Result<bool> {
    let architecture = env::consts::ARCH;
    let system = format!("{architecture}-unknown-linux-gnu");
    let mut build = cross::cargo(root, "zigbuild", &format!("{system}.2.{GLIBC}"))?;
    succeed(build.args(cross::PROGRAM).args(["--profile", "dist"]))?;

    let target = tree::target(root);
    let program = target.join(&system).join("dist/leasehold");
    let glibc = newest_glibc(&fs::read(&program)?);
    if glibc > GLIBC {
        return Err(io::Error::other(format!("the binary requires glibc 2.{glibc}")));
    }
    let platform = format!("manylinux_2_{GLIBC}_{architecture}.manylinux2014_{architecture}");
    pack(root, &program, &platform, &target.join("wheel"))?;
    Ok(true)
}

/// Packs the Python package and `binary` into a wheel in `folder`, with the tags in `platform`.
///
/// # Errors
/// Fails if the tools cannot be installed, or Hatchling fails.
pub fn pack(root: &Path, program: &Path, platform: &str, folder: &Path) -> io::Result<()> {
    let mut pack = Command::new(environment(root)?.join("python"));
    pack.args(["-m", "hatchling", "build", "--target", "wheel", "--directory"]).arg(folder);
    pack.env("LEASEHOLD_WHEEL_PROGRAM", program).env("LEASEHOLD_WHEEL_PLATFORM", platform);
    succeed(pack.current_dir(root.join(PACKAGE)))
}

/// Returns the highest minor version among the binary's symbol versions, such as `GLIBC_2.17`.
fn newest_glibc(program: &[u8]) -> u32 {
    let mark = b"GLIBC_2.";
    let versions = program.windows(mark.len() + 2).filter(|text| text.starts_with(mark));
    let minor = |text: &[u8]| {
        let digits = text[mark.len()..].iter().take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
    };
    versions.map(minor).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_glibc_that_a_program_names_is_found() {
        assert_eq!(newest_glibc(b"\0GLIBC_2.2.5\0GLIBC_2.17\0GLIBC_2.9\0GLIBC_PRIVATE\0"), 17);
        assert_eq!(newest_glibc(b"static"), 0);
    }
}
