"""Downloads and unpacks Debian's arm64 packages, without changing the host's own packages."""

import os
import re
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

RELEASE = "bookworm"

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"

# The host may be Ubuntu, so apt gets its own sources. The hooks would update the host's caches.
APT_CONFIG = """
Dir::State "{folder}";
Dir::State::status "{folder}/status";
Dir::Cache "{folder}";
Dir::Etc::sourcelist "{folder}/sources.list";
Dir::Etc::sourceparts "-";
#clear APT::Architectures;
#clear APT::Update;
APT::Architecture "arm64";
APT::Architectures {{ "arm64"; }};
APT::Install-Recommends "false";
Acquire::Languages "none";
"""


@dataclass(frozen=True)
class Packages:
    """The directories of the unpacked packages."""

    system: Path
    """The kernel, its modules, and a static BusyBox."""
    podman: Path
    """Podman and crun, with all that they depend on."""


def provide(cache: Path) -> Packages:
    """Return the packages, and download them unless `cache` has them."""
    folder = cache / RELEASE
    if not folder.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            # The rename comes last, so an interrupted download leaves nothing that looks complete.
            _download(Path(scratch)).rename(folder)

    return Packages(system=folder / "system", podman=folder / "podman")


def _mirror() -> str:
    if mirror := os.environ.get("DEBIAN_MIRROR"):
        return mirror

    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.check_output(query, text=True).split()
    if not mirrors:
        raise RuntimeError("apt knows no Debian mirror: set DEBIAN_MIRROR to the URL of one")
    return mirrors[0]


def _download(scratch: Path) -> Path:
    source = f"deb [signed-by={KEYRING}] {_mirror()} {RELEASE} main\n"
    (scratch / "sources.list").write_text(source)
    (scratch / "apt.conf").write_text(APT_CONFIG.format(folder=scratch))
    (scratch / "status").touch()
    for name in ("lists/partial", "archives/partial"):
        (scratch / name).mkdir(parents=True)

    def apt(program: str, *arguments: str) -> str:
        command = [program, "--config-file", "apt.conf", "--quiet", *arguments]
        return subprocess.check_output(command, cwd=scratch, text=True)

    apt("apt-get", "update")

    # The name of the kernel's package changes with each update, and a metapackage depends on it.
    dependencies = apt("apt-cache", "depends", "linux-image-cloud-arm64")
    kernel = re.findall(r"linux-image-\d\S+", dependencies)[0]
    apt("apt-get", "download", kernel, "busybox-static")
    apt("apt-get", "install", "--yes", "--download-only", "podman", "crun")

    unpacked = scratch / "unpacked"
    _unpack(scratch, unpacked / "system")
    _unpack(scratch / "archives", unpacked / "podman")
    return unpacked


def _unpack(downloads: Path, destination: Path) -> None:
    destination.mkdir(parents=True)
    for package in downloads.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, destination], check=True)
