"""Runs a command in a hidden console, and plays its user: `console.py [--screen] COMMAND …`.

The command writes to this program's output, or with `--screen` to the console. Each line of input
is an action: `ctrl-c`, `screen` (print the console's text as one line), or a key to type. At the
end of the input, this program waits for the command, and exits with its code.
"""

import ctypes
import signal
import struct
import subprocess
import sys
from ctypes import wintypes

assert sys.platform == "win32"

import _winapi
import msvcrt

kernel = ctypes.WinDLL("kernel32")


def device(name: str) -> int:
    """Open a part of the console."""
    access = _winapi.GENERIC_READ | _winapi.GENERIC_WRITE
    # 3 shares the device for reading and writing.
    return _winapi.CreateFile(name, access, 3, 0, _winapi.OPEN_EXISTING, 0, 0)


def screen() -> str:
    """Return the text that the console shows now."""
    text, count = ctypes.create_unicode_buffer(20_000), wintypes.DWORD()
    kernel.ReadConsoleOutputCharacterW(
        device("CONOUT$"), text, len(text) - 1, 0, ctypes.byref(count)
    )
    return " ".join(text.value.split())


def press(key: str) -> None:
    """Type a character."""
    for is_down in (1, 0):
        # An INPUT_RECORD: KEY_EVENT, down or up, repeat count, key code, scan code, character, and
        # modifiers.
        record = struct.pack("HiHHHHI", 1, is_down, 1, ord(key.upper()), 0, ord(key), 0)
        kernel.WriteConsoleInputW(device("CONIN$"), record, 1, ctypes.byref(wintypes.DWORD()))


def play(command: list[str]) -> int:
    """Run the command in this console."""
    signal.signal(signal.SIGINT, lambda *_: None)
    signal.signal(signal.SIGBREAK, lambda *_: None)
    kernel.SetConsoleCtrlHandler(None, False)  # a parent may have switched Ctrl-C off
    keys, display = (msvcrt.open_osfhandle(device(name), 0) for name in ("CONIN$", "CONOUT$"))
    if command[0] == "--screen":
        child = subprocess.Popen(command[1:], stdin=keys, stdout=display, stderr=display)
    else:
        child = subprocess.Popen(command, stdin=keys, stdout=sys.stdout, stderr=sys.stderr)
    for action in map(str.strip, sys.stdin):
        if action == "ctrl-c" and hasattr(ctypes.WinDLL("ntdll"), "wine_get_version"):
            press("\x03")  # Wine sends a generated event to this process group only
        elif action == "ctrl-c":
            kernel.GenerateConsoleCtrlEvent(signal.CTRL_C_EVENT, 0)
        elif action == "screen":
            print(screen())
        else:
            press(action)
    try:
        return child.wait(60)
    finally:
        child.kill()


# The program starts itself again, in a new console without a window.
if sys.argv[1] == "--inside":
    sys.exit(play(sys.argv[2:]))
again = [sys.executable, __file__, "--inside", *sys.argv[1:]]
flags = subprocess.CREATE_NO_WINDOW
sys.exit(subprocess.call(again, stdin=0, stdout=1, stderr=2, creationflags=flags))
