//! `cargo xtask dist PACKAGE`: builds one package for this machine, and prints how to install it.
//!
//! The result goes to `target/dist/local`, so that it never replaces a file of a release.

use super::{ARCHES, LICENCE_FILE, clients, licences};
use crate::processes::{cargo, clear_package_env, must_run};
use crate::{cross, python, tree};
use clap::ValueEnum;
use std::env::consts::{ARCH, OS};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// The Cargo profile of an installation, which builds much faster than that of a release.
const PROFILE: &str = "release";

/// A package that contains the binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Package {
    /// A wheel. Needs Python with pip.
    Python,
    /// A Maven repository. Needs a JDK and Maven.
    Java,
    /// Two npm tarballs. Needs Node.js with npm.
    Node,
    /// A module proxy. Needs Go.
    Go,
    /// The files of a container image. Compiling its static binary needs Python, and downloads Zig.
    Image,
}

/// Builds `package` with the `given` binary, or with one that it compiles.
///
/// # Errors
/// Fails if a tool is missing or fails, or the given binary does not suit the package.
pub fn run(root: &Path, package: Package, given: Option<&Path>) -> io::Result<()> {
    require_tool(package)?;

    let staging = tempfile::tempdir()?;
    let binary = stage(root, package, given, staging.path())?;

    let name = package.to_possible_value().expect("no variant is skipped");
    let folder = tree::target(root).join("dist/local").join(name.get_name());
    clients::remove_folder(&folder)?;
    pack(root, package, &binary, &folder)?;

    println!("\n{}", instructions(package, &folder)?);
    Ok(())
}

/// Reports a missing tool before the compiler has spent minutes on the binary.
fn require_tool(package: Package) -> io::Result<()> {
    let (tool, probe): (&str, &[&str]) = match package {
        Package::Python => ("Python with pip", &["python3", "-m", "pip", "--version"]),
        Package::Java => ("a JDK and Maven", &["mvn", "--version"]),
        Package::Node => ("Node.js with npm", &["npm", "--version"]),
        Package::Go => ("Go", &["go", "version"]),
        Package::Image => return Ok(()),
    };

    let mut command = Command::new(probe[0]);
    must_run(command.args(&probe[1..]).stdout(Stdio::null())).map_err(|error| {
        let probe = probe.join(" ");
        io::Error::other(format!("this package needs {tool}: `{probe}`: {error}"))
    })
}

/// Puts the binary and the licences into `folder`, and returns the binary's path there.
fn stage(
    root: &Path,
    package: Package,
    given: Option<&Path>,
    folder: &Path,
) -> io::Result<PathBuf> {
    let staged = folder.join("leasehold");
    if given.is_none() && package == Package::Image {
        fs::copy(super::build_static(root, ARCH, PROFILE)?, &staged)?;
        super::write_licences(root, folder)?;
        return Ok(staged);
    }

    let binary = match given {
        Some(binary) => check_given(binary, package)?,
        None => compile(root)?,
    };
    fs::copy(&binary, &staged)?;

    // The file beside a binary of a release also covers the C library that it contains.
    let beside = given.and_then(|_| fs::read_to_string(binary.with_file_name(LICENCE_FILE)).ok());
    let libraries = beside.map_or_else(|| licences::collect(root), Ok)?;
    super::write_licences_with(root, &libraries, folder)?;
    Ok(staged)
}

/// Returns the full path of `binary`, unless it would fail only once the package is installed.
fn check_given(binary: &Path, package: Package) -> io::Result<PathBuf> {
    let invalid = |reason: &str| io::Error::other(format!("invalid --binary {binary:?}: {reason}"));
    let path = fs::canonicalize(binary).map_err(|error| invalid(&error.to_string()))?;

    let version = Command::new(&path).arg("--version").output();
    let version = version.map_err(|error| invalid(&error.to_string()))?;
    check_version(&String::from_utf8_lossy(&version.stdout)).map_err(|reason| invalid(&reason))?;

    if package == Package::Image && is_static(&fs::read(&path)?) != Some(true) {
        return Err(invalid(
            "expected a static Linux binary, since the image has no C library; \
             omit the option to compile one",
        ));
    }
    Ok(path)
}

/// Checks the output of `--version`. The package gets this checkout's version, whatever its binary.
fn check_version(output: &str) -> Result<(), String> {
    let expected = env!("CARGO_PKG_VERSION");
    let Some(version) = output.trim_end().strip_prefix("leasehold ") else {
        return Err("expected the `leasehold` binary for this machine".into());
    };

    if version != expected {
        return Err(format!(
            "it is version {version}, but this checkout is {expected}; omit the option to compile one"
        ));
    }
    Ok(())
}

/// Returns whether a binary names no dynamic loader, or `None` unless it is a 64-bit ELF file.
/// The offsets are those of `Elf64_Ehdr` and `Elf64_Phdr` in elf(5).
fn is_static(binary: &[u8]) -> Option<bool> {
    const PT_INTERP: [u8; 4] = 3u32.to_le_bytes();
    const PROGRAM_HEADER_BYTES: usize = 56;

    binary.strip_prefix(b"\x7fELF\x02\x01")?;
    let offset = u64::from_le_bytes(*binary.get(32..)?.first_chunk()?);
    let count = u16::from_le_bytes(*binary.get(56..)?.first_chunk()?);

    let table = binary.get(usize::try_from(offset).ok()?..)?;
    let mut headers = table.chunks(PROGRAM_HEADER_BYTES).take(count.into());
    Some(!headers.any(|header| header.starts_with(&PT_INTERP)))
}

/// Compiles the CLI with this machine's own C compiler, and returns the binary's path.
fn compile(root: &Path) -> io::Result<PathBuf> {
    let mut build = Command::new(cargo());
    build.args(["build", "--locked", "--profile", PROFILE]);
    build.args(cross::CLI_ARGS).current_dir(root);
    build.args(["--message-format", "json-render-diagnostics"]);
    clear_package_env(&mut build);
    let output = build.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        let message = format!("`cargo build` failed ({})", output.status);
        return Err(io::Error::other(message));
    }

    // Cargo names the file, since its settings can move the target directory.
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    };
    let messages = String::from_utf8_lossy(&output.stdout);
    let binary = messages.lines().rev().find_map(executable);
    binary.ok_or_else(|| io::Error::other("`cargo build` named no executable"))
}

/// Writes the package to `folder`. The licences lie beside `binary`.
fn pack(root: &Path, package: Package, binary: &Path, folder: &Path) -> io::Result<()> {
    let licences_dir = binary.parent().expect("the binary is in a directory");
    let binaries = [(format!("{OS}-{ARCH}"), binary.to_path_buf())];
    match package {
        Package::Python => python::pack_with_pip(root, binary, folder),
        Package::Java => clients::pack_java(root, &binaries, licences_dir, folder),
        Package::Node => clients::pack_node(root, &binaries, folder),
        Package::Go => clients::pack_go(root, &binaries, folder),
        Package::Image => {
            let (_, image_arch) = ARCHES
                .into_iter()
                .find(|(arch, _)| *arch == ARCH)
                .ok_or_else(|| io::Error::other(format!("there is no image for {ARCH}")))?;
            let binary_dir = folder.join(image_arch);
            super::add_image_binary(binary, &binary_dir)?;
            super::copy_licences(licences_dir, folder)?;
            // Another package may be built from this binary.
            super::copy_licences(licences_dir, &binary_dir)?;
            super::write_containerfile(folder)
        }
    }
}

/// Returns how to install the package in `folder`. The tests run the lines that start with `$`.
fn instructions(package: Package, folder: &Path) -> io::Result<String> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        files.push(entry?.file_name().to_string_lossy().into_owned());
    }
    files.sort();

    let path = quote(&folder.to_string_lossy());
    let in_folder = |prefix: &str, names: &[String]| {
        let paths = names.iter().map(|name| format!("{prefix}/{name}"));
        paths.collect::<Vec<String>>().join(" ")
    };
    let version = env!("CARGO_PKG_VERSION");
    let url = file_url(folder);
    let client = format!("leasehold-lock-{version}.tgz");
    let binaries: Vec<String> = files
        .iter()
        .filter(|name| **name != client)
        .cloned()
        .collect();

    Ok(match package {
        Package::Python => format!(
            "Install the wheel in your project's environment:

$ pip install {}",
            in_folder(&path, &files)
        ),
        Package::Java => format!(
            "Add the repository and the dependency to your pom.xml:

<repositories>
  <repository>
    <id>leasehold</id>
    <url>{url}</url>
  </repository>
</repositories>
<dependencies>
  <dependency>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold</artifactId>
    <version>{version}</version>
  </dependency>
</dependencies>"
        ),
        // On another platform, `npm ci` skips an optional binary instead of failing.
        Package::Node => format!(
            "Run this in your project, and commit the tarballs, since `npm ci` needs them:

$ mkdir -p vendor && cp {path}/*.tgz vendor
$ npm install ./vendor/{client}
$ npm install --save-optional {}",
            in_folder("./vendor", &binaries)
        ),
        Package::Go => format!(
            "Run this in your module:

$ export GOPROXY=\"{url},$(go env GOPROXY)\"
$ export GONOSUMDB=github.com/OWNER,\"$(go env GONOSUMDB)\"
$ go get github.com/OWNER/leasehold-go-binary@v{version}

Import _ \"github.com/OWNER/leasehold-go-binary\" beside the client.
Then run `go mod vendor` and commit the result, if other machines build your module."
        ),
        Package::Image => format!(
            "Build the image with Docker, or with Podman and the same arguments:

$ docker build --tag leasehold --file {path}/Containerfile {path}"
        ),
    })
}

/// Quotes a word for a shell, if it needs that.
fn quote(word: &str) -> String {
    if word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns a URL that needs no quoting in a shell, in XML or in the list of `GOPROXY`.
fn file_url(path: &Path) -> String {
    let encode = |&byte: &u8| {
        if is_plain(byte) {
            return char::from(byte).to_string();
        }
        format!("%{byte:02X}")
    };
    let bytes = path.as_os_str().as_encoded_bytes();
    format!("file://{}", bytes.iter().map(encode).collect::<String>())
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/._-".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start of an ELF file with program headers of these types.
    fn elf(types: &[u8]) -> Vec<u8> {
        let mut file = b"\x7fELF\x02\x01".to_vec();
        file.resize(64, 0);
        file[32] = 64;
        file[56] = types.len().try_into().unwrap();
        for &kind in types {
            file.push(kind);
            file.extend([0; 55]);
        }
        file
    }

    #[test]
    fn only_elf_file_without_loader_is_static() {
        assert_eq!(is_static(&elf(&[6, 1, 2])), Some(true));
        assert_eq!(is_static(&elf(&[6, 3, 1])), Some(false));
        assert_eq!(is_static(&elf(&[1])[..40]), None);
        assert_eq!(is_static(b"#!/bin/sh"), None);
    }

    #[test]
    fn missing_or_foreign_binary_is_rejected() {
        for binary in [Path::new("missing"), Path::new(&cargo())] {
            let error = check_given(binary, Package::Node).unwrap_err();

            assert!(error.to_string().starts_with("invalid --binary"), "{error}");
        }
    }

    #[test]
    fn only_binary_of_this_version_is_accepted() {
        let version = env!("CARGO_PKG_VERSION");

        for ending in ["", "\n", "\r\n"] {
            assert_eq!(
                check_version(&format!("leasehold {version}{ending}")),
                Ok(())
            );
        }
        for other in [
            "0.1.0".to_owned(),
            format!("{version}-rc.1"),
            format!("{version}1"),
        ] {
            let reason = check_version(&format!("leasehold {other}\n")).unwrap_err();
            assert!(
                reason.contains(&format!("is version {other}, ")),
                "{reason}"
            );
        }
    }

    #[test]
    fn image_has_what_its_containerfile_copies() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("leasehold");
        fs::write(&binary, "binary").unwrap();
        super::super::write_licences_with(&tree::root(), "libraries", dir.path()).unwrap();
        let image = dir.path().join("image");

        pack(&tree::root(), Package::Image, &binary, &image).unwrap();

        let arch = if ARCH == "x86_64" { "amd64" } else { "arm64" };
        let read = |name: &str| fs::read_to_string(image.join(name)).unwrap();
        assert_eq!(read(&format!("{arch}/leasehold")), "binary");
        assert_eq!(read(LICENCE_FILE), "libraries");
        assert!(read("Containerfile").contains("COPY ${TARGETARCH}/leasehold"));
    }

    #[test]
    fn instructions_escape_special_characters_of_path() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("Al's a,b");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("a.whl"), "").unwrap();

        let python = instructions(Package::Python, &folder).unwrap();
        let go = instructions(Package::Go, &folder).unwrap();

        assert!(python.ends_with(r"/Al'\''s a,b'/a.whl"), "{python}");
        assert!(go.contains("/Al%27s%20a%2Cb,$(go env GOPROXY)"), "{go}");
    }
}
