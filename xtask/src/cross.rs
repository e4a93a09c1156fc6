//! Cross-compiles and checks the code for other targets, with Zig as C compiler and linker.

use crate::processes::succeed;
use crate::{python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// The target of the Windows binary.
pub const WINDOWS: &str = "x86_64-pc-windows-gnu";

/// Cargo arguments that select the CLI as it is shipped.
pub const PROGRAM: [&str; 3] = ["--package", "leasehold-cli", "--all-features"];

/// Cargo arguments for the crates whose tests compile for Windows. The others need Unix servers.
pub const PORTABLE: [&str; 4] =
    ["-pleasehold-core", "-pleasehold", "-pleasehold-cli", "--all-features"];

const TOOLS: &str = "cargo-zigbuild==0.24.1\nziglang==0.17.1\n";

const SOURCE: &str = "lib/rustlib/src/rust/library";

/// Type-checks the CLI for macOS.
///
/// # Errors
/// Fails if the tools cannot be installed or started.
pub fn check_for_macos(root: &Path) -> io::Result<bool> {
    Ok(cargo(root, "check", "aarch64-apple-darwin")?.args(PROGRAM).status()?.success())
}

/// Runs Clippy for Windows on the library, the CLI and their tests.
///
/// # Errors
/// Fails if the tools cannot be installed or started.
pub fn lint_for_windows(root: &Path) -> io::Result<bool> {
    let mut clippy = cargo(root, "clippy", WINDOWS)?;
    Ok(clippy.args(PORTABLE).args(["--all-targets", "--", "-D", "warnings"]).status()?.success())
}

/// Returns a Cargo command for `target`, which may have a glibc version as a suffix.
///
/// # Errors
/// Fails if the tools or the standard library cannot be installed.
pub fn cargo(root: &Path, verb: &str, target: &str) -> io::Result<Command> {
    let tools = python::install(root, "zig", TOOLS)?;
    let mut command = Command::new(tools.join("cargo-zigbuild"));
    command.args([verb, "--locked", "--target", target]).current_dir(root);
    let others = env::var_os("PATH").unwrap_or_default();
    let path = std::iter::once(tools).chain(env::split_paths(&others));
    command.env("PATH", env::join_paths(path).map_err(io::Error::other)?);

    let target = target.split('.').next().unwrap_or(target);
    if let Some(source) = library_source(root, target)? {
        // Both the option and the variable are unstable Cargo features.
        command.args(["-Z", "build-std=std,panic_unwind"]).env("RUSTC_BOOTSTRAP", "1");
        command.env("__CARGO_TESTS_ONLY_SRC_ROOT", source);
        if target.ends_with("musl") {
            // Zig also provides the C startup files, which the toolchain lacks.
            let name = target.replace('-', "_").to_uppercase();
            command.env(format!("CARGO_TARGET_{name}_RUSTFLAGS"), "-C link-self-contained=no");
        }
    }
    Ok(command)
}

/// Returns the source from which Cargo must build the standard library for `target`, or `None` if
/// the toolchain has a prebuilt one, possibly after `rustup target add`.
fn library_source(root: &Path, target: &str) -> io::Result<Option<PathBuf>> {
    let sysroot = PathBuf::from(printed(Command::new("rustc").args(["--print", "sysroot"]))?);
    if sysroot.join("lib/rustlib").join(target).is_dir() {
        return Ok(None);
    }
    let version = printed(Command::new("rustc").arg("--version"))?;
    let version = version.split(' ').nth(1).unwrap_or_default();
    let downloaded = tree::target(root).join(format!("rust-src-{version}"));
    if let Some(has) = [&sysroot, &downloaded].into_iter().find(|it| it.join(SOURCE).is_dir()) {
        return Ok(Some(has.join(SOURCE)));
    }
    // The other tools also come from conda-forge, so no additional registry is needed.
    let mut create = Command::new("micromamba");
    create.args(["create", "--yes", "--quiet", "--no-deps", "--prefix"]).arg(&downloaded);
    if succeed(create.args(["--channel", "conda-forge", &format!("rust-src={version}")])).is_ok() {
        return Ok(Some(downloaded.join(SOURCE)));
    }
    succeed(Command::new("rustup").args(["target", "add", target])).map_err(|error| {
        let why = "the toolchain has neither the standard library for this target nor its source";
        io::Error::other(format!("{error}; {why}"))
    })?;
    Ok(None)
}

/// Returns Zig's directory, which also has the C libraries that it links.
///
/// # Errors
/// Fails if Zig cannot be installed.
pub fn zig(root: &Path) -> io::Result<PathBuf> {
    let mut python = Command::new(python::install(root, "zig", TOOLS)?.join("python"));
    Ok(printed(python.args(["-c", "import ziglang; print(ziglang.__path__[0])"]))?.into())
}

fn printed(command: &mut Command) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&command.output()?.stdout).trim().to_owned())
}
