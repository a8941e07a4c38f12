"""Cancels calls in the background for a thread that runs an event loop, and so must not wait."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


def is_in_event_loop() -> bool:
    asyncio = sys.modules.get("asyncio")
    if not hasattr(asyncio, "current_task") or asyncio is None or asyncio._get_running_loop() is None:
        return False
    # Jupyter runs every cell in a task, and blocks its loop for the whole cell anyway.
    task = asyncio.current_task()
    frame = task and getattr(task.get_coro(), "cr_frame", None)
    return not (frame and frame.f_globals.get("__name__", "").startswith("ipykernel."))


class Backlog(Generic[T]):
    """Collects values while a thread handles the earlier ones, so that many share one request."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: list[T] = []
        self._has_thread = False

    def add(self, values: list[T], handle: Callable[[list[T]], object]) -> None:
        with self._lock:
            self._values += values
            if not self._has_thread:
                threading.Thread(target=self._run, args=[handle], name="phalanx-queue", daemon=True).start()
                self._has_thread = True

    def _run(self, handle: Callable[[list[T]], object]) -> None:
        while values := self._take():
            handle(values)

    def _take(self) -> list[T]:
        with self._lock:
            values, self._values, self._has_thread = self._values, [], bool(self._values)
            return values
