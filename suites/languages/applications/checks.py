"""The two checks of a program, and the named exceptions to them, which the manual lists too."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Literal

from applications.interpreter import (
    Fencing,
    Interpreter,
    Outcome,
    Setup,
    fence_with_call,
    lock_name,
)
from applications.layer import Layer
from applications.programs import Program, generate, shrink
from leasehold_lock import InvalidRequest, Locks

Symptom = Literal["other results", "rejection", "superlinear statements", "lost update"]
"""The first three violate "no harm", and the last one violates "no lost update"."""


@dataclass(frozen=True)
class Violation:
    symptom: Symptom
    details: str
    outcome: Outcome
    is_on_mysql: bool


EXCEPTIONS: dict[str, Callable[[Violation], bool]] = {
    "A snapshot at the fence on MySQL": lambda found: (
        found.symptom == "other results"
        and found.is_on_mysql
        and found.outcome.facts.committed_after_kept_snapshot
    ),
    "A collection with other members": lambda found: (
        found.symptom == "rejection"
        and found.outcome.facts.fenced_with_filtered_collection
        and "other members" in str(found.outcome.error)
    ),
    "The session's own bulk write": lambda found: (
        found.symptom != "superlinear statements"
        and found.outcome.facts.fenced_after_own_bulk_write
    ),
    "A write before the fence": lambda found: (
        found.symptom == "lost update" and found.outcome.facts.wrote_without_fence
    ),
    "A read before the fence": lambda found: (
        found.symptom == "lost update"
        and (
            found.outcome.facts.wrote_from_unmanaged_entity
            or found.outcome.facts.fenced_with_filtered_collection
        )
    ),
}


class Checker:
    """Checks programs on one layer. A negative control passes a faulty `fencing`."""

    def __init__(self, layer: Layer, locks: Locks, fencing: Fencing = fence_with_call) -> None:
        self.tally: Counter[str] = Counter()
        """How often each exception has applied, and how many programs have tested something."""
        self._layer = layer
        self._locks = locks
        self._setup = Setup(locks, fencing)

    def find_failure(self, seed: int) -> str | None:
        """Return a report with the shortest program that fails as that of the seed does."""
        program = generate(seed)
        if not (found := next(self._violations(program), None)):
            return None

        def find(candidate: Program) -> Violation | None:
            alike = (each for each in self._violations(candidate) if each.symptom == found.symptom)
            return next(alike, None)

        program = shrink(program, lambda candidate: find(candidate) is not None)
        return f"seed {seed}: {found.symptom}\n{(find(program) or found).details}\n{program}"

    def _violations(self, program: Program) -> Iterator[Violation]:
        self.tally["programs"] += 1

        for check in (self._check_no_harm, self._check_no_lost_update):
            for found in check(program):
                names = [name for name, applies in EXCEPTIONS.items() if applies(found)]
                self.tally.update(names[:1])
                if not names:
                    yield found

    def _check_no_harm(self, program: Program) -> Iterator[Violation]:
        control = self._run(program, Setup())
        actual = self._run(program, self._setup)
        self.tally["controls that finish"] += control.error is None

        if _visible(actual) != _visible(control):
            is_rejected = isinstance(actual.error, InvalidRequest)
            symptom: Symptom = "rejection" if is_rejected else "other results"
            yield self._violation(symptom, _compare(actual, control), actual)
        elif any(step.kind == "loop" for step in program.walk()):
            yield from self._check_growth(program, actual)

    def _check_growth(self, program: Program, short: Outcome) -> Iterator[Violation]:
        medium = self._run(program, replace(self._setup, iterations=2 * self._setup.iterations))
        long = self._run(program, replace(self._setup, iterations=3 * self._setup.iterations))
        if short.error or medium.error or long.error:
            return

        self.tally["loops"] += 1
        if _acceleration(short, medium, long) <= 0:
            return

        # Some programs are quadratic by themselves, such as one that reloads after each rollback.
        controls = [self._run(program, Setup(iterations=n * Setup.iterations)) for n in (1, 2, 3)]
        if _acceleration(short, medium, long) > _acceleration(*controls):
            counts = [each.statements for each in (short, medium, long)]
            yield self._violation("superlinear statements", f"statements: {counts}", long)

    def _check_no_lost_update(self, program: Program) -> Iterator[Violation]:
        write = program.earlier_write
        written: list[int] = []

        def commit(customer: int) -> None:
            with self._locks.lock(lock_name(customer)) as held:
                if self._layer.shop.commit(write, customer, held):
                    written.append(customer)

        actual = self._run(program, replace(self._setup, has_bystanders=False, before_grant=commit))
        if not written:
            return

        # A program that fails must leave the rows of one that stops at the same step.
        in_turn = Setup(has_bystanders=False, failing_step=actual.steps if actual.error else None)
        control = self._run(program, in_turn, earlier=(write, written[0]))

        self.tally["earlier holders"] += 1
        if actual.rows != control.rows:
            details = f"the earlier holder {write}\n{_compare(actual, control)}"
            yield self._violation("lost update", details, actual)

    def _run(
        self, program: Program, setup: Setup, earlier: tuple[str, int] | None = None
    ) -> Outcome:
        self._layer.shop.reset()
        if earlier:
            self._layer.shop.commit(*earlier)
        return Interpreter(self._layer, setup).run(program)

    def _violation(self, symptom: Symptom, details: str, outcome: Outcome) -> Violation:
        return Violation(symptom, details, outcome, self._layer.shop.is_mysql)


def _visible(outcome: Outcome) -> object:
    return outcome.results, outcome.rows, type(outcome.error)


def _acceleration(short: Outcome, medium: Outcome, long: Outcome) -> int:
    """Return by how many statements the second increase exceeds the first."""
    return (long.statements - medium.statements) - (medium.statements - short.statements)


def _compare(actual: Outcome, control: Outcome) -> str:
    def describe(outcome: Outcome, other: Outcome) -> str:
        rows = sorted(outcome.rows - other.rows)
        return f"results {outcome.results}, differing rows {rows}, error {outcome.error!r}"

    return f"program: {describe(actual, control)}\ncontrol: {describe(control, actual)}"
