"""Assembles the files of a virtual machine: its kernel, root file system and disk."""

import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .debian import Packages

MODULES = (
    "virtio_ring",
    "virtio",
    "virtio_mmio",
    "failover",
    "net_failover",
    "virtio_net",
    "virtio_blk",
)
"""The drivers of the network card and the disk, each after those that it needs."""


@dataclass(frozen=True)
class Machine:
    """The files from which QEMU boots."""

    kernel: Path
    initramfs: Path
    disk: Path
    """The guest's `/home`. Nothing else survives a reboot."""


def assemble(folder: Path, packages: Packages, binary: Path) -> Machine:
    """Create a machine in `folder`. Its root file system also gets the files in `folder/root`."""
    root = folder / "root"
    (root / "bin").mkdir(parents=True, exist_ok=True)
    shutil.copy(binary, root / "bin/leasehold")
    shutil.copy(packages.system / "bin/busybox", root / "bin")
    shutil.copy(Path(__file__).with_name("client.sh"), root / "bin/client")
    shutil.copy(Path(__file__).with_name("init.sh"), root / "init")

    # The guest loads the modules in the order of their file names.
    (root / "modules").mkdir()
    for position, name in enumerate(MODULES):
        (module,) = packages.system.rglob(f"{name}.ko")
        shutil.copy(module, root / f"modules/{position}-{module.name}")

    initramfs = folder / "initramfs"
    files = subprocess.check_output(["find", "."], cwd=root)
    pack = ["cpio", "--quiet", "--create", "--format=newc", "--owner=0:0", f"--file={initramfs}"]
    subprocess.run(pack, input=files, cwd=root, check=True)

    disk = folder / "disk"
    subprocess.run(["mkfs.ext4", "-q", disk, "2G"], check=True)

    (kernel,) = packages.system.glob("boot/vmlinuz-*")
    return Machine(kernel, initramfs, disk)
