"""The container image under Podman, with a read-only root and without capabilities."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from arm64 import images
from arm64.debian import Packages
from arm64.guest import REDIS_URL, Guest, boot
from arm64.machine import assemble

BUSY = 75

RUN = (
    "podman run --pull never --read-only --read-only-tmpfs=false --cap-drop all"
    " --security-opt no-new-privileges --env LEASEHOLD_URL --volume /tmp/shared:/shared"
)


@pytest.fixture(scope="module")
def guest(
    tmp_path_factory: pytest.TempPathFactory,
    packages: Packages,
    context: Path,
    binary: Path,
    redis_port: int,
) -> Iterator[Guest]:
    folder = tmp_path_factory.mktemp("machine")
    images.install_podman(folder / "root", packages)
    images.build(folder / "root", packages, context)

    with boot(assemble(folder, packages, binary), redis_port) as guest:
        guest.check("podman load --quiet --input /leasehold.tar")
        guest.check("podman load --quiet --input /application.tar")
        guest.check("mkdir -m 777 shared && cp /bin/client shared")
        guest.check(f"export LEASEHOLD_URL={REDIS_URL}")
        yield guest


def test_image_has_certificates_and_licences(guest: Guest) -> None:
    files = guest.check("(cd $(podman image mount leasehold) && find . -type f -size +0)").split()

    assert f".{images.CERTIFICATES}" in files
    assert "./usr/share/licenses/leasehold/LICENSES-OF-LIBRARIES.txt" in files


def test_run_holds_its_lock_as_process_1(guest: Guest) -> None:
    output = guest.check(f"{RUN} leasehold run report --quiet -- leasehold list")

    assert "report" in output


def test_container_without_url_gets_no_private_lock(guest: Guest) -> None:
    outcome = guest.run("podman run --pull never leasehold acquire private --ttl 1m")

    assert outcome.code != 0
    assert "LEASEHOLD_URL" in outcome.output


def test_sidecar_runs_without_root_and_stops_cleanly(guest: Guest) -> None:
    guest.check(f"{RUN} --detach --name sidecar leasehold agent --socket /shared/agent.sock")
    guest.wait_until("test -S shared/agent.sock")
    assert guest.check("stat -c %u shared/agent.sock") == "65532"

    guest.check("podman stop --time 180 sidecar")

    assert guest.check("podman wait sidecar") == "0"


def test_stopped_application_frees_its_lock(guest: Guest) -> None:
    start_application(guest, "stopped")

    guest.check("podman stop --time 180 stopped")

    assert guest.run("leasehold run stopped --wait 0s -- true").code == 0


def test_control_killed_application_keeps_its_lock(guest: Guest) -> None:
    start_application(guest, "killed")

    guest.check("podman kill killed && podman wait killed")

    assert guest.run("leasehold run killed --wait 0s -- true").code == BUSY


def start_application(guest: Guest, name: str) -> None:
    """Start a container, and wait until it holds the lock of the same name."""
    guest.check(f"{RUN} --detach --name {name} application /shared/client {name} /shared/{name}")
    guest.wait_until(f"grep -qs token shared/{name}")
