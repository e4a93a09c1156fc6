"""Hosts as network namespaces on one bridge. Use it only inside a sandbox."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

SUBNET = "10.77.0."
OBSERVER = "observer"
"""The host on which the calling process runs."""

now = time.monotonic
"""One clock for all hosts: network namespaces share CLOCK_MONOTONIC."""


class Route(NamedTuple):
    """The packets from any of the sources to any of the targets."""

    sources: Sequence[str]
    targets: Sequence[str]


def between(one: Sequence[str], other: Sequence[str]) -> list[Route]:
    """Return both directions between two groups of hosts."""
    return [Route(one, other), Route(other, one)]


def sh(*command: object, stdin: str = "", timeout: float = 60) -> str:
    """Run a command, and return its output."""
    words = [str(word) for word in command]
    done = subprocess.run(
        words, input=stdin, text=True, capture_output=True, timeout=timeout, cwd="/"
    )
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout.strip()


def wait_for[T](what: str, condition: Callable[[], T], timeout: float = 120) -> T:
    """Poll until the condition returns a true value. An exception counts as false."""
    deadline = now() + timeout
    cause: Exception | None = None
    while now() < deadline:
        try:
            if result := condition():
                return result
        except Exception as error:
            cause = error
        time.sleep(0.2)
    raise TimeoutError(f"waited {timeout:.0f} s for {what}") from cause


def sleep_until(moment: float) -> None:
    """Sleep until `now()` reaches the moment."""
    time.sleep(max(0, moment - now()))


class Network:
    """Hosts that are connected by a bridge, which has the namespace `switch` to itself."""

    def __init__(self, hosts: Iterable[str], logs: Path) -> None:
        # In a new sandbox, the parent is process 1 and `/run` is empty. Anywhere else, the commands
        # below would change the machine's own network.
        if os.getppid() != 1 or os.listdir("/run"):
            raise RuntimeError("a network can only be created in a new sandbox")
        self.logs = logs
        self.address = {host: f"{SUBNET}{10 + n}" for n, host in enumerate([OBSERVER, *hosts])}
        self._processes: dict[str, list[subprocess.Popen[bytes]]] = {}
        sh("ip", "netns", "attach", OBSERVER, os.getpid())
        sh("ip", "netns", "add", "switch")
        self._ip("switch", "link add br0 up type bridge")
        for host, address in self.address.items():
            if host != OBSERVER:
                sh("ip", "netns", "add", host)
            self._ip("switch", f"link add p-{host} up master br0 type veth peer eth0 netns {host}")
            self._ip(host, "link set lo up", "link set eth0 up", f"addr add {address}/24 dev eth0")

    def spawn(
        self, host: str, *command: object, stdout: Path | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a process on a host. Its output goes to the host's log by default."""
        words = ["ip", "netns", "exec", host, *map(str, command)]
        log = self.logs / f"{host}.log"
        with (stdout or log).open("a") as output, log.open("a") as errors:
            process = subprocess.Popen(words, stdout=output, stderr=errors, cwd="/run")
        self._processes.setdefault(host, []).append(process)
        return process

    def send_signal(self, host: str, number: signal.Signals) -> None:
        """Send a signal to every process of a host."""
        for pid in sh("ip", "netns", "pids", host).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def kill(self, host: str) -> None:
        """Kill every process of a host. Its kernel keeps running, and resets connections."""
        # Otherwise an agent can outlive its program for long enough to release the locks.
        self.send_signal(host, signal.SIGSTOP)
        while sh("ip", "netns", "pids", host):
            self.send_signal(host, signal.SIGKILL)
        for process in self._processes.pop(host, []):
            process.wait()

    def drop(self, routes: Iterable[Route], percent: int = 100) -> None:
        """Silently drop the IP packets on these routes, and on no others. ARP still passes."""

        def ports(hosts: Sequence[str]) -> str:
            return "{" + ",".join(f'"p-{host}"' for host in hosts) + "}"

        # The bridge drops them: a rule on the sending host would make its `send` fail instead.
        chance = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        rules = "".join(
            f"iifname {ports(sources)} oifname {ports(targets)} ether type ip {chance} drop\n"
            for sources, targets in routes
        )
        chain = f"chain faults {{\ntype filter hook forward priority 0\n{rules}}}"
        script = f"flush ruleset\ntable bridge chaos {{\n{chain}\n}}\n"
        sh("ip", "netns", "exec", "switch", "nft", "-f", "-", stdin=script)

    def heal(self) -> None:
        """Stop dropping packets."""
        self.drop([])

    def others(self, side: Sequence[str]) -> list[str]:
        """Return all other hosts. The observer is left out, so it can reach both sides."""
        return [host for host in self.address if host not in (*side, OBSERVER)]

    def isolate(self, *side: str) -> None:
        """Partition these hosts from the others."""
        self.drop(between(side, self.others(side)))

    def move_address(self, address: str, old: str | None, new: str) -> None:
        """Move a virtual IP. Flushing the neighbour caches stands in for a gratuitous ARP."""
        if old:
            self._ip(old, f"addr del {address}/32 dev eth0")
        self._ip(new, f"addr add {address}/32 dev eth0")
        for host in self.address:
            self._ip(host, f"neigh flush to {address}")

    @contextlib.contextmanager
    def latency(self, hosts: Sequence[str], round_trip: float) -> Iterator[None]:
        """Put the hosts behind a slow link.

        Not every kernel has netem. So the hosts move to a second bridge, and `chaos.slow_link`
        delays the frames between two TAP devices, `near` and `far`, which join the bridges.
        """
        link = self.spawn("switch", sys.executable, "-m", "chaos.slow_link", round_trip / 2)
        wait_for("the slow link", lambda: sh("ip", "-n", "switch", "link", "show", "far"))
        self._ip("switch", "link add br1 up type bridge")
        self._ip("switch", "link set near up master br1", "link set far up master br0")
        self._ip("switch", *(f"link set p-{host} master br1" for host in hosts))
        yield
        self._ip("switch", *(f"link set p-{host} master br0" for host in hosts), "link del br1")
        link.kill()
        link.wait()

    def connections(self, host: str, port: int) -> int:
        """Return how many connections to a port the host considers established."""
        sockets = sh("ss", "-N", host, "-Htn", "state", "established", f"sport = :{port}")
        return len(sockets.splitlines())

    def _ip(self, host: str, *commands: str) -> None:
        sh("ip", "-n", host, "-batch", "-", stdin="\n".join(commands) + "\n")
