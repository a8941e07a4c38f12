"""Futures as arguments. The client keeps a call until they are done, and then sends it with their results."""

from __future__ import annotations

import concurrent.futures
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ._sharing import Capture, SharedValue

if TYPE_CHECKING:
    from ._queue import Future

AnyFuture = concurrent.futures.Future[Any]


class Dependency:
    """A copy of a future's result.

    It is one of the future's waiters, like those of `concurrent.futures.wait`. A done callback would run
    only after another thread could have taken the result and modified it.
    """

    def __init__(self, future: AnyFuture, put: Callable[[object], SharedValue]) -> None:
        self.future = future
        self._put = put
        self._copy: concurrent.futures.Future[SharedValue] = concurrent.futures.Future()

    @classmethod
    def of(cls, future: AnyFuture, put: Callable[[object], SharedValue]) -> Dependency:
        waiters: list[Any] = future._waiters
        with future._condition:
            dependency = cls(future, put)
            if future.done():
                if not _has_failed(future):
                    dependency.add_result(future)
            elif known := [it for it in waiters if type(it) is cls and it._put == put]:
                return known[0]
            else:
                waiters.append(dependency)
                future.add_done_callback(_remove_dependencies)
            return dependency

    def wait(self) -> SharedValue:
        _peek(self.future)
        return self._copy.result()

    def add_result(self, future: AnyFuture) -> None:
        copies = getattr(future, "_copies", None)
        try:
            copy = (copies or {}).get(self._put) or self._put(_peek(future))
            # A file may change although the result does not.
            if copies is not None and not copy._paths:
                copies[self._put] = copy
            self._copy.set_result(copy)
        except Exception as error:  # noqa: BLE001
            self._copy.set_exception(error)

    def add_exception(self, future: AnyFuture) -> None:
        pass

    add_cancelled = add_exception


def _peek(future: AnyFuture) -> Any:
    """Returns the result, without counting as a read after which the caller may modify it."""
    return concurrent.futures.Future.result(future) if hasattr(future, "_copies") else future.result()


def _has_failed(future: AnyFuture) -> bool:
    return future.cancelled() or future.exception() is not None


def _remove_dependencies(future: AnyFuture) -> None:
    waiters: list[Any] = future._waiters
    with future._condition:
        waiters[:] = [it for it in waiters if type(it) is not Dependency]


class WaitingCalls:
    """The calls of an executor that wait for futures. `defer` runs functions in order on one thread."""

    def __init__(self, defer: Callable[[Callable[[], object]], None], on_empty: Callable[[], None]) -> None:
        self._defer, self._on_empty = defer, on_empty
        self._lock = threading.Lock()
        self._calls: dict[int, tuple[Future[Any], set[AnyFuture], Callable[[], object]]] = {}
        self._last_key = 0
        self.sending: Future[Any] | None = None

    def __bool__(self) -> bool:
        return bool(self._calls)

    def futures(self) -> list[Future[Any]]:
        with self._lock:
            return [future for future, _, _ in self._calls.values()]

    def add(self, future: Future[Any], capture: Capture, send: Callable[[], object]) -> None:
        """Calls `send` once the futures in `capture` have succeeded. Otherwise passes their failure on."""
        awaited = {it.future for it in capture.dependencies.values()}
        with self._lock:
            key = self._last_key = self._last_key + 1
            self._calls[key] = future, set(awaited), send
        # A future keeps its callbacks for good, so they refer to the call only by its key.
        for each in (future, *awaited):
            each.add_done_callback(lambda done: self._defer(partial(self._advance, key, done)))

    def _advance(self, key: int, done: AnyFuture) -> None:
        if key not in self._calls:
            return
        future, awaited, send = self._calls[key]
        awaited.discard(done)
        if done.cancelled():
            future._set_cancelled()
        elif (failure := done.exception()) is not None:
            _fail(future, failure)
        elif awaited:
            return
        elif not future.done():
            self.sending = future
            try:
                send()
            except Exception as error:  # noqa: BLE001
                _fail(future, error)
            self.sending = None
        with self._lock:
            del self._calls[key]
        if not self._calls:
            self._on_empty()


def _fail(future: Future[Any], error: BaseException) -> None:
    future._settle(False, error) if future._count is None else future._settle(True, [(False, error)])
