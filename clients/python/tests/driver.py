"""The conformance driver of this package: `driver.py [--async [--selector]]`.

suites/conformance/README.md describes the commands. Each hold is a `with` or `async with` block.
"""

import asyncio
import ctypes
import gc
import json
import logging
import os
import queue
import signal
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Callable, Generator, Mapping
from contextlib import AsyncExitStack, ExitStack, suppress
from typing import Any

IS_WINDOWS = sys.platform == "win32"


def ignore_hooks_of_the_package(**hooks: Callable[[], object]) -> None:
    """Make `os.fork` look to the package like the fork of uWSGI, which runs no hooks."""
    if not sys._getframe(1).f_globals["__name__"].startswith("leasehold_lock"):
        register_at_fork(**hooks)


register_at_fork: Any = vars(os).get("register_at_fork")
if register_at_fork:
    vars(os)["register_at_fork"] = ignore_hooks_of_the_package

import leasehold_lock  # noqa: E402
import nested_waits  # noqa: E402
from leasehold_lock import AsyncHeld, DetachedLock, Held, Lock, Locks  # noqa: E402

Message = dict[str, Any]

OPTIONS = {
    "ttl_ms": "ttl",
    "wait_ms": "timeout",
    "max_hold_ms": "max_hold",
    "min_hold_ms": "min_hold",
    "silence_ms": "silence",
}


class Thrown(Exception):
    """The user's own exception."""


class Interrupted(BaseException):
    """What a signal handler raises to cancel a wait, like `KeyboardInterrupt`."""


RESULTS: dict[type[BaseException], str] = {
    leasehold_lock.Busy: "busy",
    leasehold_lock.Deadlock: "deadlock",
    leasehold_lock.Lost: "lost",
    leasehold_lock.Unavailable: "unavailable",
    leasehold_lock.InvalidRequest: "invalid",
    leasehold_lock.Unsupported: "unsupported",
    Thrown: "thrown",
    Interrupted: "cancelled",
    asyncio.CancelledError: "cancelled",
}


def say(**message: object) -> None:
    os.write(1, json.dumps(message).encode() + b"\n")


class Warnings(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        say(warning=record.getMessage())


def failure(error: BaseException) -> Message:
    for kind, result in RESULTS.items():
        if isinstance(error, kind):
            return {
                "result": result,
                "reason": getattr(error, "reason", None),
                "message": str(error),
            }
    traceback.print_exception(error)
    return {"result": "error", "message": repr(error)}


def status(held: Held | AsyncHeld, result: str = "held", block_ms: int = 0) -> Message:
    # `PyDLL` keeps the GIL, so no other thread runs.
    if block_ms and IS_WINDOWS:
        ctypes.PyDLL("kernel32").Sleep(block_ms)
    elif block_ms:
        ctypes.PyDLL(None).usleep(block_ms * 1000)
    at = time.time()
    grant = {"token": str(held.token), "name": held.name, "member": held.member}
    return {"result": result, **grant, "at": at, "left_ms": held.left * 1000}


def new_lock(locks: Locks, command: Message) -> Lock:
    name = command.get("name", "")
    terms: Any = {term: command[key] / 1000 for key, term in OPTIONS.items() if key in command}
    if command["kind"] == "semaphore":
        return locks.semaphore(name, command["capacity"], **terms)
    if command["kind"] == "pool":
        return locks.pool(name, command["members"], **terms)
    if command["kind"] == "election":
        return locks.election(name, **terms).lead()
    if command["kind"] == "read":
        return locks.read_lock(name, **terms)
    if command["kind"] == "write":
        return locks.write_lock(name, **terms)
    if command["kind"] == "set":
        return locks.lock_all(command["names"], **terms)
    return locks.lock(name, **terms)


def in_child(work: Callable[[], Message]) -> Message:
    """Run `work` in a forked child, which exits without releasing anything."""
    if sys.platform == "win32":
        raise NotImplementedError
    reading, writing = os.pipe()
    if child := os.fork():
        os.close(writing)
        os.waitpid(child, 0)
        return dict(json.loads(os.read(reading, 4096)))
    try:
        try:
            answer = work()
        except BaseException as error:
            answer = failure(error)
        os.write(writing, json.dumps(answer).encode())
    finally:
        os._exit(0)


class Driver:
    """What both drivers share."""

    cannot: tuple[str, ...] = ()
    ways: Mapping[str, tuple[str, Callable[..., Any]]]

    def __init__(self) -> None:
        self.objects: dict[str, Lock] = {}
        self.nests: dict[int, nested_waits.Nest] = {}

    def lock(self, command: Message) -> Lock | DetachedLock:
        if "ticket" in command:
            return self.locks.resume(
                command["ticket"],
                timeout=command.get("wait_ms", 0) / 1000,
                keep_on_failure=command.get("keep_on_failure", False),
            )
        if command.get("forget") or command.get("new_client"):
            return new_lock(leasehold_lock.connect(self.url), command)
        fields = ("name", "kind", "capacity", "members", *OPTIONS)
        key = repr([command.get(field) for field in fields])
        if key not in self.objects:
            self.objects[key] = new_lock(self.locks, command)
        return self.objects[key]

    def connect(self, command: Message) -> Message:
        self.url: str = command["url"]
        self.locks: Locks = leasehold_lock.connect(self.url)
        cannot = [*self.cannot, *(["fork"] if IS_WINDOWS else [])]
        ways = {way: certainty for way, (certainty, _) in self.ways.items()}
        return {"result": "ok", "cannot": cannot, "ways": ways}

    def close(self, _: Message) -> Message:
        self.locks.close()
        return {"result": "ok"}


class Threads(Driver):
    """Each command runs in a new thread, so a block ends in another thread than it began."""

    ways = nested_waits.BLOCKING

    def __init__(self) -> None:
        super().__init__()
        self.interrupted = threading.Event()
        self.holds: dict[int, Held] = {}
        self.blocks: dict[int, Generator[Held]] = {}

    def serve(self) -> None:
        """Perform cancellable commands in the main thread, the only one that signals interrupt."""
        cancellable: queue.SimpleQueue[Message] = queue.SimpleQueue()

        def read() -> None:
            for command in map(json.loads, sys.stdin):
                if command.get("cancellable"):
                    cancellable.put(command)
                else:
                    threading.Thread(target=self.perform, args=[command], daemon=True).start()
            os._exit(0)

        def interrupt(*_: object) -> None:
            if not self.interrupted.is_set():
                self.interrupted.set()
                raise Interrupted

        signal.signal(signal.SIGINT, interrupt)
        threading.Thread(target=read, daemon=True).start()
        while True:
            self.perform(cancellable.get())

    def perform(self, command: Message) -> None:
        try:
            answer = getattr(self, command["do"])(command)
        except BaseException as error:
            answer = failure(error)
        if command.get("forget"):
            gc.collect()
        say(id=command["id"], **answer)

    def acquire(self, command: Message) -> Message:
        def block() -> Generator[Held]:
            with self.lock(command) as held:
                yield held

        if command.get("forget"):
            return status(ExitStack().enter_context(self.lock(command)))
        number = command["id"]
        self.blocks[number] = block()
        held = self.holds[number] = next(self.blocks[number])
        if command.get("signal"):
            held.on_lost(lambda _: say(lost=number))
        return status(held)

    resume = acquire

    def detach(self, command: Message) -> Message:
        ticket = self.holds[command["hold"]].detach(command["ttl_ms"] / 1000)
        return {"result": "detached", "ticket": ticket}

    def nest(self, command: Message) -> Message:
        nest = self.nests[command["id"]] = nested_waits.Nest(new_lock(self.locks, command))
        nest.start_thread(self.ways[command["way"]][1])
        nest.entered.result()
        return {"result": "held"}

    def enter(self, command: Message) -> Message:
        nest = self.nests[command["hold"]]
        nest.inner.set_result(new_lock(self.locks, command))
        nest.ended.result()
        return {"result": "ok"}

    def status(self, command: Message) -> Message:
        return status(self.holds[command["hold"]], "ok", command.get("block_ms", 0))

    def check(self, command: Message) -> Message:
        self.holds[command["hold"]].check()
        return status(self.holds[command["hold"]])

    def release(self, command: Message) -> Message:
        if nest := self.nests.get(command["hold"]):
            nest.entered.result()()
            return {"result": "released"}

        block = self.blocks[command["hold"]]
        with suppress(StopIteration):
            block.throw(Thrown()) if command.get("throw") else next(block)
        return {"result": "released"}

    def cancel(self, _: Message) -> Message:
        self.interrupted.clear()
        # Python misses a signal that arrives just before a blocking call, until that call returns.
        while not self.interrupted.wait(0.1):
            if sys.platform == "win32":
                signal.raise_signal(signal.SIGINT)
            else:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        return {"result": "ok"}

    def fork(self, command: Message) -> Message:
        def child() -> Message:
            inherited = self.holds[command["hold"]].left * 1000
            with suppress(leasehold_lock.Lost):
                self.release(command)
            return self.acquire({"id": 0, **command["acquire"]}) | {"inherited_ms": inherited}

        return in_child(child)


class Tasks(Driver):
    """Each command runs in a new task. A block waits for `release`, also after its cancellation."""

    cannot = ("silence",)
    ways = nested_waits.ASYNCHRONOUS

    def __init__(self) -> None:
        super().__init__()
        self.holds: dict[int, AsyncHeld] = {}
        self.blocks: dict[int, asyncio.Task[None]] = {}
        self.entered: dict[int, Lock | DetachedLock] = {}
        self.endings: dict[int, asyncio.Queue[Message]] = {}

    async def serve(self) -> None:
        async with asyncio.TaskGroup() as commands:
            while line := await asyncio.to_thread(sys.stdin.readline):
                commands.create_task(self.perform(json.loads(line)))
            os._exit(0)

    async def perform(self, command: Message) -> None:
        try:
            answer = getattr(self, command["do"])(command)
            answer = await answer if asyncio.iscoroutine(answer) else answer
        except BaseException as error:
            answer = failure(error)
        if command.get("forget"):
            gc.collect()
        say(id=command["id"], **answer)

    async def acquire(self, command: Message) -> Message:
        if command.get("forget"):
            return status(await AsyncExitStack().enter_async_context(self.lock(command)))
        entered: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        block = self.blocks[command["id"]] = asyncio.create_task(self.block(command, entered))
        either: list[asyncio.Future[Any]] = [entered, block]
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not entered.done():
            await block
        return entered.result()

    resume = acquire

    async def detach(self, command: Message) -> Message:
        ticket = await self.holds[command["hold"]].detach(command["ttl_ms"] / 1000)
        return {"result": "detached", "ticket": ticket}

    async def nest(self, command: Message) -> Message:
        nest = self.nests[command["id"]] = nested_waits.Nest(new_lock(self.locks, command))
        nest.start_task(self.ways[command["way"]][1])
        await asyncio.wrap_future(nest.entered)
        return {"result": "held"}

    async def enter(self, command: Message) -> Message:
        nest = self.nests[command["hold"]]
        nest.inner.set_result(new_lock(self.locks, command))
        await asyncio.wrap_future(nest.ended)
        return {"result": "ok"}

    async def block(self, command: Message, entered: asyncio.Future[Message]) -> None:
        number = command["id"]
        ending = self.endings[number] = asyncio.Queue()
        lock = self.entered[number] = self.lock(command)
        async with lock as held:
            self.holds[number] = held
            entered.set_result(status(held))
            try:
                release = await ending.get()
            except asyncio.CancelledError:
                say(lost=number)
                release = await ending.get()
                if not release.get("throw"):
                    raise
            if release.get("throw"):
                raise Thrown

    def status(self, command: Message) -> Message:
        return status(self.holds[command["hold"]], "ok", command.get("block_ms", 0))

    async def check(self, command: Message) -> Message:
        await self.holds[command["hold"]].check()
        return status(self.holds[command["hold"]])

    async def release(self, command: Message) -> Message:
        if nest := self.nests.get(command["hold"]):
            await nest.entered.result()()
            return {"result": "released"}

        self.endings[command["hold"]].put_nowait(command)
        await self.blocks[command["hold"]]
        return {"result": "released"}

    def cancel(self, command: Message) -> Message:
        self.blocks[command["hold"]].cancel()
        return {"result": "ok"}

    def fork(self, command: Message) -> Message:
        async def child() -> Message:
            # The parent's tasks do not run here, so this one leaves the inherited block.
            inherited = self.holds[command["hold"]].left * 1000
            with suppress(leasehold_lock.Lost):
                await self.entered[command["hold"]].__aexit__(None, None, None)
            answer = status(await self.lock(command["acquire"]).__aenter__())
            return answer | {"inherited_ms": inherited}

        return in_child(lambda: asyncio.new_event_loop().run_until_complete(child()))


if __name__ == "__main__":
    logging.getLogger("leasehold_lock").addHandler(Warnings(logging.WARNING))
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    if "--async" in sys.argv:
        new_loop = asyncio.SelectorEventLoop if "--selector" in sys.argv else None
        asyncio.Runner(loop_factory=new_loop).run(Tasks().serve())
    else:
        Threads().serve()
