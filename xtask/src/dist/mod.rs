//! `cargo xtask dist`: builds the release artifacts for Linux and Windows in `target/dist`.

mod clients;
mod licences;

use crate::processes::succeed;
use crate::{cross, python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The Linux architectures of a release, each with its name in container images.
const PROCESSORS: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

const PROGRAM_MAX: u64 = 25_000_000;

/// The file with the dependencies' licences. A wheel includes the copy next to its binary.
const LICENCES: &str = "LICENSES-OF-LIBRARIES.txt";

const CONTAINERFILE: &str = include_str!("Containerfile");

/// Builds all artifacts, and smoke-tests the host's binary in an empty root directory.
///
/// # Errors
/// Fails if a build, the smoke test or a packaging tool fails.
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
    let linux = |(processor, _)| (format!("linux-{processor}"), program(root, processor));
    let mut programs = Vec::from(PROCESSORS.map(linux));
    programs.push(("windows-x86_64".into(), for_windows(root, &other(&folder))?));
    clients::pack(root, &programs, documents.path(), &folder)?;
    write_licences(root, &image)?;
    fs::write(image.join("Containerfile"), CONTAINERFILE)?;
    write_sum(&image, "Containerfile")?;
    Ok(true)
}

/// Artifacts for other platforms go here, since `pip install target/dist/*.whl` rejects them.
fn other(folder: &Path) -> PathBuf {
    folder.join("other")
}

/// Removes the artifacts of an earlier run, but not Cargo's output in the same directory.
fn remove_last_files(folder: &Path) -> io::Result<()> {
    for folder in [folder.to_path_buf(), other(folder)] {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let ending = path.extension().unwrap_or_default();
            if ["gz", "zip", "whl", "sha256"].iter().any(|ours| ending == *ours) {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

fn target(processor: &str) -> String {
    format!("{processor}-unknown-linux-musl")
}

fn program(root: &Path, processor: &str) -> PathBuf {
    tree::target(root).join(target(processor)).join("dist/leasehold")
}

/// Builds the static Linux binary for an architecture, and returns its path.
///
/// # Errors
/// Fails if the build fails or the binary is too large.
pub fn build(root: &Path, processor: &str) -> io::Result<PathBuf> {
    compile(root, &target(processor), program(root, processor))
}

/// Builds the CLI for `target`, and checks the size of the resulting `binary`.
fn compile(root: &Path, target: &str, program: PathBuf) -> io::Result<PathBuf> {
    let mut build = cross::cargo(root, "zigbuild", target)?;
    succeed(build.args(cross::PROGRAM).args(["--profile", "dist"]))?;
    let size = fs::metadata(&program)?.len();
    println!("{target}: {:.1} MB", size as f64 / 1e6);
    if size > PROGRAM_MAX {
        let most = PROGRAM_MAX / 1_000_000;
        return Err(io::Error::other(format!("the binary is larger than {most} MB")));
    }
    Ok(program)
}

/// Builds the Windows binary, writes its zip and wheel to `folder`, and returns the binary's path.
fn for_windows(root: &Path, folder: &Path) -> io::Result<PathBuf> {
    let program = tree::target(root).join(cross::WINDOWS).join("dist/leasehold.exe");
    let program = compile(root, cross::WINDOWS, program)?;
    let name = format!("leasehold-{}-x86_64-windows", env!("CARGO_PKG_VERSION"));
    let place = tempfile::tempdir()?;
    let content = place.path().join(&name);
    fs::create_dir(&content)?;
    write_licences(root, &content)?;
    fs::copy(&program, content.join("leasehold.exe"))?;
    let mut zip = Command::new("python3");
    zip.args(["-m", "zipfile", "--create"]).arg(folder.join(format!("{name}.zip")));
    succeed(zip.arg(&content))?;

    fs::copy(content.join(LICENCES), program.with_file_name(LICENCES))?;
    python::pack(root, &program, "win_amd64", folder)?;
    write_sums(folder)?;
    Ok(program)
}

/// Runs the binary in a root directory that contains only the binary and `/proc`.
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

/// Writes the shell completions, man pages and licences to `folder`.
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

fn write_licences(root: &Path, folder: &Path) -> io::Result<()> {
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
        fs::copy(root.join(licence), folder.join(licence))?;
    }
    let text = licences::collect(root)? + &licences::of_system(&cross::zig(root)?)?;
    fs::write(folder.join(LICENCES), text)
}

fn archive_name(processor: &str) -> String {
    format!("leasehold-{}-{processor}-linux.tar.gz", env!("CARGO_PKG_VERSION"))
}

/// Packs the binary and `docs_dir` under a top-level directory that is named after the archive.
fn archive(program: &Path, documents: &Path, archive: &Path) -> io::Result<()> {
    fs::copy(program, documents.join("leasehold"))?;
    let name = archive.file_name().unwrap_or_default().to_string_lossy();
    let inside = format!("--transform=s,^\\.,{},", name.trim_end_matches(".tar.gz"));
    let mut pack = Command::new("tar");
    pack.args(["--create", "--gzip", "--owner=0", "--group=0", "--mode=u=rwX,go=rX", &inside]);
    succeed(pack.arg("--file").arg(archive).arg("--directory").arg(documents).arg("."))
}

/// Returns the platform tags for a static binary, which runs on any Linux of this architecture.
fn platforms(processor: &str) -> String {
    let systems = ["manylinux_2_17", "manylinux2014", "musllinux_1_1"];
    systems.map(|system| format!("{system}_{processor}")).join(".")
}

fn write_sums(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if [".tar.gz", ".zip", ".whl"].iter().any(|ending| name.ends_with(ending)) {
            write_sum(folder, &name)?;
        }
    }
    Ok(())
}

/// Writes a file's SHA-256 next to it, for `sha256sum --check`.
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
