"""A signal handler may raise at any point. The caller gets its exception, and no lock leaks."""

import pytest

from conftest import LIMIT, Start

INTERRUPT = """
import itertools
class Limit(TimeoutError): pass
PACKAGE = os.path.dirname(leasehold_lock.__file__)

def interrupt_at(point):
    '''Raise where Python runs signal handlers: as a function starts, and after a call into C.'''
    points = itertools.count()
    def profile(frame, event, _):
        if event in ("call", "c_return") and frame.f_code.co_filename.startswith(PACKAGE):
            if next(points) == point:
                raised.append(f"{frame.f_code.co_name}:{frame.f_lineno}")
                raise Limit
    sys.setprofile(profile)
"""

EVERYWHERE = """
def plain():
    with lock: pass
def nested():  # entering again also checks the hold
    lock(lambda: lock.try_acquire()(lambda: None)())()

with locks.lock(NAME + ":other", **TERMS) as other:
    lock = locks.lock(NAME, reentrant=True, **TERMS)
    for work in [plain] if TERMS else [nested]:
        for point in itertools.count():
            raised, caught = [], None
            try:
                interrupt_at(point)
                work()
            except Limit as error: caught = error  # its traceback keeps the frames alive
            finally: sys.setprofile(None)
            if not raised: break
            assert caught, f"swallowed at {raised}"
            assert (rival := locks.lock(NAME)).acquire(timeout=30), f"leaked at {raised}"
            rival.release()
        assert point > 40
    other.check()
say("done")
"""


@pytest.mark.parametrize("terms", ["{}", "{'on_lost': say}"], ids=["private", "shared"])
def test_an_interrupt_at_any_point_frees_the_lock_and_harms_no_other(
    start: Start, name: str, terms: str
) -> None:
    start(f"NAME, TERMS = {name!r}, {terms}" + INTERRUPT + EVERYWHERE).says("done", 4 * LIMIT)


HANDOVER = """
def detach():
    with locks.lock(NAME, timeout=30) as held:
        try:
            interrupt_at(point)
            held.detach(3600)
        except Limit: pass
        finally: sys.setprofile(None)
    if raised: assert (rival := locks.lock(NAME)).acquire(timeout=30), f"leaked at {raised}"
    if raised: rival.release()

def resume():
    with locks.lock(NAME, timeout=30) as held: ticket = held.detach(3600)
    try:
        interrupt_at(point)
        with locks.resume(ticket): sys.setprofile(None)
    except Limit:
        with locks.resume(ticket): pass

for work in resume, detach:
    for point in itertools.count():
        raised = []
        work()
        if not raised: break
    assert point > 20
say(locks.inspect(NAME).holders[0].state)
"""


def test_an_interrupted_resume_keeps_the_lock_and_an_interrupted_detach_frees_it(
    start: Start, name: str
) -> None:
    start(f"NAME = {name!r}" + INTERRUPT + HANDOVER).says("detached", 4 * LIMIT)


def test_a_signal_on_entry_to_exit_releases_the_lock(start: Start, name: str) -> None:
    child = start(f"""
        import traceback
        def alarm(*_): raise KeyboardInterrupt
        signal.signal(signal.SIGALRM, alarm)
        class Last:
            # An operator in C sends the signal, so the handler runs as `__exit__` starts.
            __contains__ = ctypes.PyDLL(None)["raise"]
        lock, last, number = locks.lock({name!r}), Last(), int(signal.SIGALRM)
        def block():
            with lock: number in last
        async def async_block():
            async with lock: number in last
        async def main():
            try: await async_block()
            except KeyboardInterrupt as error: report(error)
        def report(error):
            with locks.lock({name!r}, timeout=30):
                say(traceback.extract_tb(error.__traceback__)[-2].name)
        try: block()
        except KeyboardInterrupt as error: report(error)
        asyncio.run(main())
    """)
    child.says("_exit")
    child.says("_aexit")


def test_the_timeout_error_of_a_handler_ends_a_wait(start: Start, name: str) -> None:
    child = start(f"""
        def alarm(*_): raise TimeoutError("mine")
        signal.signal(signal.SIGALRM, alarm)
        with locks.lock({name!r}):
            try:
                signal.setitimer(signal.ITIMER_REAL, 0.2)
                locks.lock({name!r}).acquire()
            except Exception as error: say(repr(error))
        with locks.lock({name!r}, timeout=30): say("free")
    """)
    child.says("TimeoutError('mine')")
    child.says("free")


def test_a_handler_may_use_the_hold_that_it_interrupts(start: Start, name: str) -> None:
    child = start(f"""
        def handle(*_):
            held.check()
            with locks.lock("{name}:handler"): handled.append(True)
            if len(handled) < 50: signal.setitimer(signal.ITIMER_REAL, 0.001)
        handled = []
        signal.signal(signal.SIGALRM, handle)
        with locks.lock({name!r}) as held:
            signal.setitimer(signal.ITIMER_REAL, 0.001)
            while len(handled) < 50: held.check()
        say("done")
    """)
    child.says("done")
