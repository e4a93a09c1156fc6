"""Sections: each `with` block, and each `acquire()` until its `release()`.

Python tells `__exit__` nothing about the `__enter__` that it belongs to, and one lock object may
have many open blocks. But a `with` statement looks `__exit__` up just before it calls `__enter__`,
as `ExitStack` does. So each lookup makes a section, and returns a function that is tied to it.

`PairedExit` handles that lookup, and `Section.entering` finds its section again by the caller's
frame. A weak reference to the exit function also shows when a `with` statement drops it without
having run it: see `_on_dropped`. The cited rules are those of `suites/conformance/rules.md`.

The order of the lookups cannot replace the frames. `ExitStack.push` looks `__exit__` up after the
entry, and the next entry would take that lookup for its own.
"""

import asyncio
import contextlib
import dis
import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from itertools import count, takewhile
from types import CodeType, FrameType
from typing import Any

from ._bytecode import GENERATOR_FLAGS, enclosing_block
from ._exit_stacks import find_caller
from ._hold import Hold, shielded
from ._protocol import Message, log

Task = asyncio.Task[Any]

_unentered: dict[FrameType, Section] = {}
"""The sections between the lookup of `__exit__` and the call of `__enter__`, by their frames."""

_WITH_OPCODE = "LOAD_SPECIAL"
"""The instruction by which a `with` statement looks up its exit function."""

_LOOKUP_FUNCTIONS = ("_descriptor_get", "_lookup_special")
"""The functions of the standard library through which an exit stack looks up an exit function."""

_serial_numbers = count(1)

_enclosing: ContextVar[tuple[weakref.ref[Section], ...]] = ContextVar("leasehold", default=())
"""The sections that this context has opened, or has inherited as a child task does."""

_MAX_ENCLOSING = 64
"""How many of them are remembered, so that thousands of holds do not slow down each acquire."""

_logged_reasons: set[str] = set()
"""What `_warn_still_held` has logged. Each warns once, however many names a program locks."""


def thread_owner() -> object:
    """Return the greenlet or the thread that runs. Unlike its id, it is never reused."""
    greenlet = sys.modules.get("greenlet")
    if greenlet is not None and hasattr(greenlet, "getcurrent"):
        current = greenlet.getcurrent()
        if current.parent is not None:
            return current
    return threading.current_thread()


def task_owner() -> object:
    """Return the task that runs, or else the greenlet or the thread."""
    try:
        return asyncio.current_task() or thread_owner()
    except RuntimeError:
        return thread_owner()


def enclosing_sections() -> list[Section]:
    """Return the open sections of this context, the oldest first."""
    return [each for ref in _enclosing.get() if (each := ref()) and each.table is not None]


class Section:
    """One use of a lock object."""

    owner: Callable[[], object]
    """Returns the thread, greenlet or task. Weak, so that Python can close an abandoned task."""
    serial_number = 0
    """Larger for a section that began later."""
    on_close: Callable[[], None] | None = None
    ended_inner: Section | None = None
    """An entry inside this block that was ended through its handle, and may be released again."""
    refusal: Message | None = None
    """The agent's response, if the lock was busy."""
    _expects_exit = False
    """Whether `__enter__` began it, so that an `__exit__` follows."""
    _task: weakref.ref[Task] | None = None
    """The task to cancel if the lock is lost."""
    _cancelled: weakref.ref[Task] | None = None
    """The task that a loss has cancelled, until `uncancel`."""
    _cancelled_before = 0
    """How many cancellations the task had pending already, which are not due to the loss."""
    _instruction = 0
    """Where in its frame's code `__exit__` was looked up."""
    _outer_frame: tuple[int, CodeType] | None = None
    """In a generator, the id and the code of `enclosing_block`."""

    def __init__(self) -> None:
        self.hold: Hold | None = None
        self.held: Any = None
        """The handle that user code got; `None` if the lock was busy."""
        self.table: dict[Section, None] | None = None
        """The open sections of its lock object, while it is one of them."""
        self.is_paired = False
        """Whether a lookup of `__exit__` made it, and thus knows it."""
        self._guard: weakref.ref[Any] | None = None
        """A weak reference to the exit function, which calls `_on_dropped` when that is freed."""
        self._frame: Any = None
        """The frame that looked up `__exit__`; after `__enter__`, only its id and its code."""

    @staticmethod
    def entering(frame: FrameType) -> Section:
        """Return the section for a call of `__enter__` from this frame."""
        section = _unentered.pop(frame, None)
        if section is None:
            section = Section()
            section._expects_exit = True
            return section
        section.is_paired = section._expects_exit = True
        code = frame.f_code
        section._frame = id(frame), code  # the frame itself would keep its locals alive
        if code.co_flags & GENERATOR_FLAGS:
            outer = enclosing_block(frame)
            section._outer_frame = id(outer), outer.f_code
        return section

    def block(self) -> tuple[int, CodeType] | None:
        """Return the id and the code of the frame whose `with` statement ends it, if one does."""
        if not self.is_paired:
            return None

        # The frame of an exit stack's method has returned, and another may have got its id.
        is_statement = dis.opname[self._frame[1].co_code[self._instruction]] == _WITH_OPCODE
        return (self._outer_frame or self._frame) if is_statement else None

    def open(self, table: dict[Section, None], owner: object) -> None:
        """Begin the section, before its lock is acquired."""
        self.owner = weakref.ref(owner)
        self.serial_number = next(_serial_numbers)
        self.table = table

        # Usually the only earlier section has ended, and has been freed.
        earlier = _enclosing.get()
        if not earlier or (len(earlier) == 1 and earlier[0]() is None):
            _enclosing.set((weakref.ref(self),))
        else:
            kept = enclosing_sections()[1 - _MAX_ENCLOSING :]
            _enclosing.set(tuple(map(weakref.ref, (*kept, self))))

    def close(self) -> Hold | None:
        """Leave the section. Return its hold if no other section has it. May be repeated."""
        if self.table is not None:
            self.table.pop(self, None)
        self.table = None
        if self.on_close:
            self.on_close()
        return self._leave_hold()

    def release(self) -> Hold | None:
        """End an inner section through its handle. Return what `close` does. May be repeated."""
        if self.has_ended():
            self._warn_still_held("this handle's entry has ended already")
        else:
            outer = self._outer_sections()
            # Only a `with` statement is sure to end its entry. Other code may rely on this release.
            if outer and not any(each.is_paired for each in outer):
                self._warn_still_held("an inner handle ends only its own entry")

            # A second release through the lock object must not end the caller's block.
            for each in outer:
                if each._expects_exit and not self.is_paired:
                    each.ended_inner = self

        # A block stays in the table, or its exit would close an outer section in its place.
        return self._leave_hold() if self._expects_exit else self.close()

    def has_ended(self) -> bool:
        """Return whether it has left its hold, even if it still awaits its `__exit__`."""
        return self.hold is not None and self not in self.hold.sections

    def _outer_sections(self) -> list[Section]:
        """Return the earlier sections of its lock object that still share its hold."""
        earlier = takewhile(lambda each: each is not self, list(self.table or ()))
        return [each for each in earlier if each.hold is self.hold and not each.has_ended()]

    def for_release(self) -> Section:
        """Return what `Lock.release` closes: this section, or a stand-in that spares its block."""
        if not (self.ended_inner and self.hold and self.hold.is_live()):
            return self

        self._warn_still_held("this release may repeat that of an inner entry's handle")
        stand_in = Section()
        stand_in.table = self.table
        return stand_in

    def _warn_still_held(self, reason: str) -> None:
        hold = self.hold
        if hold and hold.sections and hold.is_live() and reason not in _logged_reasons:
            _logged_reasons.add(reason)
            log.warning(
                "the lock %r stays held until its outer entries end, because %s; "
                "to free it at once, release the outermost handle",
                hold.name,
                reason,
            )

    def _leave_hold(self) -> Hold | None:
        hold = self.hold
        if hold is None:
            return None
        hold.sections.discard(self)
        return None if hold.sections else hold

    def abort(self) -> None:
        """Leave the section after an interrupt, without waiting for the agent."""
        if hold := self.close():
            hold.abandon()
        self.disarm()

    def disarm(self) -> None:
        """Drop the weak reference to the exit function, so that `_on_dropped` is not called.

        Python ignores exceptions in such a callback, so it would swallow a `KeyboardInterrupt`.
        """
        self._guard = None
        if not self.is_paired and self._frame is not None:
            if _unentered.get(self._frame) is self:
                del _unentered[self._frame]
            self._frame = None

    def _on_dropped(self, _guard: object) -> None:
        """Release the lock if a signal handler raised on the first instruction of `__exit__`.

        No `try` can cover that instruction. But the `with` statement then drops the exit function,
        in its own frame. If the garbage collector or other code drops it, the hold stays (rule 6).
        """
        frame = sys._getframe().f_back
        # Release only if the function is dropped in the frame that looked it up. The frame's id
        # proves that only for a `with` statement, whose frame is still alive. After any other
        # lookup, a new frame may have got the same id.
        if (
            frame is not None
            and self._frame == (id(frame), frame.f_code)
            and dis.opname[frame.f_code.co_code[self._instruction]] == _WITH_OPCODE
        ):
            self.abort()
        self.disarm()

    def cancel_on_loss(self, hold: Hold, task: object) -> None:
        """Cancel the body of an `async with` if the lock is lost."""
        if isinstance(task, asyncio.Task):
            self._task = weakref.ref(task)
            self._cancelled_before = task.cancelling()
            hold.loop = task.get_loop()
            hold.listen(self._on_lost)

    def _on_lost(self) -> None:
        # Cancel from a callback of the loop, when the task is suspended. A running task might leave
        # its block before its next `await`, and get the cancellation outside of it.
        loop = self.hold.loop if self.hold else None
        if loop and self.table is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self.table is None or self.hold is None:
            return

        task = self._task() if self._task else None
        if task is None or task.done():
            # A helper task has entered the lock, as with `gather` or `create_task`.
            task = self._task_that_exits()
            self._cancelled_before = task.cancelling() if task else 0

        # A task in `informed` has already got `Lost`, and may be cleaning up.
        if task and id(task) not in self.hold.informed and shielded.get(task) is not self.hold:
            self._cancelled = weakref.ref(task)
            task.cancel()

    def _task_that_exits(self) -> Task | None:
        if (function := self.exit_function()) is None:
            return None
        return find_caller(function, {task: task.get_coro() for task in asyncio.all_tasks()})

    def exit_function(self) -> object:
        """Return what the lookup of `__exit__` has returned, until that is called or dropped."""
        return self._guard() if self._guard else None

    def uncancel(self) -> bool:
        """Withdraw the cancellation by a loss. Return whether there was one, and no other."""
        task = self._cancelled() if self._cancelled else None
        self._cancelled = None
        return task is not None and task.uncancel() <= self._cancelled_before


class PairedExit:
    """An `__exit__` or `__aexit__` that gets the section of its own block as first argument."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method
        self.__doc__ = method.__doc__

    def __get__(self, instance: object, _class: object = None) -> Callable[..., Any]:
        section = Section()
        if instance is None:
            function = partial(self._unbound, section)
        else:
            function = partial(self._method, instance, section)

        # Find the frame that will call `__enter__`.
        frame = sys._getframe(1)
        while frame.f_code.co_name in _LOOKUP_FUNCTIONS and frame.f_back:
            frame = frame.f_back

        section._frame = frame
        section._instruction = frame.f_lasti
        section._guard = weakref.ref(function, section._on_dropped)
        _unentered[frame] = section
        return function

    def _unbound(self, section: Section, instance: object, *details: object) -> Any:
        return self._method(instance, section, *details)
