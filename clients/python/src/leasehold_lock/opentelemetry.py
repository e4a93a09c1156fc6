"""Spans and metrics of all locks, through the OpenTelemetry API.

`opentelemetry-instrument` finds this module by itself. Without it, call::

    LeaseholdInstrumentor().instrument()

`docs/operations/telemetry.md` defines the names.
"""

from opentelemetry import trace

# Old versions of the API have no metrics. Only an annotation needs this name.
lazy from opentelemetry import metrics

from ._listeners import add_listener, listeners, remove_listener
from ._protocol import log

__all__ = ["LeaseholdInstrumentor"]


class LeaseholdInstrumentor:
    """Switches the telemetry of this process on and off. All instances share their state."""

    def instrument(
        self,
        *,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
        **_options: object,
    ) -> None:
        """Report to these providers, or to the global ones. This replaces an earlier call."""
        self.uninstrument()

        # `opentelemetry-instrument` loads this with any version of the API, and gives up on all
        # other libraries after an error. So even the imports may not raise.
        try:
            from ._telemetry.spans import Spans

            add_listener(Spans(tracer_provider))

            from ._telemetry.meters import Meters

            add_listener(Meters(meter_provider))
        except Exception as error:
            log.warning("this version of OpenTelemetry cannot report all lock telemetry: %r", error)

    def uninstrument(self, **_options: object) -> None:
        """Stop reporting new attempts."""
        for listener in list(listeners):
            if type(listener).__module__.startswith(f"{__package__}._telemetry."):
                remove_listener(listener)
