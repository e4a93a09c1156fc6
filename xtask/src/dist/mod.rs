//! `cargo xtask dist`: builds the release artifacts for Linux and Windows in `target/dist`.
//!
//! Each Linux architecture gets an archive and a Python wheel, and Windows gets a zip file and a
//! wheel. The module `clients` packs the binaries for the other languages. `image` receives the
//! files from which a container image is built. The module `local` builds one package instead.

mod clients;
mod licences;
mod local;

use crate::processes::must_run;
use crate::{cross, python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The Linux architectures of a release, each with its name in container images.
const ARCHES: [(&str, &str); 2] = [("x86_64", "amd64"), ARM64];

pub const ARM64: (&str, &str) = ("aarch64", "arm64");

/// The variable in which the long tests get the path of an optimized binary.
pub const SHIPPED_VARIABLE: &str = "LEASEHOLD_SHIPPED_PROGRAM";

const MAX_BINARY_BYTES: u64 = 25_000_000;

/// The file with the dependencies' licences. A wheel includes the copy next to its binary.
const LICENCE_FILE: &str = "LICENSES-OF-LIBRARIES.txt";

const CONTAINERFILE: &str = include_str!("Containerfile");

/// The options of `cargo xtask dist`.
#[derive(Clone, Debug, clap::Args)]
pub struct DistOptions {
    /// Builds only this package, for this machine, and prints how to install it.
    package: Option<local::Package>,
    /// Packs this `leasehold` binary instead of compiling one.
    #[arg(long, value_name = "PATH", requires = "package")]
    binary: Option<PathBuf>,
}

/// Builds the selected package, or else all files of a release.
///
/// # Errors
/// Fails if a build, the smoke test or a packaging tool fails.
pub fn run(root: &Path, options: &DistOptions) -> io::Result<()> {
    match options.package {
        Some(package) => local::run(root, package, options.binary.as_deref()),
        None => build_release(root),
    }
}

/// Builds all artifacts, and smoke-tests the host's binary in an empty root directory.
fn build_release(root: &Path) -> io::Result<()> {
    let folder = tree::target(root).join("dist");
    remove_old_artifacts(&folder)?;
    for (arch, _) in ARCHES {
        build(root, arch)?;
    }
    let host_binary = binary_path(root, env::consts::ARCH);
    run_in_chroot(&host_binary)?;
    let docs_dir = tempfile::tempdir()?;
    write_docs(root, &host_binary, docs_dir.path())?;

    // Pack each Linux binary as an archive and a wheel.
    for (arch, _) in ARCHES {
        let binary = binary_path(root, arch);
        let out_dir = if binary == host_binary {
            folder.clone()
        } else {
            other_dir(&folder)
        };
        archive(&binary, docs_dir.path(), &out_dir.join(archive_name(arch)))?;
        fs::copy(
            docs_dir.path().join(LICENCE_FILE),
            binary.with_file_name(LICENCE_FILE),
        )?;
        python::pack(root, &binary, &wheel_tags(arch), &out_dir)?;
        write_checksums(&out_dir)?;
    }
    let linux = |(arch, _)| (format!("linux-{arch}"), binary_path(root, arch));
    let mut binaries = Vec::from(ARCHES.map(linux));
    binaries.push((
        "windows-x86_64".into(),
        pack_windows(root, &other_dir(&folder))?,
    ));
    clients::pack(root, &binaries, docs_dir.path(), &folder)?;
    write_image_context(root, &ARCHES, &folder.join("image"))
}

/// Writes the files from which the container image is built to `folder`.
///
/// # Errors
/// Fails unless the binaries of `arches` have been built.
pub fn write_image_context(root: &Path, arches: &[(&str, &str)], folder: &Path) -> io::Result<()> {
    for (arch, image_arch) in arches {
        add_image_binary(&binary_path(root, arch), &folder.join(image_arch))?;
    }

    write_licences(root, folder)?;
    write_containerfile(folder)
}

fn add_image_binary(binary: &Path, binary_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(binary_dir)?;
    fs::copy(binary, binary_dir.join("leasehold"))?;
    write_checksum(binary_dir, "leasehold")
}

fn write_containerfile(folder: &Path) -> io::Result<()> {
    fs::write(folder.join("Containerfile"), CONTAINERFILE)?;
    write_checksum(folder, "Containerfile")
}

/// Artifacts for other platforms go here, since `pip install target/dist/*.whl` rejects them.
fn other_dir(folder: &Path) -> PathBuf {
    folder.join("other")
}

/// Removes the artifacts of an earlier run, but not Cargo's output in the same directory.
fn remove_old_artifacts(folder: &Path) -> io::Result<()> {
    for folder in [folder.to_path_buf(), other_dir(folder)] {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let extension = path.extension().unwrap_or_default();
            if ["gz", "zip", "whl", "sha256"]
                .iter()
                .any(|known| extension == *known)
            {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

fn musl_target(arch: &str) -> String {
    format!("{arch}-unknown-linux-musl")
}

fn binary_path(root: &Path, arch: &str) -> PathBuf {
    tree::target(root)
        .join(musl_target(arch))
        .join("dist/leasehold")
}

/// Returns the optimized binary for the long tests: the one that [`SHIPPED_VARIABLE`] names, or else
/// that of a release, for this machine.
///
/// # Errors
/// Fails if the build fails or the binary is too large.
pub fn shipped_binary(root: &Path) -> io::Result<PathBuf> {
    match env::var_os(SHIPPED_VARIABLE) {
        Some(given) => fs::canonicalize(given),
        None => build(root, env::consts::ARCH),
    }
}

/// Builds the static Linux binary for an architecture, and returns its path.
///
/// # Errors
/// Fails if the build fails or the binary is too large.
pub fn build(root: &Path, arch: &str) -> io::Result<PathBuf> {
    compile(root, &musl_target(arch), binary_path(root, arch))
}

/// Like [`build`], with any profile, and without a limit on the size.
fn build_static(root: &Path, arch: &str, profile: &str) -> io::Result<PathBuf> {
    let target = musl_target(arch);
    cross_compile(root, &target, profile)?;
    Ok(tree::target(root)
        .join(target)
        .join(profile)
        .join("leasehold"))
}

fn cross_compile(root: &Path, target: &str, profile: &str) -> io::Result<()> {
    let mut build = cross::cargo(root, "zigbuild", target)?;
    must_run(build.args(cross::CLI_ARGS).args(["--profile", profile]))
}

/// Builds the CLI for `target`, and checks the size of the resulting `binary`.
fn compile(root: &Path, target: &str, binary: PathBuf) -> io::Result<PathBuf> {
    cross_compile(root, target, "dist")?;
    let size = fs::metadata(&binary)?.len();
    println!("{target}: {:.1} MB", size as f64 / 1e6);
    if size > MAX_BINARY_BYTES {
        let max_mb = MAX_BINARY_BYTES / 1_000_000;
        return Err(io::Error::other(format!(
            "the binary is larger than {max_mb} MB"
        )));
    }
    Ok(binary)
}

/// Builds the Windows binary, writes its zip and wheel to `folder`, and returns the binary's path.
fn pack_windows(root: &Path, folder: &Path) -> io::Result<PathBuf> {
    let binary = tree::target(root)
        .join(cross::WINDOWS_TARGET)
        .join("dist/leasehold.exe");
    let binary = compile(root, cross::WINDOWS_TARGET, binary)?;
    let name = format!("leasehold-{}-x86_64-windows", env!("CARGO_PKG_VERSION"));
    let temp_dir = tempfile::tempdir()?;
    let content = temp_dir.path().join(&name);
    fs::create_dir(&content)?;
    write_licences(root, &content)?;
    fs::copy(&binary, content.join("leasehold.exe"))?;
    let mut zip = Command::new("python3");
    zip.args(["-m", "zipfile", "--create"])
        .arg(folder.join(format!("{name}.zip")));
    must_run(zip.arg(&content))?;

    fs::copy(
        content.join(LICENCE_FILE),
        binary.with_file_name(LICENCE_FILE),
    )?;
    python::pack(root, &binary, "win_amd64", folder)?;
    write_checksums(folder)?;
    Ok(binary)
}

/// Runs the binary in a root directory that contains only the binary and `/proc`, which shows that
/// it needs no shared library. There it takes the lock `x`, and runs itself as the command.
fn run_in_chroot(binary: &Path) -> io::Result<()> {
    let temp_dir = tempfile::tempdir()?;
    let proc_folder = temp_dir.path().join("proc");
    fs::create_dir(&proc_folder)?;
    fs::copy(binary, temp_dir.path().join("leasehold"))?;
    let mut run = Command::new("unshare");
    run.args(["--map-root-user", "--pid", "--fork"]);
    run.arg(format!("--mount-proc={}", proc_folder.display()))
        .arg("chroot")
        .arg(temp_dir.path());
    run.args(["/leasehold", "run", "x", "--", "/leasehold", "--version"]);
    must_run(
        run.env_clear()
            .env("HOME", "/")
            .env("PATH", env::var_os("PATH").unwrap_or_default()),
    )
}

/// Writes the shell completions, man pages and licences to `folder`.
fn write_docs(root: &Path, binary: &Path, folder: &Path) -> io::Result<()> {
    let completions = folder.join("completions");
    fs::create_dir(&completions)?;
    for (shell, file) in [
        ("bash", "leasehold.bash"),
        ("fish", "leasehold.fish"),
        ("zsh", "_leasehold"),
    ] {
        let script = Command::new(binary)
            .args(["completions", shell])
            .output()?
            .stdout;
        fs::write(completions.join(file), script)?;
    }
    let manual = folder.join("man");
    fs::create_dir(&manual)?;
    must_run(Command::new(binary).arg("man").arg(manual))?;
    write_licences(root, folder)
}

fn write_licences(root: &Path, folder: &Path) -> io::Result<()> {
    let text = licences::collect(root)? + &licences::collect_system(&cross::zig_dir(root)?)?;
    write_licences_with(root, &text, folder)
}

/// Writes our own licences and the text of those of the `libraries` to `folder`.
fn write_licences_with(root: &Path, libraries: &str, folder: &Path) -> io::Result<()> {
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
        fs::copy(root.join(licence), folder.join(licence))?;
    }
    fs::write(folder.join(LICENCE_FILE), libraries)
}

fn copy_licences(from: &Path, to: &Path) -> io::Result<()> {
    for licence in ["LICENSE-APACHE", "LICENSE-MIT", LICENCE_FILE] {
        fs::copy(from.join(licence), to.join(licence))?;
    }
    Ok(())
}

fn archive_name(arch: &str) -> String {
    format!(
        "leasehold-{}-{arch}-linux.tar.gz",
        env!("CARGO_PKG_VERSION")
    )
}

/// Packs the binary and `docs_dir` under a top-level directory that is named after the archive.
fn archive(binary: &Path, docs_dir: &Path, archive: &Path) -> io::Result<()> {
    fs::copy(binary, docs_dir.join("leasehold"))?;
    let name = archive.file_name().unwrap_or_default().to_string_lossy();
    let transform = format!("--transform=s,^\\.,{},", name.trim_end_matches(".tar.gz"));
    let mut pack = Command::new("tar");
    pack.args([
        "--create",
        "--gzip",
        "--owner=0",
        "--group=0",
        "--mode=u=rwX,go=rX",
        &transform,
    ]);
    must_run(
        pack.arg("--file")
            .arg(archive)
            .arg("--directory")
            .arg(docs_dir)
            .arg("."),
    )
}

/// Returns the platform tags for a static binary, which runs on any Linux of this architecture.
fn wheel_tags(arch: &str) -> String {
    let systems = ["manylinux_2_17", "manylinux2014", "musllinux_1_1"];
    systems.map(|system| format!("{system}_{arch}")).join(".")
}

fn write_checksums(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if [".tar.gz", ".zip", ".whl"]
            .iter()
            .any(|suffix| name.ends_with(suffix))
        {
            write_checksum(folder, &name)?;
        }
    }
    Ok(())
}

/// Writes a file's SHA-256 next to it, for `sha256sum --check`.
fn write_checksum(folder: &Path, name: &str) -> io::Result<()> {
    let sum = fs::File::create(folder.join(format!("{name}.sha256")))?;
    must_run(
        Command::new("sha256sum")
            .arg(name)
            .current_dir(folder)
            .stdout(sum),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_unpacks_into_directory_with_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("program");
        let docs_dir = dir.path().join("documents");
        fs::write(&binary, "").unwrap();
        fs::create_dir_all(docs_dir.join("man")).unwrap();
        let packed = dir.path().join("leasehold-1.tar.gz");

        archive(&binary, &docs_dir, &packed).unwrap();

        let listed = Command::new("tar")
            .arg("-tf")
            .arg(&packed)
            .output()
            .unwrap()
            .stdout;
        let mut entries: Vec<String> = String::from_utf8_lossy(&listed)
            .lines()
            .map(str::to_owned)
            .collect();
        entries.sort();
        assert_eq!(
            entries,
            ["leasehold-1/", "leasehold-1/leasehold", "leasehold-1/man/"]
        );
    }

    #[test]
    fn checksum_names_its_file_and_missing_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.whl"), "").unwrap();

        write_checksums(dir.path()).unwrap();

        let sum = fs::read_to_string(dir.path().join("a.whl.sha256")).unwrap();
        assert!(
            sum.starts_with("e3b0c442") && sum.ends_with("  a.whl\n"),
            "{sum}"
        );
        assert!(write_checksum(dir.path(), "missing").is_err());
    }

    #[test]
    fn old_artifacts_are_removed_but_cargo_output_stays() {
        let dir = tempfile::tempdir().unwrap();
        for file in [
            "old.whl",
            "old.whl.sha256",
            "old.tar.gz",
            "leasehold",
            "leasehold.d",
        ] {
            fs::write(dir.path().join(file), "").unwrap();
        }

        remove_old_artifacts(dir.path()).unwrap();

        let kept = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let mut kept: Vec<_> = kept.collect();
        kept.sort();
        assert_eq!(kept, ["leasehold", "leasehold.d", "other"]);
    }
}
