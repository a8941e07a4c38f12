"""Keeps a cached call from running while an equal one is unfinished, such as that of a killed script."""

from __future__ import annotations

import time

from ._bridge import Bridge, logger

POLL_INTERVAL = 0.25
_NOTICE_DELAY = 5.0


class Duplicates:
    """The keys of the calls that other processes had submitted when a batch was created."""

    def __init__(self, bridge: Bridge, batch: int) -> None:
        self._bridge = bridge
        self._notice_at: float | None = time.monotonic() + _NOTICE_DELAY
        self._read({"FindUnfinished": batch})

    def _read(self, request: object) -> None:
        self._batches = self._bridge.send(request).result()[0]
        self._due = time.monotonic() + POLL_INTERVAL
        self.keys: set[str] = {key for batch in self._batches for _, key in batch["items"]}

    def update(self) -> None:
        """Forgets the calls that have finished. Call this while a call waits for one."""
        if time.monotonic() >= self._due:
            self._read({"UpdateUnfinished": self._batches})
        if self.keys and self._notice_at is not None and time.monotonic() >= self._notice_at:
            self._notice_at = None
            names = ", ".join(batch["name"] for batch in self._batches)
            logger.warning("phalanx: waiting for equal calls in %s, which `phalanx batch rm` stops", names)
