//! `cargo xtask dist`: the files of a release for Linux, in `target/dist`.

mod clients;
mod licences;

use crate::processes::succeed;
use crate::{python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The processors that get a program, each with its name for container images.
const PROCESSORS: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

/// The size in bytes that a shipped program may have.
const PROGRAM_MAX: u64 = 20_000_000;

/// The file with the licences of the program's libraries. A wheel gets the one beside its program.
const LICENCES: &str = "LICENSES-OF-LIBRARIES.txt";

/// Builds an image that has the program and certificates.
const CONTAINERFILE: &str = include_str!("Containerfile");

/// Builds all files, and tries the program of this processor in an empty directory tree.
///
/// # Errors
/// Errors of the tools.
pub fn run(root: &Path) -> io::Result<bool> {
    let folder = tree::target(root).join("dist");
    remove_last_files(&folder)?;
    for (processor, _) in PROCESSORS {
        build(root, processor)?;
    }
    let own = program(root, env::consts::ARCH);
    run_alone(&own)?;
    let documents = tempfile::tempdir()?;
    write_documents(root, &own, documents.path())?;

    let image = folder.join("image");
    for (processor, image_name) in PROCESSORS {
        let program = program(root, processor);
        let files = if program == own { folder.clone() } else { other(&folder) };
        archive(&program, documents.path(), &files.join(archive_name(processor)))?;
        fs::copy(documents.path().join(LICENCES), program.with_file_name(LICENCES))?;
        python::pack(root, &program, &platforms(processor), &files)?;
        write_sums(&files)?;
        fs::create_dir_all(image.join(image_name))?;
        fs::copy(program, image.join(image_name).join("leasehold"))?;
        write_sum(&image.join(image_name), "leasehold")?;
    }
    let programs = PROCESSORS.map(|(processor, _)| (processor, program(root, processor)));
    clients::pack(root, &programs, documents.path(), &folder)?;
    write_licences(root, &image)?;
    fs::write(image.join("Containerfile"), CONTAINERFILE)?;
    write_sum(&image, "Containerfile")?;
    Ok(true)
}

/// The folder of the files for the other processor. `pip install target/dist/*.whl` accepts only
/// wheels for this one.
fn other(folder: &Path) -> PathBuf {
    folder.join("other")
}

/// Removes the files of an earlier version, and leaves those of cargo in the same folder.
fn remove_last_files(folder: &Path) -> io::Result<()> {
    for folder in [folder.to_path_buf(), other(folder)] {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let ending = path.extension().unwrap_or_default();
            if ["gz", "whl", "sha256"].iter().any(|ours| ending == *ours) {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

fn target(processor: &str) -> String {
    format!("{processor}-unknown-linux-musl")
}

/// Returns the path of the static program for a processor.
fn program(root: &Path, processor: &str) -> PathBuf {
    tree::target(root).join(target(processor)).join("dist/leasehold")
}

/// Builds the shipped program for a processor, and returns its path.
///
/// # Errors
/// Errors of the tools, and a program that is too large.
pub fn build(root: &Path, processor: &str) -> io::Result<PathBuf> {
    let target = target(processor);
    let mut build = with_target(root, "zigbuild", &target)?;
    if must_build_library(&target)? {
        // Zig brings the start files that the toolchain lacks too.
        let flags = format!("CARGO_TARGET_{}_RUSTFLAGS", target.replace('-', "_").to_uppercase());
        build.env(flags, "-C link-self-contained=no");
    }
    succeed(build.args(["--profile", "dist"]))?;
    let size = fs::metadata(program(root, processor))?.len();
    println!("{target}: {:.1} MB", size as f64 / 1e6);
    if size > PROGRAM_MAX {
        let most = PROGRAM_MAX / 1_000_000;
        return Err(io::Error::other(format!("the program has more than {most} MB")));
    }
    Ok(program(root, processor))
}

/// Type-checks the program for macOS, where no test of ours runs.
///
/// # Errors
/// Errors of the tools.
pub fn check_for_macos(root: &Path) -> io::Result<bool> {
    Ok(with_target(root, "check", "aarch64-apple-darwin")?.status()?.success())
}

/// Returns the command that does `verb` with the program for `target`.
fn with_target(root: &Path, verb: &str, target: &str) -> io::Result<Command> {
    let mut command = python::for_other_system(root, verb)?;
    command.args(["--target", target]);
    if must_build_library(target)? {
        // An unstable option of cargo.
        command.args(["-Z", "build-std=std,panic_unwind"]).env("RUSTC_BOOTSTRAP", "1");
    }
    Ok(command)
}

/// Returns true if cargo must build the standard library for `target` from its source. Otherwise the
/// toolchain has it, or gets it now.
fn must_build_library(target: &str) -> io::Result<bool> {
    let printed = Command::new("rustc").args(["--print", "sysroot"]).output()?;
    let sysroot = PathBuf::from(String::from_utf8_lossy(&printed.stdout).trim());
    let libraries = sysroot.join("lib/rustlib");
    if libraries.join(target).is_dir() {
        return Ok(false);
    }
    if libraries.join("src/rust/library/std").is_dir() {
        return Ok(true);
    }
    succeed(Command::new("rustup").args(["target", "add", target])).map_err(|error| {
        let why = "the toolchain has neither the standard library for this target nor its source";
        io::Error::other(format!("{error}; {why}"))
    })?;
    Ok(false)
}

/// Runs the program in a directory tree with nothing but itself and `/proc`.
fn run_alone(program: &Path) -> io::Result<()> {
    let place = tempfile::tempdir()?;
    let proc_folder = place.path().join("proc");
    fs::create_dir(&proc_folder)?;
    fs::copy(program, place.path().join("leasehold"))?;
    let mut run = Command::new("unshare");
    run.args(["--map-root-user", "--pid", "--fork"]);
    run.arg(format!("--mount-proc={}", proc_folder.display())).arg("chroot").arg(place.path());
    run.args(["/leasehold", "run", "x", "--", "/leasehold", "--version"]);
    succeed(run.env_clear().env("HOME", "/").env("PATH", env::var_os("PATH").unwrap_or_default()))
}

/// Writes the completions, the manual pages and the licences into `folder`.
fn write_documents(root: &Path, program: &Path, folder: &Path) -> io::Result<()> {
    let completions = folder.join("completions");
    fs::create_dir(&completions)?;
    for (shell, file) in
        [("bash", "leasehold.bash"), ("fish", "leasehold.fish"), ("zsh", "_leasehold")]
    {
        let script = Command::new(program).args(["completions", shell]).output()?.stdout;
        fs::write(completions.join(file), script)?;
    }
    let manual = folder.join("man");
    fs::create_dir(&manual)?;
    succeed(Command::new(program).arg("man").arg(manual))?;
    write_licences(root, folder)
}

/// Writes the licences of the program and of its libraries into `folder`.
fn write_licences(root: &Path, folder: &Path) -> io::Result<()> {
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
        fs::copy(root.join(licence), folder.join(licence))?;
    }
    let text = licences::collect(root)? + &licences::of_system(&python::zig(root)?)?;
    fs::write(folder.join(LICENCES), text)
}

fn archive_name(processor: &str) -> String {
    format!("leasehold-{}-{processor}-linux.tar.gz", env!("CARGO_PKG_VERSION"))
}

/// Packs a program and the documents, in a folder with the name of the archive.
fn archive(program: &Path, documents: &Path, archive: &Path) -> io::Result<()> {
    fs::copy(program, documents.join("leasehold"))?;
    let name = archive.file_name().unwrap_or_default().to_string_lossy();
    let inside = format!("--transform=s,^\\.,{},", name.trim_end_matches(".tar.gz"));
    let mut pack = Command::new("tar");
    pack.args(["--create", "--gzip", "--owner=0", "--group=0", "--mode=u=rwX,go=rX", &inside]);
    succeed(pack.arg("--file").arg(archive).arg("--directory").arg(documents).arg("."))
}

/// Returns the platforms of a wheel with a static program: every Linux of this processor.
fn platforms(processor: &str) -> String {
    let systems = ["manylinux_2_17", "manylinux2014", "musllinux_1_1"];
    systems.map(|system| format!("{system}_{processor}")).join(".")
}

/// Writes the sum of each archive and wheel.
fn write_sums(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".tar.gz") || name.ends_with(".whl") {
            write_sum(folder, &name)?;
        }
    }
    Ok(())
}

/// Writes the SHA-256 of a file beside it, for `sha256sum --check`.
fn write_sum(folder: &Path, name: &str) -> io::Result<()> {
    let sum = fs::File::create(folder.join(format!("{name}.sha256")))?;
    succeed(Command::new("sha256sum").arg(name).current_dir(folder).stdout(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_unpacks_into_a_folder_with_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let (program, documents) = (dir.path().join("program"), dir.path().join("documents"));
        fs::write(&program, "").unwrap();
        fs::create_dir_all(documents.join("man")).unwrap();
        let packed = dir.path().join("leasehold-1.tar.gz");

        archive(&program, &documents, &packed).unwrap();

        let listed = Command::new("tar").arg("-tf").arg(&packed).output().unwrap().stdout;
        let mut files: Vec<String> =
            String::from_utf8_lossy(&listed).lines().map(str::to_owned).collect();
        files.sort();
        assert_eq!(files, ["leasehold-1/", "leasehold-1/leasehold", "leasehold-1/man/"]);
    }

    #[test]
    fn a_sum_names_its_file_and_a_missing_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.whl"), "").unwrap();

        write_sums(dir.path()).unwrap();

        let sum = fs::read_to_string(dir.path().join("a.whl.sha256")).unwrap();
        assert!(sum.starts_with("e3b0c442") && sum.ends_with("  a.whl\n"), "{sum}");
        assert!(write_sum(dir.path(), "missing").is_err());
    }

    #[test]
    fn files_of_an_earlier_version_are_removed_and_those_of_cargo_are_not() {
        let dir = tempfile::tempdir().unwrap();
        for file in ["old.whl", "old.whl.sha256", "old.tar.gz", "leasehold", "leasehold.d"] {
            fs::write(dir.path().join(file), "").unwrap();
        }

        remove_last_files(dir.path()).unwrap();

        let left = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut left: Vec<_> = left.collect();
        left.sort();
        assert_eq!(left, ["leasehold", "leasehold.d", "other"]);
    }
}
