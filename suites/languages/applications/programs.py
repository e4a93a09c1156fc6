"""Programs as trees of steps: how a seed makes one, and how to make one shorter."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from random import Random
from textwrap import indent
from typing import Literal

from applications.shop import CUSTOMERS, WRITES

Kind = Literal[
    "transaction",  # a savepoint, if it is nested
    "lock",
    "loop",
    "fence",
    "read",
    "count",
    "use",
    "change",
    "charge",
    "flush",
    "bulk",
    "detach",
    "attach",
    "other",  # another connection commits
]

LOOP_CUSTOMER = 0
"""Stands for the customer of the loop's current iteration."""

OPTIONS = ("explicit begin", "no expiry on commit", "no autoflush", "soft deletion")
"""Each layer ignores those that its library lacks."""

_LOADS = ("plain", "filtered", "joined and filtered", "eager", "joined", "for update")

_VARIANTS: dict[Kind, tuple[str, ...]] = {
    "transaction": ("commit",) * 5 + ("rollback",),
    "lock": ("block", "block", "decorator"),
    "loop": ("plain", "plain", "eager", "joined"),
    "read": ("plain", "plain", "plain", "eager", "for update", *_LOADS),
    "bulk": ("synchronized", "unsynchronized"),
    "other": tuple(WRITES),
}

_LEAF_WEIGHTS: dict[Kind, float] = {
    "read": 5,
    "other": 4,
    "change": 6,
    "use": 2,
    "count": 2,
    "charge": 1.5,
    "flush": 0.7,
    "bulk": 0.7,
    "detach": 0.4,
    "attach": 0.6,
}

_MAX_DEPTH = 4


@dataclass(frozen=True)
class Step:
    kind: Kind
    customer: int = 1
    variant: str = ""
    body: tuple[Step, ...] = ()

    def __str__(self) -> str:
        words = [self.kind, f"({self.variant})" if self.variant else ""]
        if self.kind not in ("transaction", "loop", "fence", "flush"):
            words.append(f"customer {self.customer or 'of the loop'}")

        lines = [indent(str(step), "    ") for step in self.body]
        return "\n".join([" ".join(filter(None, words)), *lines])


@dataclass(frozen=True)
class Program:
    steps: tuple[Step, ...]
    options: tuple[str, ...]
    earlier_write: str
    """What an earlier holder does in the check for a lost update."""

    def __str__(self) -> str:
        return "\n".join([f"options: {', '.join(self.options) or 'none'}", *map(str, self.steps)])

    def walk(self) -> Iterator[Step]:
        """Yield all steps, including the nested ones."""
        pending = list(self.steps)
        while pending:
            yield (step := pending.pop())
            pending += step.body


@dataclass(frozen=True)
class _Place:
    """What surrounds the next step."""

    customer: int
    around: tuple[Kind, ...] = ()

    def can_fence(self) -> bool:
        return "lock" in self.around and "transaction" in self.around


def generate(seed: int) -> Program:
    """Return the first program of this seed's sequence that has a fence."""
    random = Random(seed)
    while True:
        options = tuple(option for option in OPTIONS if random.random() < 0.5)
        steps = _body(random, _Place(random.choice(CUSTOMERS)))
        program = Program(steps, options, random.choice(("deposits", "deposits", *WRITES)))

        kinds = [step.kind for step in program.walk()]
        if "fence" in kinds and len(kinds) <= 24:
            return program


def _body(random: Random, place: _Place) -> tuple[Step, ...]:
    # Most programs follow the manual: they fence as soon as they can, and then do their work.
    if not place.can_fence():
        before = [_leaf(random, place) for _ in range(random.choice((0, 0, 1, 1, 2)))]
        blocks = [_block(random, place) for _ in range(random.choice((1, 1, 1, 2)))]
        return (*before, *blocks)

    steps = [
        _block(random, place) if random.random() < 0.12 else _leaf(random, place)
        for _ in range(random.randint(1, 5))
    ]
    if random.random() < 0.95:
        steps.insert(0 if random.random() < 0.7 else random.randint(0, len(steps)), Step("fence"))
    return tuple(steps)


def _block(random: Random, place: _Place) -> Step:
    if len(place.around) >= _MAX_DEPTH:
        return _leaf(random, place)

    weights: dict[Kind, float] = {
        "transaction": 1 if "transaction" in place.around else 4,
        "lock": 1 if "lock" in place.around else 4,
        "loop": 0 if "loop" in place.around else 1,
    }
    step = _step(random, place, weights)

    customer = LOOP_CUSTOMER if step.kind == "loop" else step.customer
    return replace(step, body=_body(random, _Place(customer, (*place.around, step.kind))))


def _leaf(random: Random, place: _Place) -> Step:
    if "lock" in place.around:
        return _step(random, place, _LEAF_WEIGHTS)

    # Before the lock, programs mostly read.
    return _step(random, place, _LEAF_WEIGHTS | {"read": 25})


def _step(random: Random, place: _Place, weights: dict[Kind, float]) -> Step:
    (kind,) = random.choices(list(weights), list(weights.values()))
    customer = place.customer if random.random() < 0.85 else random.choice(CUSTOMERS)
    return Step(kind, customer, random.choice(_VARIANTS.get(kind, ("",))))


def shrink(program: Program, fails: Callable[[Program], bool]) -> Program:
    """Return a program that still fails, but no longer without any one step or option."""
    while shorter := next(filter(fails, _shorter_programs(program)), None):
        program = shorter
    return program


def _shorter_programs(program: Program) -> Iterator[Program]:
    for steps in _shorter_steps(program.steps):
        yield replace(program, steps=steps)
    for option in program.options:
        yield replace(program, options=tuple(each for each in program.options if each != option))


def _shorter_steps(steps: tuple[Step, ...]) -> Iterator[tuple[Step, ...]]:
    for index, step in enumerate(steps):
        before, after = steps[:index], steps[index + 1 :]

        yield before + after
        if step.body:
            yield before + step.body + after
        for body in _shorter_steps(step.body):
            yield (*before, replace(step, body=body), *after)
