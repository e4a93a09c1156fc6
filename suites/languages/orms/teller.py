"""The Python teller. `tellers.py` describes its commands.

Each data layer is a class with one method per scenario, which may be asynchronous.
"""

import asyncio
import inspect
import io
import json
import logging
import pkgutil
import signal
import sys
from dataclasses import dataclass
from typing import Any

import leasehold_lock
from leasehold_lock import InvalidRequest, Lock, Lost
from leasehold_lock._protocol import log

client = leasehold_lock.connect()


@dataclass
class ScenarioLocks:
    """The manual's code always asks for the same lock, and gets that of the scenario."""

    names: list[str]
    ttl: float

    def lock(self, _name: str) -> Lock:
        if len(self.names) == 1:
            return client.lock(self.names[0], ttl=self.ttl)
        return client.lock_all(self.names, ttl=self.ttl)


def main() -> None:
    # A shell makes its background jobs ignore this signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    layer = pkgutil.resolve_name(f"orms.{sys.argv[1]}")()

    warnings = io.StringIO()
    for stream in (warnings, sys.stderr):
        log.addHandler(logging.StreamHandler(stream))

    # The loop also runs between two commands, as in a service.
    with asyncio.Runner() as runner:
        while line := runner.run(asyncio.to_thread(sys.stdin.readline)):
            try:
                play(runner, layer, json.loads(line))
                report = {"outcome": "done", "detail": ""}
            except (Exception, KeyboardInterrupt) as error:
                report = {"outcome": outcome_of(error), "detail": repr(error)}

            report["warnings"] = warnings.getvalue()
            print(json.dumps(report), flush=True)


def play(runner: asyncio.Runner, layer: object, command: dict[str, Any]) -> None:
    arguments = [ScenarioLocks(command["names"], command["ttl"])]
    if command["scenario"] == "pay":
        arguments.append(command["order"])

    result = getattr(layer, command["scenario"])(*arguments)
    if inspect.iscoroutine(result):
        runner.run(result)  # on SIGINT, this cancels the task


def outcome_of(error: BaseException) -> str:
    if isinstance(error, Lost):
        return "stale" if error.reason == "stale" else "lost"
    return "invalid" if isinstance(error, InvalidRequest) else "failed"


if __name__ == "__main__":
    main()
