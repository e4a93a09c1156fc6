//! Cross-compiles and checks the code for other targets, with Zig as C compiler and linker.

use crate::processes::must_run;
use crate::{python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// The target of the Windows binary.
pub const WINDOWS_TARGET: &str = "x86_64-pc-windows-gnu";

/// Cargo arguments that select the CLI as it is shipped.
pub const CLI_ARGS: [&str; 3] = ["--package", "leasehold-cli", "--all-features"];

/// Cargo arguments for the crates whose tests compile for Windows. The others need Unix servers.
const TEST_CRATES: [&str; 4] = [
    "-pleasehold-core",
    "-pleasehold",
    "-pleasehold-cli",
    "--all-features",
];

const ZIG_PACKAGES: &str = include_str!("../requirements.txt");

const STD_SRC: &str = "lib/rustlib/src/rust/library";

/// Returns the command that type-checks the library, the CLI, xtask and their tests for macOS.
///
/// # Errors
/// Fails if the tools cannot be installed.
pub fn check_for_macos(root: &Path) -> io::Result<Command> {
    let mut check = cargo_for_tests(root, "check", "aarch64-apple-darwin")?;
    check.args(["-pxtask", "--all-targets"]);
    Ok(check)
}

/// Returns the command that runs Clippy for Windows on the library, the CLI and their tests.
///
/// # Errors
/// Fails if the tools cannot be installed.
pub fn clippy_for_windows(root: &Path) -> io::Result<Command> {
    let mut clippy = cargo_for_tests(root, "clippy", WINDOWS_TARGET)?;
    clippy.args(["--all-targets", "--", "-D", "warnings"]);
    Ok(clippy)
}

/// Returns a Cargo command for the crates whose tests compile for `target`.
///
/// # Errors
/// Fails if the tools or the standard library cannot be installed.
pub fn cargo_for_tests(root: &Path, subcommand: &str, target: &str) -> io::Result<Command> {
    let mut command = cargo(root, subcommand, target)?;
    command.args(TEST_CRATES);

    // `proc-macro2` is rebuilt whenever `RUSTC_BOOTSTRAP` changes, and with it nearly every crate.
    // In a shared directory, this build and that of the native tests would invalidate each other.
    command.env("CARGO_BUILD_BUILD_DIR", tree::target(root).join("cross"));
    Ok(command)
}

/// Returns a Cargo command for `target`, which may have a glibc version as a suffix.
///
/// # Errors
/// Fails if the tools or the standard library cannot be installed.
pub fn cargo(root: &Path, subcommand: &str, target: &str) -> io::Result<Command> {
    let tools = python::install(root, "zig", ZIG_PACKAGES)?;
    let mut command = Command::new(tools.join("cargo-zigbuild"));
    command
        .args([subcommand, "--locked", "--target", target])
        .current_dir(root);
    let inherited = env::var_os("PATH").unwrap_or_default();
    let path = std::iter::once(tools).chain(env::split_paths(&inherited));
    command.env("PATH", env::join_paths(path).map_err(io::Error::other)?);

    // The toolchain knows the target without the glibc version.
    let target = target.split('.').next().unwrap_or(target);
    if let Some(source) = std_source(root, target)? {
        // Build the standard library from `source`. Both `-Z build-std` and the variable that names
        // the source are unstable Cargo features, which `RUSTC_BOOTSTRAP` allows on stable Rust.
        command
            .args(["-Z", "build-std=std,panic_unwind"])
            .env("RUSTC_BOOTSTRAP", "1");
        command.env("__CARGO_TESTS_ONLY_SRC_ROOT", source);
        if target.ends_with("musl") {
            // Zig also provides the C startup files, which the toolchain lacks.
            let name = target.replace('-', "_").to_uppercase();
            command.env(
                format!("CARGO_TARGET_{name}_RUSTFLAGS"),
                "-C link-self-contained=no",
            );
        }
    }
    Ok(command)
}

/// Returns the source from which Cargo must build the standard library for `target`, or `None` if
/// the toolchain has a prebuilt one, possibly after `rustup target add`.
fn std_source(root: &Path, target: &str) -> io::Result<Option<PathBuf>> {
    let sysroot = PathBuf::from(stdout_of(
        Command::new("rustc").args(["--print", "sysroot"]),
    )?);
    if sysroot.join("lib/rustlib").join(target).is_dir() {
        return Ok(None);
    }
    let version = stdout_of(Command::new("rustc").arg("--version"))?;
    let version = version.split(' ').nth(1).unwrap_or_default();
    let downloaded = tree::target(root).join(format!("rust-src-{version}"));
    if let Some(dir) = [&sysroot, &downloaded]
        .into_iter()
        .find(|dir| dir.join(STD_SRC).is_dir())
    {
        return Ok(Some(dir.join(STD_SRC)));
    }
    // Try conda-forge before rustup: the other tools come from there too, so it needs access to no
    // additional registry.
    let mut create = Command::new("micromamba");
    create
        .args(["create", "--yes", "--quiet", "--no-deps", "--prefix"])
        .arg(&downloaded);
    if must_run(create.args(["--channel", "conda-forge", &format!("rust-src={version}")])).is_ok() {
        return Ok(Some(downloaded.join(STD_SRC)));
    }
    must_run(Command::new("rustup").args(["target", "add", target])).map_err(|error| {
        let hint = "the toolchain has neither the standard library for this target nor its source";
        io::Error::other(format!("{error}; {hint}"))
    })?;
    Ok(None)
}

/// Returns Zig's directory, which also has the C libraries that it links.
///
/// # Errors
/// Fails if Zig cannot be installed.
pub fn zig_dir(root: &Path) -> io::Result<PathBuf> {
    let mut python = Command::new(python::install(root, "zig", ZIG_PACKAGES)?.join("python"));
    Ok(stdout_of(python.args(["-c", "import ziglang; print(ziglang.__path__[0])"]))?.into())
}

fn stdout_of(command: &mut Command) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&command.output()?.stdout)
        .trim()
        .to_owned())
}
