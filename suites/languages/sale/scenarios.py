"""Makes two buyers hold one lock, and records what they report."""

import itertools
import signal
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import Literal

from sale.buyers import Buyer
from sale.stores import LockServer

Fault = Literal["stop", "flush", "failover"]

FLUSH_INTERVAL = 0.05
"""How many seconds pass between two flushes while all buyers compete."""


@dataclass(frozen=True)
class Overlap:
    """A holder loses its lock, and goes on beside the next one."""

    old: Buyer
    new: Buyer
    fault: Fault
    is_after_fence: bool


class Sale:
    def __init__(self, lock_server: LockServer, store: str, *, is_fenced: bool) -> None:
        self._lock_server = lock_server
        self._command = f"{'fenced' if is_fenced else 'unfenced'} {store}"
        self._fence_blocks = is_fenced and store != "redis"
        self._numbers = itertools.count()
        self._purchases: dict[Buyer, str] = {}

        self.reported: list[str] = []
        """The purchases that their buyers reported as sold."""

    def _begin(self, buyer: Buyer) -> None:
        purchase = self._purchases[buyer] = f"{buyer.language}-{next(self._numbers)}"
        buyer.acquire(f"{self._command} {purchase} stock")

    def _finish(self, buyer: Buyer) -> str:
        outcome = buyer.finish()
        assert outcome in ("sold", "sold-out", "stale", "lost"), f"{buyer.language}: {outcome}"

        if outcome == "sold":
            self.reported.append(self._purchases[buyer])
        return outcome

    def buy(self, buyer: Buyer) -> str:
        self._begin(buyer)
        return self._finish(buyer)

    def play(self, overlap: Overlap) -> dict[Buyer, str]:
        """Let both buyers read the stock before either writes. Return their outcomes."""
        old, new = overlap.old, overlap.new
        if overlap.fault == "failover":
            self._lock_server.start_lagging_replica()

        self._begin(old)
        if overlap.is_after_fence:
            old.read_stock()

        self._inject(overlap)
        self._begin(new)
        old.signal(signal.SIGCONT)

        if not overlap.is_after_fence:
            new.read_stock()
        first, second = (old, new) if overlap.is_after_fence else (new, old)
        second.read_stock(may_block=self._fence_blocks)

        return {buyer: self._finish(buyer) for buyer in (first, second)}

    def _inject(self, overlap: Overlap) -> None:
        match overlap.fault:
            case "stop":
                overlap.old.signal(signal.SIGSTOP)
            case "flush":
                self._lock_server.flush()
            case "failover":
                self._lock_server.fail_over()

    def sell_out(self, buyers: list[Buyer], flushes: int) -> None:
        """Let all buyers compete for the rest, while the lock is deleted again and again."""

        def shop(buyer: Buyer) -> None:
            while self.buy(buyer) != "sold-out":
                pass

        with ThreadPoolExecutor(len(buyers)) as pool:
            results = [pool.submit(shop, buyer) for buyer in buyers]
            for _ in range(flushes):
                if wait(results, FLUSH_INTERVAL).not_done:
                    self._lock_server.flush()

        for result in results:
            result.result()
