"""The CLI's commands, on Redis and on the local file."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from arm64 import doctor
from arm64.debian import Packages
from arm64.guest import REDIS_URL, Guest, boot
from arm64.machine import assemble
from conformance.processes import environment

BUSY = 75
LOST = 70


@pytest.fixture(scope="module")
def booted(
    tmp_path_factory: pytest.TempPathFactory, packages: Packages, binary: Path, redis_port: int
) -> Iterator[Guest]:
    machine = assemble(tmp_path_factory.mktemp("machine"), packages, binary)
    with boot(machine, redis_port) as guest:
        assert guest.check("uname -m") == "aarch64"
        yield guest


@pytest.fixture(params=[REDIS_URL, "sqlite:"], ids=["redis", "sqlite"])
def guest(booted: Guest, request: pytest.FixtureRequest) -> Guest:
    """Select a store, and enter an empty directory."""
    booted.check(f"export LEASEHOLD_URL={request.param}; cd $(mktemp -d)")
    return booted


def test_run_passes_on_token_and_exit_code(guest: Guest) -> None:
    outcome = guest.run("leasehold run code --quiet -- sh -c 'echo $LEASEHOLD_TOKEN; exit 3'")

    assert outcome.code == 3
    assert int(outcome.output) > 0


def test_held_lock_is_busy_and_listed(guest: Guest) -> None:
    guest.check("leasehold acquire invoices --ttl 1h --label march")

    assert guest.run("leasehold run invoices --wait 0s -- true").code == BUSY
    assert "invoices" in guest.check("leasehold list | cat")
    assert "march" in guest.check("leasehold inspect invoices --json")


def test_one_lock_loses_no_update(guest: Guest) -> None:
    assert count_in_parallel(guest, ["counter"] * 4) == 12


def test_control_separate_locks_lose_updates(guest: Guest) -> None:
    assert count_in_parallel(guest, ["a", "b", "c", "d"]) < 12


def count_in_parallel(guest: Guest, locks: list[str]) -> int:
    """Start a process for each lock that increments one counter three times, and return the sum."""
    guest.check("echo 0 > count")
    increment = "sh -c 'value=$(cat count); sleep 0.5; echo $((value + 1)) > count'"

    workers = [
        guest.start(f"for _ in 1 2 3; do leasehold run {lock} -- {increment}; done")
        for lock in locks
    ]
    for worker in workers:
        guest.check(f"wait {worker}")

    return int(guest.check("cat count"))


def test_nested_run_joins_outer_run(guest: Guest) -> None:
    outcome = guest.run("leasehold run nested -- leasehold run nested --wait 0s -- true")

    assert outcome.code == 0


def test_killed_run_ends_descendants_and_frees_lock(guest: Guest) -> None:
    command = "sh -c 'setsid sleep 3600 & echo $! > pid; wait'"
    holder = guest.start(f"leasehold run killed --ttl 1h -- {command}")
    guest.wait_until("test -s pid")
    guest.check("test -e /proc/$(cat pid)")

    guest.check(f"kill -KILL {holder}")

    assert guest.run("leasehold run killed --wait 3m -- test ! -e /proc/$(cat pid)").code == 0


def test_command_of_stopped_run_ends_before_next_grant(guest: Guest) -> None:
    command = "sh -c 'echo $$ > pid; exec sleep 3600'"
    holder = guest.start(f"leasehold run stopped --ttl 15s -- {command}")
    guest.wait_until("test -s pid")

    guest.check(f"kill -STOP {holder}")

    assert guest.run("leasehold run stopped --wait 3m -- test ! -e /proc/$(cat pid)").code == 0
    assert guest.run(f"kill -CONT {holder}; wait {holder}").code == LOST


def test_expiring_lease_terminates_command(guest: Guest) -> None:
    outcome = guest.run("leasehold run expiring --ttl 10s --no-renew -- sleep 180")

    assert outcome.code == LOST


def test_agent_holds_lock_until_its_input_ends(guest: Guest) -> None:
    guest.start("client agent responses")
    guest.wait_until("grep -qs token responses")
    assert guest.run("leasehold run agent --wait 0s -- true").code == BUSY

    guest.check("touch responses.close")

    assert guest.run("leasehold run agent --wait 3m -- true").code == 0


def test_doctor_finds_that_locks_work(guest: Guest) -> None:
    passed = doctor.passed_checks(guest)

    assert passed >= {"lock.mutex", "lock.semaphore", "host.clock", "host.processes"}


def test_verify_finds_no_violation(guest: Guest) -> None:
    # At a higher rate, an emulated processor may be too slow for a conclusive result.
    options = "--seconds 75 --processes 2 --rate 4"
    if "LEASEHOLD_SEED" in os.environ:
        options += f" --seed {os.environ['LEASEHOLD_SEED']}"

    outcome = guest.run(f"leasehold verify {options} 2> progress")

    assert outcome.code == 0


def test_host_and_guest_exclude_each_other(booted: Guest, redis_port: int) -> None:
    def acquire_on_host(lock: str) -> int:
        command = [os.environ["LEASEHOLD_PROGRAM"], "acquire", lock, "--ttl=1h", "--wait=0s"]
        variables = environment(LEASEHOLD_URL=f"redis://127.0.0.1:{redis_port}")
        return subprocess.run(command, env=variables).returncode

    def acquire_in_guest(lock: str) -> int:
        return booted.run(f"leasehold acquire {lock} --ttl=1h --wait=0s --url {REDIS_URL}").code

    assert acquire_on_host("host") == 0
    assert acquire_in_guest("guest") == 0

    assert acquire_in_guest("host") == BUSY
    assert acquire_on_host("guest") == BUSY
