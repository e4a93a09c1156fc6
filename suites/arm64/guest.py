"""Boots a machine in QEMU, and runs shell commands through its serial port."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from .machine import Machine

REDIS_ADDRESS = "10.0.2.100:6379"

REDIS_URL = f"redis://{REDIS_ADDRESS}"
"""Where the guest finds the test's Redis server."""

CONDITION_TIMEOUT = 240
"""How many seconds a test waits for something that should happen soon."""


@dataclass(frozen=True)
class Outcome:
    """A command's exit code, and all that the guest printed meanwhile."""

    code: int
    output: str


class Guest:
    """One boot of a machine. All commands run in the same shell."""

    def __init__(self, qemu: subprocess.Popen[str]) -> None:
        self._qemu = qemu
        self._read_outcome()

    def start(self, command: str) -> int:
        """Start a command in the background, and return its process ID."""
        return int(self.check(f"{command} >> /tmp/background.log 2>&1 & echo $!"))

    def wait_until(self, condition: str) -> None:
        """Repeat a command until it succeeds."""
        loop = shlex.quote(f"until {condition}; do sleep 0.5; done")
        outcome = self.run(f"timeout {CONDITION_TIMEOUT} sh -c {loop}")
        assert outcome.code == 0, self.run("cat /tmp/background.log").output

    def check(self, command: str) -> str:
        """Run a command that must succeed, and return its output."""
        outcome = self.run(command)
        assert outcome.code == 0, f"`{command}` exited with {outcome.code}: {outcome.output}"
        return outcome.output

    def run(self, command: str) -> Outcome:
        """Run one line of shell code."""
        self._send(command)
        return self._read_outcome()

    def shut_down(self) -> None:
        """Write all data to the disk, and power off."""
        self.check("umount /home")
        self._send("poweroff -f")
        self._qemu.wait()

    def cut_power(self) -> None:
        """Stop at once, which loses all that the guest's kernel has not written to the disk."""
        self._qemu.kill()
        self._qemu.wait()

    def _send(self, command: str) -> None:
        # pytest shows this transcript if the test fails.
        print("$", command)
        print(command, file=self._qemu.stdin, flush=True)

    def _read_outcome(self) -> Outcome:
        assert self._qemu.stdout is not None
        output = ""
        for line in self._qemu.stdout:
            print(line, end="")
            output += line
            if end := re.search(r"<exit (\d+)>", output):
                return Outcome(int(end[1]), output[: end.start()].strip())

        raise RuntimeError(f"the guest has stopped: {output}")


@contextmanager
def boot(machine: Machine, redis_port: int | None = None, days_later: int = 0) -> Iterator[Guest]:
    """Run a machine that can reach nothing but `redis_port` on the host's loopback."""
    network = "user,id=network,restrict=on,ipv6=off"
    if redis_port is not None:
        network += f",guestfwd=tcp:{REDIS_ADDRESS}-cmd:socat - TCP:127.0.0.1:{redis_port}"
    wall_clock = datetime.now(UTC) + timedelta(days=days_later)

    command = ["qemu-system-aarch64", "-machine", "virt", "-cpu", "neoverse-n1", "-m", "2G"]
    command += ["-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"]
    command += ["-rtc", f"base={wall_clock:%Y-%m-%dT%H:%M:%S}"]
    command += ["-kernel", str(machine.kernel), "-initrd", str(machine.initramfs)]
    command += ["-append", "console=ttyAMA0 loglevel=1 panic=-1"]
    command += ["-drive", f"id=disk,file={machine.disk},format=raw,if=none"]
    command += ["-device", "virtio-blk-device,drive=disk"]
    command += ["-netdev", network, "-device", "virtio-net-device,netdev=network"]

    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace"
    ) as qemu:
        try:
            yield Guest(qemu)
        finally:
            qemu.kill()
