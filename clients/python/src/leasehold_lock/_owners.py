"""Chooses among the open sections of a lock object, for a release that does not name its own.

A section's owner is the thread, greenlet or task that opened it. The cited rules are those of
`suites/conformance/rules.md`.
"""

import asyncio
import threading

from ._lease import LOST
from ._section import Section, task_owner, thread_owner


def own_sections(sections: list[Section]) -> list[Section]:
    """Return the sections of the running task, or else those of the thread."""
    for owner in (task_owner(), thread_owner()):
        if own := [each for each in sections if each.owner() is owner]:
            return own
    return []


def choose(sections: list[Section]) -> Section | None:
    """Return the innermost section. If one has lost its hold, it goes first (rule 7)."""
    return next(filter(_is_lost, sections), sections[-1] if sections else None)


def choose_orphan(sections: list[Section]) -> Section | None:
    """Return a section whose owner has ended, so that another thread or task can release it.

    Return none if another section has lost its hold. The release may be meant for that one, and
    must not end the hold of a later owner (rule 7).
    """
    if any(_is_lost(each) and not is_orphan(each) for each in sections):
        return None
    return choose(list(filter(is_orphan, sections)))


def _is_lost(section: Section) -> bool:
    hold = section.hold
    return hold is not None and not hold.remaining() and hold.state is LOST


def close_if_stale(section: Section) -> bool:
    """Close a section whose hold was ended through its handle. Return whether it was."""
    hold = section.hold
    if hold is None or not hold.is_closed or section.is_paired:
        return False
    # The owner of a detached hold may still call `release()`.
    if not hold.is_detached or own_sections([section]) or is_orphan(section):
        section.close()
    return True


def is_orphan(section: Section) -> bool:
    """Return whether no block will release it, and its thread, greenlet or task has ended."""
    if section.is_paired:
        return False
    owner = section.owner()
    if isinstance(owner, asyncio.Task):
        return owner.done()
    if isinstance(owner, threading.Thread):
        return owner not in threading.enumerate()
    return not owner  # a greenlet is false once it has finished
