"""Puts the `leasehold` binary into the wheel: a prebuilt one, or one that cargo builds now."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, NoReturn

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags

BUILD = ["build", "--locked", "--release", "--package", "leasehold-cli", "--all-features"]

OTHER_REMEDIES = """\
  - Install a prebuilt wheel of leasehold-lock for this platform.
  - Set LEASEHOLD_WHEEL_PROGRAM to the path of a `leasehold` binary, to package that one.
  - Set LEASEHOLD_NO_BINARY=1 to install without the binary. The package then needs
    LEASEHOLD_AGENT, LEASEHOLD_PROGRAM, or `leasehold` in the PATH when it runs."""


class ProgramHook(BuildHookInterface[Any]):
    """Adds the binary as a script, and tags the wheel with the platforms on which it runs."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Change the wheel before it is built."""
        if version == "editable":
            return
        if prebuilt := os.environ.get("LEASEHOLD_WHEEL_PROGRAM"):
            program = Path(prebuilt)
            if not program.is_file():
                raise SystemExit(f"error: LEASEHOLD_WHEEL_PROGRAM names no file: {prebuilt}")
        elif os.environ.get("LEASEHOLD_NO_BINARY", "").lower() not in ("", "0", "false", "no"):
            return
        else:
            program = build(Path(self.root, "../..").resolve())
        platform = os.environ.get("LEASEHOLD_WHEEL_PLATFORM") or this_platform()
        suffix = ".exe" if platform.startswith("win") else ""
        build_data["shared_scripts"][str(program)] = f"leasehold{suffix}"
        licences = program.with_name("LICENSES-OF-LIBRARIES.txt")
        if licences.exists():
            build_data["force_include"][str(licences)] = f"leasehold_lock/{licences.name}"
        build_data["tag"] = f"py3-none-{platform}"
        build_data["pure_python"] = False


def build(workspace: Path) -> Path:
    """Build the binary with cargo, and return its path."""
    if not (workspace / "crates/leasehold-cli/Cargo.toml").is_file():
        refuse(
            "this source distribution does not contain the Rust sources",
            "Install from the Git repository: pip install 'git+URL#subdirectory=clients/python'",
        )
    cargo = shutil.which("cargo")
    if cargo is None:
        refuse(
            "there is no Rust toolchain: `cargo` is not in the PATH",
            "Install Rust (https://rustup.rs) and a C compiler, and try again.",
        )
    command = [cargo, *BUILD, "--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=workspace, stdout=subprocess.PIPE, check=False)
    # Cargo names the file, since its settings can move the target directory.
    messages = [json.loads(line) for line in built.stdout.splitlines() if line.startswith(b"{")]
    programs = [message["executable"] for message in messages if message.get("executable")]
    if built.returncode != 0 or not programs:
        refuse(
            "`cargo build` failed with the messages above",
            "Update Rust (`rustup update stable`), install a C compiler, and try again.",
        )
    return Path(programs[-1])


def refuse(cause: str, remedy: str) -> NoReturn:
    """Stop the installation with a message instead of a traceback."""
    raise SystemExit(
        f"error: leasehold-lock cannot build its `leasehold` binary, because {cause}.\n"
        f"Do one of these:\n  - {remedy}\n{OTHER_REMEDIES}"
    )


def this_platform() -> str:
    """Return the wheel tag of this machine. A local build promises nothing about other Linuxes."""
    return next(tag for tag in platform_tags() if not tag.startswith(("manylinux", "musllinux")))
