"""The local file, a day after a shutdown or a power cut."""

from pathlib import Path

import pytest

from arm64 import doctor
from arm64.debian import Packages
from arm64.guest import Guest, boot
from arm64.machine import Machine, assemble

BUSY = 75

LEASE = 30
"""The seconds of a lease or cooldown that expires soon after the next boot."""

NIGHTLY_JOB = f"leasehold run nightly --wait 0s --min-hold {LEASE}s -- true"

PRINT_TOKEN = "leasehold run tokens --quiet -- sh -c 'echo $LEASEHOLD_TOKEN'"


@pytest.fixture
def machine(tmp_path: Path, packages: Packages, binary: Path) -> Machine:
    return assemble(tmp_path, packages, binary)


def test_cooldown_counts_from_start_of_next_boot(machine: Machine) -> None:
    with boot(machine) as guest:
        guest.check("leasehold run long --min-hold 1h -- true")
        guest.check(NIGHTLY_JOB)
        guest.shut_down()

    with boot(machine, days_later=1) as guest:
        wait_until_uptime_exceeds_lease(guest)

        assert guest.run(NIGHTLY_JOB).code == 0
        assert guest.run("leasehold run long --wait 0s -- true").code == BUSY


def test_control_cooldown_in_fresh_file_starts_again(machine: Machine) -> None:
    with boot(machine) as guest:
        guest.check(NIGHTLY_JOB)
        guest.shut_down()

    with boot(machine, days_later=1) as guest:
        wait_until_uptime_exceeds_lease(guest)
        # The file now looks as if a sandbox with its own boot ID had just run the job.
        guest.check("touch ~/.local/state/leasehold/locks.db")

        assert guest.run(NIGHTLY_JOB).code == BUSY


def test_lease_counts_from_boot_after_power_cut(machine: Machine) -> None:
    with boot(machine) as guest:
        start_holder(guest, "long", ttl="1h")
        start_holder(guest, "backup", ttl=f"{LEASE}s")
        guest.check("sync")
        guest.cut_power()

    with boot(machine, days_later=1) as guest:
        wait_until_uptime_exceeds_lease(guest)

        assert guest.run("leasehold run backup --wait 0s -- true").code == 0
        assert guest.run("leasehold run long --wait 0s -- true").code == BUSY


def test_power_cut_keeps_file_intact_and_tokens_rising(machine: Machine) -> None:
    with boot(machine) as guest:
        guest.check(f"{PRINT_TOKEN} > tokens && sync")
        guest.start("while leasehold run load -- true; do :; done")
        guest.check(f"for _ in $(seq 10); do {PRINT_TOKEN}; done >> tokens")
        tokens = [int(line) for line in guest.check("cat tokens").split()]
        guest.cut_power()

    with boot(machine, days_later=1) as guest:
        assert len(tokens) == 11
        assert int(guest.check(PRINT_TOKEN)) > max(tokens)
        assert "sqlite.integrity" in doctor.passed_checks(guest)


def start_holder(guest: Guest, lock: str, ttl: str) -> None:
    guest.start(f"leasehold run {lock} --ttl {ttl} -- sh -c 'touch {lock}; sleep 3600'")
    guest.wait_until(f"test -e {lock}")


def wait_until_uptime_exceeds_lease(guest: Guest) -> None:
    """Wait without opening the lock file, since any client would start the count."""
    guest.wait_until(f"test $(cut -d . -f 1 /proc/uptime) -gt {LEASE + 3}")
