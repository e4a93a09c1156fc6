"""A span for each wait and each hold."""

from collections.abc import Callable
from typing import Any

from opentelemetry import context, trace

from .._listeners import Attempt, LockListener
from . import ERRORS, SCOPE


class _Block(context.Context):
    """The context of a `with` block. Once the block has ended, it stands for the one around it.

    Blocks may end in any order and in any task, so other code may still have or restore it.
    """

    def __init__(self, hold: trace.Span, outer: context.Context) -> None:
        super().__init__(trace.set_span_in_context(hold, outer))
        self._outer = outer
        self._has_ended = False

    def leave(self) -> None:
        self._outer = self._resolve(self._outer)
        self._has_ended = True
        # Not `detach`, which logs an error if another task or thread ends the block.
        current = context.get_current()
        if (outer := self._resolve(current)) is not current:
            context.attach(outer)

    # OpenTelemetry reads a context through `get` and `copy`, so these two do the redirection.
    def get(self, key: str, default: Any = None, /) -> Any:
        return dict.get(self._resolve(self), key, default)

    def copy(self) -> dict[str, object]:
        return dict.copy(self._resolve(self))

    @staticmethod
    def _resolve(start: context.Context) -> context.Context:
        while isinstance(start, _Block) and start._has_ended:
            start = start._outer
        return start


class Spans(LockListener):
    """Reports to a provider, or to the global one."""

    def __init__(self, provider: trace.TracerProvider | None) -> None:
        self._tracer = trace.get_tracer(SCOPE, tracer_provider=provider)
        self._open: dict[Attempt, tuple[context.Context, trace.Span]] = {}
        """The caller's context, and the span of the wait or of the hold."""

    def on_attempt(self, attempt: Attempt) -> None:
        self._start("leasehold.acquire", attempt, context.get_current())

    def on_acquired(self, attempt: Attempt) -> None:
        caller, wait = self._open.pop(attempt)
        wait.set_attributes(_attributes(attempt))
        try:
            _end(wait, attempt, error=None)
        finally:  # an export may be interrupted
            self._start("leasehold.hold", attempt, caller)

    def on_failed(self, attempt: Attempt) -> None:
        _, wait = self._open.pop(attempt)
        _end(wait, attempt, error=attempt.outcome if attempt.outcome in ERRORS else None)

    def on_ended(self, attempt: Attempt) -> None:
        _, hold = self._open.pop(attempt)
        if attempt.reason:
            hold.set_attribute("leasehold.loss.reason", attempt.reason)
        _end(hold, attempt, error=attempt.reason)

    def on_enter(self, attempt: Attempt) -> Callable[[], None] | None:
        if (entry := self._open.get(attempt)) is None:
            return None  # it is lost already
        block = _Block(entry[1], context.get_current())
        context.attach(block)
        return block.leave

    def _may_block(self, attempt: Attempt) -> bool:
        """Return whether ending the span may run an exporter, instead of queueing it.

        The SDK has no public way to list its processors. Whatever is not recognized may block.
        """
        span: Any = self._open.get(attempt, (None, trace.INVALID_SPAN))[1]
        try:
            processors = span._span_processor._span_processors
        except AttributeError:
            return bool(span.is_recording())

        return any(type(each).__name__ != "BatchSpanProcessor" for each in processors)

    def _start(self, name: str, attempt: Attempt, caller: context.Context) -> None:
        span = self._tracer.start_span(name, caller, attributes=_attributes(attempt))
        self._open[attempt] = caller, span


def _attributes(attempt: Attempt) -> dict[str, str | int]:
    attributes: dict[str, str | int] = {}
    if attempt.kind:
        attributes = {"leasehold.lock.name": attempt.names[0], "leasehold.lock.kind": attempt.kind}
    if len(attempt.names) > 1:
        attributes["leasehold.lock.count"] = len(attempt.names)
    if attempt.token is not None:
        attributes["leasehold.token"] = str(attempt.token)
    return attributes


def _end(span: trace.Span, attempt: Attempt, error: str | None) -> None:
    span.set_attribute("leasehold.outcome", attempt.outcome)
    if error:
        span.set_attribute("error.type", error)
        span.set_status(trace.StatusCode.ERROR)
    span.end()
