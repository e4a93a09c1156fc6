"""Tries the lock "a" through a conformance driver: `drive.py [--ctrl-c] URL DRIVER …`.

It prints the driver's last answer, and keeps the lock until its input ends. With `--ctrl-c`, it
instead prints how many processes the agent has added to this console, and waits until Ctrl-C has
terminated the driver.
Node.js needs this program under Wine, where it cannot use the pipes of Linux.
"""

import ctypes
import json
import signal
import subprocess
import sys
from typing import Any

assert sys.platform == "win32"

kernel = ctypes.WinDLL("kernel32")
interrupts = sys.argv[1] == "--ctrl-c"
url, *command = sys.argv[1 + interrupts :]
driver = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")


def ask(**request: object) -> Any:
    """Return the driver's answer to a command."""
    assert driver.stdin
    assert driver.stdout
    print(json.dumps(request), file=driver.stdin, flush=True)
    return json.loads(driver.stdout.readline())


def in_console() -> int:
    """Return how many processes share this console."""
    return int(kernel.GetConsoleProcessList((ctypes.c_uint * 99)(), 99))


answer, before = ask(id=1, do="connect", url=url), in_console()
if answer["result"] == "ok":
    answer = ask(id=2, do="acquire", name="a", kind="mutex", wait_ms=0, ttl_ms=3_600_000)
print(json.dumps(answer))
if interrupts:
    signal.signal(signal.SIGINT, lambda *_: None)
    print(in_console() - before if before else "no console")
    driver.wait(60)
else:
    sys.stdin.read()
    driver.communicate(timeout=60)
