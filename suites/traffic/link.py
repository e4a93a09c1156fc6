"""The network between a contender and its store."""

import asyncio
from collections import Counter

from conformance.relays import StoreGate


class Link(StoreGate):
    """Delays each request by a round trip, and counts the store's load in both directions."""

    def __init__(self, port: int, round_trip: float, load: Counter[str]) -> None:
        super().__init__(port)
        self._round_trip, self._load = round_trip, load

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        is_request = writer.get_extra_info("peername") == ("127.0.0.1", self._port)
        while data := await reader.read(1 << 16):
            self._load["bytes"] += len(data)
            if is_request:
                self._load["packets"] += 1
                asyncio.get_running_loop().call_later(self._round_trip, deliver, data)
            else:
                deliver(data)
