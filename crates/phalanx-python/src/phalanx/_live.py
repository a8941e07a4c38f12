"""Prints the output of running calls, and remembers what their results need not print again."""

from __future__ import annotations

import concurrent.futures
import time
import zlib
from dataclasses import dataclass

from ._bridge import Bridge, Reply
from ._serialization import forward_output
from ._wire import STDOUT_END, STDOUT_START

_INTERVAL = 0.5


@dataclass
class _Attempt:
    """The size and checksum of the start of a log that was printed, and the unfinished line after it."""

    printed: int = 0
    checksum: int = 0
    rest: bytes = b""

    def write(self, piece: bytes) -> None:
        text = self.rest + piece
        end = max(text.rfind(b"\n"), text.rfind(b"\r")) + 1
        if (start := text.rfind(STDOUT_START, 0, end)) > text.rfind(STDOUT_END, 0, end):
            # Standard output is recognized only between both of its marks.
            end = text.find(STDOUT_END, end) + 1 or start
        self.printed += end
        self.checksum, self.rest = zlib.crc32(text[:end], self.checksum), text[end:]
        forward_output(text[:end])

    def starts(self, log: bytes) -> bool:
        return zlib.crc32(log[: self.printed]) == self.checksum


class LiveOutput:
    """Follows the running items of one batch."""

    def __init__(self, bridge: Bridge, batch: int) -> None:
        self._bridge = bridge
        self._batch = batch
        self._items: dict[int, dict[str, _Attempt]] = {}
        self._request: Reply | None = None
        self._due = time.monotonic() + _INTERVAL
        # The items that have got their results since the request was sent.
        self._ended: set[int] = set()

    def follow(self, results: Reply, seconds: float) -> None:
        """Prints new output until `results` is done, or for `seconds`."""
        deadline = time.monotonic() + seconds
        while True:
            self._advance()
            now = time.monotonic()
            if results.done() or now >= deadline:
                return
            awaited = [results, self._request] if self._request else [results]
            until = deadline if self._request else min(deadline, self._due)
            concurrent.futures.wait(awaited, until - now, concurrent.futures.FIRST_COMPLETED)

    def end(self, index: int) -> Printed:
        self._ended.add(index)
        return list(self._items.pop(index, {}).values())

    def _advance(self) -> None:
        if self._request is None and time.monotonic() >= self._due:
            attempts = (each for item in self._items.values() for each in item.items())
            offsets = {name: it.printed + len(it.rest) for name, it in attempts}
            self._request = self._bridge.send({"Output": [self._batch, offsets]})
            self._ended.clear()
        elif self._request is not None and self._request.done():
            reply, self._request, self._due = self._request, None, time.monotonic() + _INTERVAL
            rows, payload = ([], bytearray()) if reply.exception() else reply.result()
            for index, name, size in rows:
                if index not in self._ended:
                    self._items.setdefault(index, {}).setdefault(name, _Attempt()).write(
                        bytes(payload[:size])
                    )
                del payload[:size]


Printed = list[_Attempt]


def print_rest(log: bytes, attempts: Printed) -> None:
    """Prints what was not printed of a result's log while its item ran."""
    forward_output(log[max((it.printed for it in attempts if it.starts(log)), default=0) :])
