"""Windows: a connection is a named pipe, and the agent is a child with a hidden console."""

import sys

assert sys.platform == "win32"

import _overlapped
import _thread
import _winapi
import asyncio
import errno
import os
import subprocess
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import BuiltinFunctionType
from urllib.parse import quote, unquote

from .._errors import NoAgent
from .shared import Address, exited, is_system_error, not_installed

PROGRAM = "leasehold.exe"

SCRIPTS = ("../Scripts", "../../Scripts")
"""Where pip puts the binary, seen from `site-packages`: with `--user`, and without."""

_PIPES = "\\\\.\\pipe\\"

_MAY_IDENTIFY = 0x0011_0000
"""SECURITY_SQOS_PRESENT and SECURITY_IDENTIFICATION: the server cannot act as this user."""

_ERROR_IO_INCOMPLETE = 996

_START_TIMEOUT = 30.0
"""How many seconds an agent may take to open its pipe. A virus scanner may read it first."""

_CONNECT_TIMEOUT = 5.0
"""How many seconds an agent may take to accept a connection."""

now: Callable[[], float] = time.perf_counter
"""Return the seconds of `QueryPerformanceCounter`, which includes sleep and hibernation."""


def user() -> int:
    """Return a constant, since a process cannot change its user."""
    return 0


def on_fork(step: Callable[[], None]) -> None:
    """Do nothing, since Windows has no fork."""


def close_inherited() -> None:
    """Do nothing, since no child inherits a pipe."""


def absolute_url_path(path: str) -> str:
    """Return the path of a `sqlite:` URL, made absolute."""
    file, mark, options = path.partition("?")
    has_drive = file[:1] + file[2:3] == "/:"  # as in /C:/locks.db
    if file.startswith(("//", "\\\\")) or has_drive:
        return path  # a network share, or the form of a file URL
    return quote(os.path.abspath(unquote(file)), safe=":\\") + mark + options


class Socket:
    """A named pipe that behaves like a non-blocking socket, by overlapped I/O.

    `KeyboardInterrupt` may be raised after any call. So an operation is started and remembered in
    one step of C code, and no call lies between forgetting it and returning its result.
    """

    def __init__(self, handle: int) -> None:
        self._handle = handle
        # Each list has the pending operation, if any. It is a list so that `extend(map(...))` can
        # start the operation and store it in one step.
        self._reads: list[tuple[_winapi.Overlapped, int]] = []
        self._writes: list[tuple[_winapi.Overlapped, int]] = []
        self._arrived = b""

    def fileno(self) -> int:
        """Return the handle, or -1 once it is closed."""
        return self._handle

    def send(self, data: bytearray, _flags: int) -> int:
        """Write, and return how much. After `BlockingIOError`, pass the same bytes again."""
        writes = self._writes
        try:
            if not writes:
                writes.extend(
                    map(_winapi.WriteFile, (self._handle,), (bytes(data),), (True,), strict=True)
                )
            count, status = writes[0][0].GetOverlappedResult(False)
        except OSError as error:
            if not is_system_error(error):
                raise  # from a signal handler
            writes.clear()
            raise BrokenPipeError from error

        if status == _ERROR_IO_INCOMPLETE:
            raise BlockingIOError
        if status:
            # Windows cancels a write when the thread that began it exits, and does not say how much
            # was written, so the stream cannot be continued.
            self.close()
            raise BrokenPipeError

        del writes[0]
        return count

    def recv(self, size: int) -> bytes:
        """Return what has arrived, or nothing once the pipe has ended."""
        reads = self._reads
        try:
            while len(self._arrived) < size:
                if not reads:
                    reads.extend(
                        map(_winapi.ReadFile, (self._handle,), (size,), (True,), strict=True)
                    )
                read = reads[0][0]
                # A read that was cancelled with its thread is complete and empty.
                if read.GetOverlappedResult(False)[1] == _ERROR_IO_INCOMPLETE:
                    break
                data = read.getbuffer() or b""
                if reads and reads[0][0] is read:  # unless a signal handler was faster
                    self._arrived += data
                    del reads[0]
        except OSError as error:
            if not is_system_error(error):
                raise  # from a signal handler
            reads.clear()
        else:
            if not self._arrived:
                raise BlockingIOError(errno.EAGAIN, "nothing has arrived")

        data, self._arrived = self._arrived, b""
        return data

    def poll(self, seconds: float, is_writing: bool, waker: Waker | None = None) -> None:
        """Wait until the pipe is ready, or the waker is woken.

        Only Unix needs `is_writing`: here, the wait always includes a pending write.
        """
        reads = self._reads[:]  # a copy keeps the events open
        if not reads or self._arrived:
            return  # `recv` has work to do

        operations = reads + self._writes
        events = [each.event for each, _ in operations] + ([waker.event] if waker else [])
        has_greenlets = not isinstance(time.sleep, BuiltinFunctionType)  # they patch it
        if not has_greenlets:
            with suppress(InterruptedError):  # Ctrl-C, whose handler runs next
                _winapi.WaitForMultipleObjects(events, False, int(seconds * 1000) + 1)
            return

        # gevent and eventlet cannot wait for an event, and other greenlets must run meanwhile.
        # `WaitForSingleObject` returns 0 once an event is set.
        until = now() + seconds
        while all(_winapi.WaitForSingleObject(event, 0) for event in events) and now() < until:
            time.sleep(0.002)

    def close(self) -> None:
        """End the connection, and wake the threads that poll it."""
        handle, self._handle = self._handle, -1
        if handle < 0:
            return

        for operation, _ in self._reads + self._writes:
            with suppress(OSError):  # it has failed before
                operation.cancel()
                operation.GetOverlappedResult(True)

        self._reads.clear()
        self._writes.clear()
        _winapi.CloseHandle(handle)

    hang_up = close_inherited = __del__ = close


class Waker:
    """Wakes the thread that polls a pipe."""

    def __init__(self) -> None:
        self.event = _overlapped.CreateEvent(None, False, False, None)

    def wake(self) -> None:
        """End the current `poll`, or else the next."""
        _overlapped.SetEvent(self.event)

    def clear(self) -> None:
        """Do nothing, since a wait resets the event."""

    def close(self) -> None:
        """Free its handle."""
        _winapi.CloseHandle(self.event)


class LoopReader:
    """Calls `read` when a pipe is readable. Only the loop keeps `read`, until it is closed.

    A thread does that, since no public function of either event loop can wait for a pipe. So
    unlike on Unix, `read` does not run on the loop's thread.

    The owner learns that the loop was closed when `read` is collected, so this class must keep no
    strong reference to it.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, socket: Socket, read: Callable[[], None]
    ) -> None:
        self._socket = socket
        self._read = weakref.ref(read)
        self._waker = Waker()
        weakref.finalize(self, self._waker.close).atexit = False
        # Only this timer keeps `read` alive. It is due in 30 years, and the loop drops it when it
        # is closed, which ends the thread.
        self._timer = weakref.ref(loop.call_later(1e9, read))
        _thread.start_new_thread(self._serve, ())

    def _serve(self) -> None:
        while self._socket.fileno() >= 0 and self._read_once():
            self._socket.poll(1.0, True, self._waker)

    def _read_once(self) -> bool:
        if read := self._read():
            read()
        return read is not None

    def wait_writable(self) -> None:
        """Also call `read` when a write has finished."""
        self._waker.wake()

    def stop(self) -> None:
        """Let go of the pipe, before it is closed."""
        if timer := self._timer():
            timer.cancel()


class _Process(subprocess.Popen[bytes]):
    def __del__(self) -> None:
        """Give no `ResourceWarning`: the agent exits by itself, with its last connection."""


_agents: dict[Address, _Process] = {}
"""The agents that this process has started."""


def start(program: str) -> tuple[Socket, Address]:
    """Start an agent that serves a new pipe. Return its first connection and its address."""
    for gone in [address for address, agent in _agents.items() if agent.poll() is not None]:
        del _agents[gone]

    address = f"{_PIPES}leasehold-{os.urandom(16).hex()}"
    command = [program, "agent", "--detach", "--socket", address]
    null = subprocess.DEVNULL

    # With a console of its own, the agent gets no Ctrl-C of the user, and outlives the window.
    flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
    try:
        agent = _Process(command, stdin=null, stdout=null, stderr=null, creationflags=flags)
    except FileNotFoundError as error:
        raise not_installed(program) from error
    _agents[address] = agent

    deadline = now() + _START_TIMEOUT
    while (code := agent.poll()) is None:
        with suppress(FileNotFoundError):
            return connect(address), address
        if now() > deadline:
            agent.kill()
            raise NoAgent(f"`{program} agent` did not start within {_START_TIMEOUT:.0f} s")
        time.sleep(0.002)
    raise exited(program, code)


def connect(address: Address) -> Socket:
    """Connect to an agent."""
    name = os.fsdecode(address)
    if not name.lower().startswith(_PIPES):  # or the requests would overwrite a file
        raise OSError(errno.EINVAL, f"the address of an agent is a named pipe, {_PIPES}NAME")

    access = _winapi.GENERIC_READ | _winapi.GENERIC_WRITE
    flags = _winapi.FILE_FLAG_OVERLAPPED | _MAY_IDENTIFY
    deadline = now() + _CONNECT_TIMEOUT
    while True:
        try:
            return Socket(_winapi.CreateFile(name, access, 0, 0, _winapi.OPEN_EXISTING, flags, 0))
        except OSError as error:
            if error.winerror != _winapi.ERROR_PIPE_BUSY:
                raise
        if now() > deadline:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "it accepts no connection")
        time.sleep(0.002)


def connect_own(address: Address) -> Socket:
    """Reject a pipe of another user, who may have taken the name after our agent had exited."""
    if _is_running(address):
        connection = connect(address)
        if _is_running(address):
            return connection
        connection.close()
    raise ConnectionRefusedError("the agent has exited")


def _is_running(address: Address) -> bool:
    return address in _agents and _agents[address].poll() is None
