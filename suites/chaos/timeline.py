"""Draws a history as SVG: one lane per client, below the faults and the violations."""

from collections.abc import Iterator, Sequence
from html import escape

from chaos.checker import Anomaly
from chaos.history import History, Hold

PIXELS_PER_SECOND = 12
LEFT = 150
ROW = 16
MARGIN = 45
"""How many seconds before the first violation and after the last one are drawn."""

COLOURS = {
    "mutex": "#2563eb",
    "write": "#7c3aed",
    "read": "#0d9488",
    "permit": "#65a30d",
    "probe": "#475569",
    "waiting": "#cbd5e1",
    "lost": "#000000",
    "outage": "#f59e0b",
    "fault": "#fde68a",
    "violation": "#dc2626",
}


def draw(title: str, history: History, violations: Sequence[Anomaly]) -> str:
    """Return the SVG of the time around the violations. Each shape has a tooltip."""
    start = max(0, min((each.start for each in violations), default=0) - MARGIN)
    end = min(history.end, max((each.end for each in violations), default=history.end) + MARGIN)
    return _Timeline(history, violations, start, end).svg(title)


class _Timeline:
    def __init__(
        self, history: History, violations: Sequence[Anomaly], start: float, end: float
    ) -> None:
        self.history, self.violations, self.start, self.end = history, violations, start, end
        self.rows: dict[tuple[str, str], int] = {}
        """The top of each client's row for each lock."""
        top = 8 * ROW
        for client in history.clients():
            for lock in sorted({_row_name(h) for h in history.holds if h.client == client}):
                self.rows[client, lock] = top
                top += ROW
            top += ROW
        self.bottom = top - ROW

    def svg(self, title: str) -> str:
        captions = [str(violation) for violation in self.violations[:20]]
        width = max(1100, self.x(self.end) + 150)
        height = self.bottom + (len(captions) + 2) * ROW
        shapes = [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height}"'
            ' font-family="sans-serif" font-size="11">',
            '<rect width="100%" height="100%" fill="white"/>',
            _text(8, 0, title, 'font-weight="bold" font-size="13"'),
            *self.legend(),
            *self.faults(),
            *self.axis(),
            *self.lanes(),
            *self.marks(),
            *(_text(8, self.bottom + n * ROW, text) for n, text in enumerate(captions, 1)),
            "</svg>\n",
        ]
        return "\n".join(shapes)

    def x(self, time: float) -> float:
        return LEFT + (min(max(time, self.start), self.end) - self.start) * PIXELS_PER_SECOND

    def bar(self, start: float, end: float, style: str, tooltip: object) -> str:
        if end < self.start or start > self.end:
            return ""
        width = max(2, self.x(end) - self.x(start))
        shape = f'<rect x="{self.x(start):.1f}" width="{width:.1f}" {style}>'
        return f"{shape}<title>{escape(str(tooltip))}</title></rect>"

    def legend(self) -> Iterator[str]:
        for index, name in enumerate(COLOURS):
            x = LEFT + 85 * index
            yield f'<rect x="{x}" width="10" {_style(name, ROW + 7, 10)}/>'
            yield _text(x + 14, ROW + 4, name)

    def axis(self) -> Iterator[str]:
        for second in range(-(-int(self.start) // 10) * 10, int(self.end) + 1, 10):
            x = self.x(second)
            yield f'<path d="M{x:.1f} {4 * ROW}V{self.bottom}" stroke="#94a3b8" opacity=".3"/>'
            yield _text(x, 3 * ROW, f"{second} s", 'text-anchor="middle"')

    def faults(self) -> Iterator[str]:
        yield _text(8, 5 * ROW, "faults", 'font-weight="bold"')
        for fault in self.history.faults:
            if fault.healed < self.start or fault.start > self.end:
                continue
            style = _style("fault", 4 * ROW, self.bottom - 4 * ROW) + ' opacity=".45"'
            yield self.bar(fault.start, fault.healed, style, fault)
            yield _text(self.x(fault.start) + 2, 5 * ROW, str(fault))
            for client in self.history.clients():
                top = min(top for (name, _), top in self.rows.items() if name == client)
                if (end := fault.outage_end(client)) > fault.start:
                    tooltip = f"{client} could not use the store for {end - fault.start:.1f} s"
                    yield self.bar(fault.start, end, _style("outage", top - 5, 3), tooltip)

    def lanes(self) -> Iterator[str]:
        previous = ""
        for (client, lock), top in self.rows.items():
            if client != previous:
                yield f'<path d="M0 {top - 8}H{self.x(self.end):.1f}" stroke="#64748b"/>'
                yield _text(8, top, client, 'font-weight="bold"')
            yield _text(36, top, lock)
            previous = client
        for hold in self.history.holds:
            top = self.rows[hold.client, _row_name(hold)]
            waited = min(hold.start, hold.last_seen)
            yield self.bar(hold.asked, waited, _style("waiting", top + 7, 2), "waiting")
            if hold.was_usable:
                tooltip = f"{hold} from {hold.start:.2f} to {hold.end:.2f} s"
                yield self.bar(hold.start, hold.end, _style(hold.mode, top + 3, 10), tooltip)
            if hold.lost is not None:
                yield self.bar(hold.lost, hold.lost, _style("lost", top, ROW), hold.reason)

    def marks(self) -> Iterator[str]:
        yield _text(8, 6 * ROW, "violations", 'font-weight="bold"')
        names = {hold.lock: _row_name(hold) for hold in self.history.holds}
        outline = f'height="{ROW}" fill="none" stroke="{COLOURS["violation"]}" stroke-width="1.5"'
        for each in self.violations:
            yield self.bar(each.start, each.end, _style("violation", 6 * ROW + 3, 10), each)
            for (_, lock), top in self.rows.items():
                if lock == names.get(each.lock):
                    yield self.bar(each.start, each.end, f'y="{top}" {outline}', each)


def _row_name(hold: Hold) -> str:
    return f"probe-{hold.client}" if hold.mode == "probe" else hold.lock


def _style(colour: str, top: float, height: float) -> str:
    return f'y="{top}" height="{height}" fill="{COLOURS[colour]}"'


def _text(x: float, top: float, text: str, style: str = "") -> str:
    return f'<text x="{x:.1f}" y="{top + 12}" {style}>{escape(text)}</text>'
