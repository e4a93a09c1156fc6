"""What the modules of all systems use."""

import sys

from .._errors import NoAgent

Address = str | bytes

HOW_TO_INSTALL = (
    "the program `leasehold` is not installed: install leasehold-lock from its wheel, "
    "which has it, put it into the PATH, or name it in LEASEHOLD_PROGRAM"
)


def not_installed(program: str) -> NoAgent:
    """Return the error for a binary that does not exist."""
    return NoAgent(f"{HOW_TO_INSTALL} (there is no {program})")


def not_executable(program: str) -> NoAgent:
    """Return the error for a binary that this user may not execute."""
    return NoAgent(
        f"the agent cannot be started: {program} is not executable: run `chmod +x` on it, "
        "move it off a noexec mount, or name another binary in LEASEHOLD_PROGRAM"
    )


def socket_denied(path: str, error: OSError) -> NoAgent:
    """Return the error for a shared agent that this user may not connect to."""
    remedy = (
        "run the agent as this user"
        if sys.platform == "win32"
        else "add this user to the socket's group and start the agent with --mode 660, "
        "or use --mode 666; the socket's directory must be accessible too"
    )
    return NoAgent(f"this user may not use the agent at {path} ({error}): {remedy}")


def exited(program: str, code: int) -> NoAgent:
    """Return the error for an agent that did not start."""
    return NoAgent(
        f"`{program} agent` exited with code {code}: is the program older than this package?"
    )


def is_system_error(error: OSError) -> bool:
    """Tell the error of a system call from that of a signal handler, which is the caller's."""
    return error.errno is not None and not isinstance(error, TimeoutError)
