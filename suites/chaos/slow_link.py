"""Copies Ethernet frames between the taps `near` and `far`. Argument: the delay in seconds."""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002


def open_tap(name: bytes) -> int:
    """Create a tap, which exists until this process exits."""
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name, IFF_TAP_NO_PI))
    return tap


def forward(delay: float) -> None:
    """Forward frames in both directions, forever."""
    near, far = open_tap(b"near"), open_tap(b"far")
    frames: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout = max(0, frames[0][0] - time.monotonic()) if frames else None
        for tap in select.select([near, far], [], [], timeout)[0]:
            target = far if tap == near else near
            frames.append((time.monotonic() + delay, target, os.read(tap, 65536)))
        while frames and frames[0][0] <= time.monotonic():
            _, target, frame = frames.popleft()
            with suppress(OSError):  # the other tap is not up yet
                os.write(target, frame)


if __name__ == "__main__":
    forward(float(sys.argv[1]))
