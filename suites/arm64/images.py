"""Builds the container images with Buildah, and installs them with Podman in a guest's root."""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from .debian import Packages

CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"

# As the manual tells users to add the binary to their own image.
APPLICATION = """
FROM scratch
COPY busybox /bin/sh
COPY --from=leasehold /usr/bin/leasehold /usr/local/bin/
USER 1000
ENTRYPOINT ["leasehold", "entrypoint", "--"]
"""

# The guest has no systemd, and `pivot_root` does not work on an initramfs.
CONTAINERS_CONFIG = """
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
no_pivot_root = true

[containers]
log_driver = "k8s-file"
netns = "host"
"""

STORAGE_CONFIG = """
[storage]
driver = "vfs"
graphroot = "/home/containers"
runroot = "/run/containers"
"""


def install_podman(root: Path, packages: Packages) -> None:
    """Create `root` with Podman and its configuration."""
    unused = shutil.ignore_patterns("doc", "locale", "man", "podman-remote")
    shutil.copytree(packages.podman, root, symlinks=True, ignore=unused)

    (root / "etc/containers/containers.conf").write_text(CONTAINERS_CONFIG)
    (root / "etc/containers/storage.conf").write_text(STORAGE_CONFIG)
    (root / "etc/passwd").write_text("root:x:0:0::/home:/bin/sh\n")
    (root / "etc/hosts").touch()
    (root / "etc/resolv.conf").touch()


def build(root: Path, packages: Packages, context: Path) -> None:
    """Write `leasehold.tar`, the image of `context`, and `application.tar` to `root`."""
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        buildah = ["buildah", "--storage-driver=vfs"]
        buildah += [f"--root={scratch}/storage", f"--runroot={scratch}/state"]
        options = ["--quiet", "--pull-never", "--isolation=chroot", "--platform=linux/arm64"]

        # The image takes only its certificates from another one. A local image replaces that one,
        # so that the test needs no registry.
        containerfile = (context / "Containerfile").read_text()
        (base_name,) = re.findall(r"FROM (\S+) AS certificates", containerfile)
        base = scratch / "base"
        _write_context(base, f"FROM scratch\nCOPY *.crt {CERTIFICATES}\n", Path(CERTIFICATES))

        application = scratch / "application"
        _write_context(application, APPLICATION, packages.system / "bin/busybox")

        contexts = {base_name: base, "leasehold": context, "application": application}
        for tag, folder in contexts.items():
            subprocess.run([*buildah, "build", *options, "--tag", tag, folder], check=True)

        for tag in ("leasehold", "application"):
            archive = f"docker-archive:{root}/{tag}.tar:localhost/{tag}:latest"
            subprocess.run([*buildah, "push", "--quiet", tag, archive], check=True)


def _write_context(folder: Path, containerfile: str, content: Path) -> None:
    folder.mkdir()
    (folder / "Containerfile").write_text(containerfile)
    shutil.copy(content, folder)
