"""The futures of unnamed work, and the leased batches that resolve them."""

from __future__ import annotations

import concurrent.futures
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from ._batches import (
    INLINE_BYTES_MAX,
    PAGE_BYTES_MAX,
    Item,
    Result,
    ResultReader,
    Template,
    add_page,
    page_bytes,
)
from ._bridge import Bridge, Reply, size_of
from ._cluster_errors import ClusterError, NotFoundError
from ._duplicates import POLL_INTERVAL, Duplicates
from ._errors import UntrustedResultError
from ._event_loops import Backlog, is_in_event_loop
from ._holders import Holder
from ._paths import NO_PATHS
from ._serialization import Buffer
from ._sharing import Blob, Message, SharedValue
from ._tracked_call import TrackedCall
from ._unpickler import Classes

T = TypeVar("T")

# A queue is replaced when it reaches one of these limits, so that the cluster can free its storage.
_ITEMS_MAX = 4096
_STATE_BYTES_MAX = 8 << 20
_FILE_BYTES_MAX = 1 << 30
_IDLE_TIMEOUT = 10.0
# The lower limit on files that applies once results arrive, because those are no longer needed.
_DELIVERED_BYTES_MAX = 16 << 20

# A queue sends items once its predecessor has at most this many left. If all queues of a long map ran side by
# side, their results would fill the cluster state before any of them could be removed.
_BACKLOG_MAX = _ITEMS_MAX // 2

_CANCEL_TIMEOUT = 10.0
_CANCELLED_ITEMS_MAX = 4096
_RUNNING_CACHE_TIME = 0.1
_DOWNLOADS_MAX = 8

# The values of `Future._index` before the item is sent, and once it never will be.
_UNSENT = -1
_WITHDRAWN = -2


class Future(concurrent.futures.Future[T]):
    """The result of a call on the cluster."""

    def __init__(self, count: int | None = None) -> None:
        super().__init__()
        # The number of calls in a chunk of a map, whose result is the list of their outcomes.
        self._count = count
        self._queue: Queue | None = None
        self._index = _UNSENT
        self._has_notified = False
        self._key = ""
        # The script's classes that the result may have. A call that waits for it brings their current state.
        self._uses: Sequence[type] = ()
        self._classes: Classes | None = None
        self._paths = NO_PATHS
        self._tracked: TrackedCall | None = None
        # The copies of the result that calls have taken. They are current until the caller gets the object.
        self._copies: dict[object, SharedValue] | None = {}

    def cancel(self) -> bool:
        """Cancels the call unless it has started, and returns whether it is cancelled.

        This asks the cluster, and returns false if that does not confirm within ten seconds. The request may
        then still take effect. In an event loop, it does not wait for the confirmation.
        """
        return self._cancel(kills=False)

    def terminate(self) -> bool:
        """Like `cancel`, but also kills a running call."""
        return self._cancel(kills=True)

    def running(self) -> bool:
        """Returns whether a worker has reported that the call is running."""
        self._check_process()
        queue = self._queue
        return queue is not None and not self.done() and queue.is_running(self._index) and not self.done()

    def result(self, timeout: float | None = None) -> T:
        self._check_wait(timeout)
        self._copies = None
        try:
            return super().result(timeout)
        finally:
            # An exception's traceback must not form a cycle with the future that holds it.
            del self

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._check_wait(timeout)
        return super().exception(timeout)

    def _check_wait(self, timeout: float | None) -> None:
        self._check_process()
        queue = self._queue
        if timeout is None and queue and queue.receiver is threading.current_thread() and not self.done():
            raise RuntimeError("a callback cannot wait for another future: use its add_done_callback")

    def _check_process(self) -> None:
        if (queue := self._queue) is not None and queue.bridge.is_inherited:
            queue.bridge.check()

    def _cancel(self, kills: bool) -> bool:
        self._check_process()
        if (queue := self._cancel_if_waiting()) is not None:
            queue.cancel([self], kills)
        return self.cancelled()

    def _cancel_if_waiting(self) -> Queue | None:
        """Cancels a call that still waits for other futures, or else returns its queue."""
        with self._condition:
            if (queue := self._queue) is not None or self.done():
                return queue
            self._index = _WITHDRAWN
        self._set_cancelled()
        return None

    def _set_cancelled(self) -> None:
        if super().cancel():
            with self._condition:
                # Only this wakes `wait` and `as_completed`.
                if not self._has_notified:
                    self._has_notified = True
                    self.set_running_or_notify_cancel()
        self._queue = self._tracked = None

    def _settle(self, is_success: bool, value: Any) -> None:
        # A cancellation may have won the race.
        with suppress(concurrent.futures.InvalidStateError):
            self.set_result(value) if is_success else self.set_exception(value)
        self._queue = self._tracked = None


class Reviewer(Protocol):
    """Checks the results of the tracked calls of one queue."""

    def accepts(self, call: TrackedCall, result: Result) -> bool: ...

    def release(self, call: TrackedCall) -> None: ...

    def repeat(self, futures: list[Future[Any]]) -> None:
        """Sends the calls of the rejected results again."""


class Queue:
    """An open, leased batch. One thread sends its items, and another resolves their futures."""

    def __init__(
        self,
        bridge: Bridge,
        template: Template,
        trust_workers: bool | None,
        poll_time: Callable[[], float],
        on_end: Callable[[Queue], None],
        reviewer: Reviewer,
    ) -> None:
        self.bridge = bridge
        self.removal: Reply | None = None
        self.receiver: threading.Thread | None = None
        self._id = secrets.randbits(64)
        self._name = template.options.name or f"python-{self._id:016x}"
        self._template = template
        self._trust_workers = trust_workers
        self._poll_time = poll_time
        self._on_end = on_end
        self._reviewer = reviewer
        self._created = threading.Event()
        self._changed = threading.Condition()
        self._unsent: deque[tuple[Future[Any], Item]] = deque()
        self._pending: dict[int, Future[Any]] = {}
        self._assigned = 0
        self._acknowledged = 0
        # The number of `add` calls that are storing a large item.
        self._storing = 0
        # No pending item has a result before this cursor.
        self._cursor = 0
        self._items = 0
        self._state_bytes = 0
        self._file_bytes = 0
        self._running: tuple[float, list[dict[str, int]]] = (0.0, [])
        self._holder = Holder(self._id)
        # The futures that event loops cancel, and those that they terminate.
        self._cancellations = Backlog[Future[Any]](), Backlog[Future[Any]]()
        self._successor: Queue | None = None
        self._duplicates: Duplicates | None = None
        self._is_named = False
        self._has_turn = False
        self._is_closed = False
        self._is_ending = False
        self._error: BaseException | None = None

    def follow_named(self, batch: int, future: Future[Any]) -> None:
        """Makes a new queue read the result of one named call, whose batch outlives it."""
        self._id = batch
        future._queue, future._index, self._pending[0], self._acknowledged = self, 0, future, 1
        self._is_named = self._is_closed = True
        self._created.set()

    def start(self, after: Queue | None) -> None:
        """Starts the queue, as the successor of the closed queue `after`."""
        if after is None:
            self._has_turn = True
        else:
            after._successor = self
            after._pass_turn()
        try:
            for loop in (self._send, self._receive):
                threading.Thread(target=self._guard, args=[loop], name="phalanx-queue", daemon=True).start()
        except BaseException as error:
            self.end(ClusterError(f"cannot start a thread: {error!r}"))
            raise

    def add(self, future: Future[Any], buffers: Message) -> bool:
        """Adds an item and copies its buffers. Returns false if the queue is closed."""
        size, blobs = size_of(buffers), self._holder.missing(buffers.blobs)
        with self._changed:
            if self._is_closed:
                return False
            with future._condition:
                future._queue = self
            self._items += 1
            self._is_closed = self._items >= _ITEMS_MAX or bool(blobs and self._holder.is_mostly_garbage())
            if size <= INLINE_BYTES_MAX and not blobs:
                self._unsent.append((future, b"".join(buffers)))
                self._account(size + 8, 0)
                return True
            self._storing += 1
            self._account(64, 0)
        try:
            self._created.wait()
            item = b"" if self._is_ending else self._store(buffers, size, blobs)
            with self._changed:
                if not self._is_ending:
                    self._unsent.append((future, item))
                    return True
        finally:
            with self._changed:
                self._storing -= 1
                self._changed.notify_all()
        self._fail([future])
        return True

    def _store(self, buffers: Sequence[Buffer], size: int, blobs: list[Blob]) -> Item:
        def account(reply: Reply) -> None:
            # The bridge frees an item that it holds as soon as that has a result.
            if reply.exception() is not None or "held" not in reply.result()[0]:
                self._account(0, size)

        try:
            self._holder.add(self.bridge, self._template, blobs)
        except ClusterError as error:
            failure: Reply = concurrent.futures.Future()
            failure.set_exception(error)
            return failure
        if size <= INLINE_BYTES_MAX:
            self._account(size, 0)
            return b"".join(buffers)
        reply = self.bridge.store(self._id, buffers)
        reply.add_done_callback(account)
        return reply

    def close(self) -> None:
        """Refuses further items. The queue ends once its futures are done."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def futures(self) -> list[Future[Any]]:
        with self._changed:
            return [*self._pending.values(), *(future for future, _ in self._unsent)]

    def cancel(self, futures: Iterable[Future[Any]], kills: bool) -> None:
        """Cancels those of the futures that have not started or, with `kills`, have not finished."""
        with self._changed:
            futures = list(futures)
            withdrawn = [future for future in futures if future._index < 0]
            for future in withdrawn:
                future._index = _WITHDRAWN
        for future in withdrawn:
            future._set_cancelled()
        sent = sorted((future for future in futures if future._index >= 0), key=lambda future: future._index)
        if sent and is_in_event_loop():
            return self._cancellations[kills].add(sent, partial(self.cancel, kills=kills))
        with suppress(ClusterError, concurrent.futures.TimeoutError):
            for start in range(0, len(sent), _CANCELLED_ITEMS_MAX):
                group = sent[start : start + _CANCELLED_ITEMS_MAX]
                self._cancel_items({future._index: future for future in group}, kills)

    def _cancel_items(self, futures: dict[int, Future[Any]], kills: bool) -> None:
        last = max(futures)
        with self._changed:
            self._changed.wait_for(lambda: last < self._acknowledged or self._is_ending, _CANCEL_TIMEOUT)
            indexes = [index for index in futures if index < self._acknowledged and index in self._pending]
            request = {"id": self._id, "indexes": indexes, "kills": kills, "cursor": self._cursor}
        if not indexes:
            return
        for span in self.bridge.call({"CancelItems": request}, _CANCEL_TIMEOUT):
            for index in range(span["start"], span["end"]):
                futures[index]._set_cancelled()
                self._forget(index)

    def is_running(self, index: int) -> bool:
        if not 0 <= index < self._acknowledged:
            return False
        if time.monotonic() >= self._running[0]:
            spans = self._running[1]
            with suppress(ClusterError, concurrent.futures.TimeoutError):
                spans = self.bridge.call({"Running": self._id}, 1)
            self._running = (time.monotonic() + _RUNNING_CACHE_TIME, spans)
        return any(span["start"] <= index < span["end"] for span in self._running[1])

    def end(self, error: BaseException | None = None) -> None:
        """Removes the batch, which kills its items. The remaining futures get `error`, or are cancelled."""
        with self._changed:
            if self._is_ending:
                return
            futures = self.futures()
            self._is_closed = self._is_ending = True
            self._error = error
            self._pending.clear()
            self._unsent.clear()
            self._changed.notify_all()
        try:
            self._created.set()
            self.removal = (
                None if self._is_named else self.bridge.end_batch(self._id, is_complete=not futures)
            )
            self._fail(futures)
        finally:
            self._pass_turn()
            self._on_end(self)

    def _fail(self, futures: list[Future[Any]]) -> None:
        for future in futures:
            future._set_cancelled() if self._error is None else future._settle(False, self._error)

    def _account(self, state_bytes: int, file_bytes: int) -> None:
        with self._changed:
            self._state_bytes += state_bytes
            self._file_bytes += file_bytes
            self._is_closed |= self._state_bytes >= _STATE_BYTES_MAX or self._file_bytes >= _FILE_BYTES_MAX
            self._changed.notify_all()

    def _forget(self, index: int) -> None:
        with self._changed:
            self._pending.pop(index, None)

    def _guard(self, loop: Callable[[], None]) -> None:
        try:
            loop()
        except NotFoundError:
            reason = "it was removed, or this process was suspended or offline for more than a day"
            self.end(NotFoundError(f"the calls' batch is gone: {reason}; use map(name=...) for lasting work"))
        except Exception as error:  # noqa: BLE001
            self.end(error.with_traceback(None))
        except BaseException as error:  # noqa: BLE001
            self.end(ClusterError(f"a future's callback raised {error!r}"))

    def _is_sent(self) -> bool:
        return self._is_ending or (self._is_closed and not self._unsent and not self._storing)

    def _pass_turn(self) -> None:
        # Two batches would each get the whole of `max_running`.
        limit = _BACKLOG_MAX if self._template.options.max_running is None else 0
        with self._changed:
            backlog = len(self._unsent) + len(self._pending) + self._storing
            if self._successor is None or not (self._is_ending or (self._has_turn and backlog <= limit)):
                return
            successor, self._successor = self._successor, None
        with successor._changed:
            successor._has_turn = True
            successor._changed.notify_all()

    def _send(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._has_turn or self._storing or self._is_ending)
            if self._is_ending or self._is_named:
                return
        self._template.create(self.bridge, self._id)
        self._created.set()
        with self._changed:
            self._changed.wait_for(lambda: self._has_turn or self._is_ending)
        if self._is_ending:
            # The removal may have overtaken the creation.
            self.bridge.end_batch(self._id)
        elif self._template.options.is_cached:
            self._duplicates = Duplicates(self.bridge, self._id)
        while True:
            self._pass_turn()
            with self._changed:
                if not self._changed.wait_for(lambda: self._unsent or self._is_sent(), _IDLE_TIMEOUT):
                    if not self._pending and not self._storing:
                        self.close()
                    continue
                if self._is_sent():
                    return
            self._postpone_duplicates()
            self._send_page()

    def _is_duplicate(self, future: Future[Any]) -> bool:
        return bool(self._duplicates and future._index != _WITHDRAWN and future._key in self._duplicates.keys)

    def _postpone_duplicates(self) -> None:
        """Moves the calls that another process has submitted to the end, and waits if there are no others."""
        with self._changed:
            if not (self._duplicates and self._unsent and self._is_duplicate(self._unsent[0][0])):
                return
            self._unsent = deque(sorted(self._unsent, key=lambda entry: self._is_duplicate(entry[0])))
            if self._is_duplicate(self._unsent[0][0]):
                self._changed.wait(POLL_INTERVAL)
        self._duplicates.update()

    def _send_page(self) -> None:
        with self._changed:
            head = self._unsent[0] if self._unsent else None
        if head is not None and not isinstance(head[1], bytes) and (error := head[1].exception()):
            with self._changed:
                head[0]._index = _WITHDRAWN
            head[0]._settle(False, error)
        items: list[Item] = []
        keys: list[str] = []
        with self._changed:
            first, size = self._assigned, 0
            while self._unsent:
                future, item = self._unsent[0]
                if future._index != _WITHDRAWN:
                    size += page_bytes(item)
                    is_stored = isinstance(item, bytes) or (item.done() and item.exception() is None)
                    if size > PAGE_BYTES_MAX or not is_stored or self._is_duplicate(future):
                        break
                    future._index = self._assigned
                    self._pending[self._assigned] = future
                    self._assigned += 1
                    items.append(item)
                    if future._key:
                        keys.append(future._key)
                self._unsent.popleft()
            self._changed.notify_all()
        if items:
            add_page(self.bridge, self._id, first, items, keys)
            with self._changed:
                self._acknowledged = first + len(items)
                self._changed.notify_all()

    def _receive(self) -> None:
        self.receiver = threading.current_thread()
        reader = ResultReader(self.bridge, self._id)
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._pending or self._is_sent())
                if not self._pending:
                    break
            self._deliver(reader.poll(self._poll_time()))
            with self._changed:
                self._cursor = reader.cursor
            self._pass_turn()
            if reader.is_end:
                raise ClusterError(f"the batch {self._name} was cancelled or closed by an operator")
        # A removal that overtook the creation would leave the batch behind.
        self._created.wait()
        self.end()

    def _deliver(self, results: list[Result]) -> None:
        contents = [content for result in results for content in result.contents]
        inline = sum(len(content) for content in contents if isinstance(content, bytearray))
        stored = sum(content["Stored"]["len"] for content in contents if isinstance(content, dict))
        self._account(inline + 32 * len(results), stored + sum(result.file_bytes for result in results))
        self.bridge.has_results |= bool(results)
        # A successor uploads the template again and, with `max_running`, waits for this queue's last item.
        template = self._template
        limit = _DELIVERED_BYTES_MAX + 4 * (len(template.runtime) + len(template.function or b""))
        is_cheap = template.options.max_running is None or len(self._pending) <= len(results)
        if results and is_cheap and self._file_bytes >= limit:
            self.close()

        has_downloads = stored or any(result.files for result in results)
        rejected = []
        for position, result in enumerate(results):
            if has_downloads:
                self._download_ahead(results[position : position + _DOWNLOADS_MAX])
            if (future := self._pending.get(result.index)) is None:
                continue

            tracked = future._tracked
            if not self._check_and_save(future, result):
                rejected.append((result.index, future))
                continue
            self._resolve(future, result)
            self._forget(result.index)
            if tracked is not None:
                self._reviewer.release(tracked)

        if rejected:
            self._repeat(rejected)

    def _download_ahead(self, results: list[Result]) -> None:
        for result in results:
            result.download(self.bridge, self._id)
        for result in results:
            if result.files and (future := self._pending.get(result.index)) is not None:
                self._check_and_save(future, result)

    def _check_and_save(self, future: Future[Any], result: Result) -> bool:
        """Returns whether the result is accepted, and then starts to save its files."""
        if result.is_accepted is None:
            tracked = future._tracked
            result.is_accepted = (
                tracked is None or result.is_cancelled or self._reviewer.accepts(tracked, result)
            )
            if result.is_accepted and future._paths.declared:
                result.download(self.bridge, self._id, future._paths)
        return result.is_accepted

    def _repeat(self, rejected: list[tuple[int, Future[Any]]]) -> None:
        with self._changed:
            futures = [future for index, future in rejected if self._pending.pop(index, None) is not None]
            for future in futures:
                future._index = _UNSENT
        self._reviewer.repeat(futures)

    def _resolve(self, future: Future[Any], result: Result) -> None:
        if result.is_cancelled:
            return future._set_cancelled()
        try:
            is_trusted = self.bridge.trusts(self._trust_workers)
            outcomes = result.decode(future._count or 1, is_trusted, future._classes, future._paths)
        except ClusterError as error:
            return future._settle(False, error)
        for _, value in outcomes:
            if type(value) is UntrustedResultError and (self._is_named or self.bridge.keep(self._id)):
                value.batch = self._name
        future._settle(*(outcomes[0] if future._count is None else (True, outcomes)))
