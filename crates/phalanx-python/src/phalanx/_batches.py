"""The requests that queues and named maps share: creating a batch, adding items and reading results."""

from __future__ import annotations

import dataclasses
import functools
import os
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, TimeoutError
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType
from typing import Any

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _imports, _unpickler, _wire
from ._bridge import Bridge, Reply, duration, logger
from ._cluster_errors import ClusterError, InvalidRequestError
from ._fingerprint import Fingerprint
from ._holders import Holder
from ._identity import Identity, installed_packages
from ._live import LiveOutput, Printed, print_rest
from ._paths import NO_PATHS, CallPaths, DeclaredPath, Written
from ._report import Report
from ._runtime import PYTHON_VERSION, Archive
from ._serialization import decode_result
from ._sharing import Blob

Outcome = tuple[bool, Any]
"""`(True, value)` or `(False, exception)` for one call."""

Item = bytes | Reply
"""A small item's bytes, or the request that stores or holds a large one."""

INLINE_BYTES_MAX = 64 << 10
PAGE_BYTES_MAX = 230 << 10

# The time without results after which, and the interval at which, a reader asks why the items wait.
_STALL_INTERVAL = 2.0
_SLOW_START_TIME = 10.0
_SLOW_START_REMINDER = 60.0
_SLOW_REPLY_TIME = 20.0
_SLOW_REPLY_WAITS = 10


def _await(reply: Reply, timeout: float | None = None) -> tuple[Any, bytearray]:
    """Waits for a reply, and logs a warning if it is overdue."""
    if timeout is None or timeout > _SLOW_REPLY_TIME:
        # Another thread may hold the GIL for minutes. That uses up only one of these waits.
        for _ in range(_SLOW_REPLY_WAITS):
            with suppress(TimeoutError):
                return reply.result(_SLOW_REPLY_TIME / _SLOW_REPLY_WAITS)
        logger.warning("phalanx: the cluster is slow or unreachable; still trying, and submitted calls go on")
        timeout = None if timeout is None else timeout - _SLOW_REPLY_TIME
    return reply.result(timeout)


@dataclass(frozen=True)
class Options:
    """The settings of a batch that `Executor.options` changes."""

    needs: tuple[tuple[str, str], ...] = (("cores", "1"),)
    selector: str = ""
    retries: int = 0
    timeout: float | None = None
    priority: int = 0
    max_running: int | None = None
    data_set: str | None = None
    name: str | None = None
    cache: bool | str = False
    refresh: bool = False
    notify: bool = False
    env: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()

    @property
    def is_cached(self) -> bool:
        return self.cache is not False

    @property
    def needs_text(self) -> str:
        return ",".join(f"{name}={amount}" for name, amount in self.needs)


@dataclass(frozen=True)
class Template:
    """Everything that the items of a batch have in common."""

    options: Options
    runtime: Archive
    function: bytes | None = None
    blobs: tuple[Blob, ...] = dataclasses.field(default=(), compare=False)
    """The blobs to which the function and the initializer refer."""
    paths: tuple[DeclaredPath, ...] = dataclasses.field(default=(), compare=False)

    @functools.cached_property
    def identity(self) -> Identity:
        return Identity(self)

    def _salt(self, bridge: Bridge) -> str:
        """Returns the salt for the result cache, which also covers the packages that only workers have."""
        # The query takes no slot, but runs on the same kind of worker as the calls.
        needs = tuple((name, "0" if name in ("cores", "memory") else it) for name, it in self.options.needs)
        options = dataclasses.replace(
            self.options, needs=needs, timeout=None, name=None, cache=False, notify=False
        )
        query = dataclasses.replace(self, options=options, function=None)
        modules = sorted(self.runtime.own_modules & _imports.pickled)

        # A call's key has those of the imported packages that it can reach, so the salt must have none.
        pinned = self.runtime.packages.installed_names
        if (key := (query.identity.hex, needs, pinned)) not in bridge.worker_packages:
            function = FunctionType(installed_packages.__code__, {})
            pickled = _wire.dump((function, (modules, pinned), {}), cloudpickle.Pickler)
            call = _wire.pack(_wire.CALL, [pickled])
            bridge.worker_packages[key] = Fingerprint(query._run(bridge, b"".join(call))).hex()
        bridge.has_cached_work = True
        return self.identity.hex + bridge.worker_packages[key]

    def _run(self, bridge: Bridge, call: bytes) -> Any:
        """Runs one call in a batch of its own."""
        reader = ResultReader(bridge, batch := secrets.randbits(64))
        try:
            self.create(bridge, batch)
            add_page(bridge, batch, 0, [call])
            while not reader.is_end:
                for result in reader.poll(1):
                    result.download(bridge, batch)
                    return next(unwrap(result.decode(1, False), False))
            raise ClusterError(f"the batch python-{batch:016x} was cancelled by an operator")
        finally:
            bridge.end_batch(batch)

    def create(
        self,
        bridge: Bridge,
        batch: int,
        name: str | None = None,
        columns: Sequence[str] = (),
        identity: str | None = None,
        files: Mapping[str, bytes] | None = None,
        is_anchor: bool = False,
    ) -> None:
        """Creates a batch. Without a name, it is an open queue that ends with the bridge."""
        uploads = {**self.runtime.uploads, "runtime.zip": self.runtime}
        if self.function is not None:
            uploads["function"] = self.function
        uploads.update(files or {})
        timeout = self.options.timeout
        settings = dataclasses.asdict(self.options) | {
            "id": batch,
            "name": f"python-{batch:016x}" if name is None else name,
            "is_leased": name is None,
            "python": PYTHON_VERSION,
            "uploads": [(path, len(content)) for path, content in uploads.items()],
            "columns": columns,
            "is_anchor": is_anchor,
            "identity": identity,
            "salt": self._salt(bridge) if self.options.is_cached else None,
            "needs": self.options.needs_text,
            "timeout": None if timeout is None else duration(timeout),
        }
        warnings, _ = _await(bridge.send({"Create": settings}, list(uploads.values())))
        for warning in warnings:
            logger.warning("phalanx: %s", warning)
        Holder(batch).add(bridge, self, self.blobs)


def unwrap(outcomes: list[Outcome], return_exceptions: bool) -> Iterator[Any]:
    """Yields values or raises exceptions, and keeps no reference to those that it has yielded."""
    outcomes.reverse()
    while outcomes:
        if not outcomes[-1][0] and not return_exceptions:
            raise outcomes.pop()[1]
        yield outcomes.pop()[1]


def page_bytes(item: Item) -> int:
    """Returns an upper bound on the space that an item and its key take in a page."""
    return 80 + (len(item) if isinstance(item, bytes) else 56)


def add_page(bridge: Bridge, batch: int, first: int, items: Sequence[Item], keys: Sequence[str] = ()) -> None:
    """Adds items, of which the first must get the index `first`. Those of a cached batch need keys."""
    parts = [len(item) if isinstance(item, bytes) else item.result()[0] for item in items]
    payload = b"".join(item for item in items if isinstance(item, bytes))
    index, _ = bridge.send(
        {"Add": {"id": batch, "first": first, "items": parts, "keys": keys}}, [payload]
    ).result()
    if index != first:
        raise ClusterError(f"another client has added items to batch {batch:016x}; submit the calls again")


@dataclass(slots=True)
class Result:
    """An item's recorded result. Its output and log are bytes, references to stored bytes, or downloads."""

    index: int
    cause: str | None
    message: str | None
    worker: str
    contents: list[bytearray | dict[str, Any] | Reply]
    printed: Printed
    files: bytearray | Reply
    """The bridge's list of the files that the call has written, if any, or the request that saves them."""
    file_bytes: int
    is_hit: bool
    """Whether the result comes from the cache."""
    is_accepted: bool | None = None
    """Whether the result has passed the check of its files, once that is known."""
    _report: Report | None = None

    @property
    def is_cancelled(self) -> bool:
        return self.cause == "cancelled"

    def download(self, bridge: Bridge, batch: int, paths: CallPaths = NO_PATHS) -> None:
        """Starts the downloads that `decode` waits for. If there are outputs, waits for the report."""
        for position, content in enumerate(self.contents):
            if isinstance(content, dict):
                self.contents[position] = bridge.send({"Get": [batch, content]})

        if isinstance(self.files, bytearray) and (targets := paths.targets()):
            deleted = [] if self.cause else [[*os.fsencode(it)] for it in self.report().deleted]
            if self.files or deleted:
                self.files = bridge.send({"SaveOutputs": [batch, targets, deleted]}, [self.files])

    def report(self) -> Report:
        """Waits for the download of the output.

        If that fails, the report is empty, and `decode` raises the error.
        """
        if self._report is None:
            output: Any = self.contents[0]
            if not isinstance(output, bytearray):
                output = b"" if output.exception() else output.result()[1]
            self._report = Report.of(output)
        return self._report

    def _await_files(self, paths: CallPaths) -> Written:
        if isinstance(self.files, bytearray):
            if self.files:
                raise InvalidRequestError(
                    "the call has written files: pass results(directory=...), or submit the same work again"
                )
            return {}

        saved, discarded = self.files.result()[0]
        written = {os.fsdecode(bytes(path)): digest for path, digest in saved}
        if discarded is not None:
            logger.warning(
                "phalanx: a call wrote %s, which is discarded: pass it as an OutputPath", discarded
            )
        if (path := paths.conflict(written)) is not None:
            raise InvalidRequestError(f"two calls of the map wrote {path}: give each call its own file")
        return written

    def decode(
        self,
        count: int | None,
        trust_workers: bool,
        classes: _unpickler.Classes | None = None,
        paths: CallPaths = NO_PATHS,
    ) -> list[Outcome]:
        """Prints the item's output, and returns the outcome of each of its calls."""
        if self.is_cancelled:
            return [(False, CancelledError())] * (count or 1)
        contents: list[Any] = self.contents
        self.contents = []
        output, log = (each if isinstance(each, bytearray) else each.result()[1] for each in contents)
        if log:
            print_rest(bytes(log), self.printed)

        try:
            written = self._await_files(paths)
        except ClusterError as error:
            return [(False, error.with_traceback(None))] * (count or 1)

        _unpickler.classes.set(classes)
        _unpickler.find_path.set(functools.partial(paths.find, written))
        return decode_result(
            output,
            count=count,
            cause=self.cause,
            message=self.message or "",
            log=bytes(log),
            worker=self.worker,
            trust_workers=trust_workers,
        )


class ResultReader:
    """Reads a batch's results in the order of their recording, and logs why a stalled batch waits."""

    def __init__(self, bridge: Bridge, batch: int) -> None:
        self.bridge = bridge
        self.batch = batch
        self.cursor = 0
        self.is_end = False
        self._live = LiveOutput(bridge, batch)
        self._request: Reply | None = None
        self._quiet_since: float | None = None
        self._created_at = time.monotonic()
        self._start_check_due = self._created_at + _SLOW_START_TIME
        self._reported: set[str] = set()

    def poll(self, wait: float, timeout: float | None = None) -> list[Result]:
        """Returns further results, or none after `wait` seconds. `timeout` also bounds an outage."""
        self._report_stall()
        request = {"Results": {"id": self.batch, "cursor": self.cursor, "wait": duration(wait)}}
        self._live.follow(reply := self.bridge.send(request), wait)
        (rows, self.cursor, self.is_end), payload = _await(reply, timeout)
        if rows:
            self._quiet_since = None
        return list(_parse(rows, payload, self._live))

    def _report_stall(self) -> None:
        now = time.monotonic()
        if self._quiet_since is None:
            self._quiet_since = now
        elif now - self._quiet_since >= _STALL_INTERVAL and (self._request is None or self._request.done()):
            self._quiet_since = now
            self._request = self.bridge.send({"Call": {"Status": self.batch}})
            self._request.add_done_callback(self._log_reasons)
            if now >= self._start_check_due:
                self._start_check_due = now + _SLOW_START_TIME / 2
                request = {"RunningItems": self.batch}
                self.bridge.send({"Call": request}).add_done_callback(self._log_slow_starts)

    def _log_slow_starts(self, reply: Reply) -> None:
        items = [] if reply.exception() else reply.result()[0]
        # An attempt has no output sizes until its interpreter runs.
        starting = (it for it in items if it["live"] and it["live"]["sizes"] is None)
        if workers := {it["worker"] for it in starting if it["live"]["age_us"] >= _SLOW_START_TIME * 1e6}:
            self._start_check_due = time.monotonic() + _SLOW_START_REMINDER
            logger.warning(
                "phalanx: calls wait for the Python environment to be built, or for their inputs, on %s",
                ", ".join(sorted(workers)),
            )

    def _is_first_and_late(self) -> bool:
        """Later batches often wait for the executor's own calls, which needs no explanation."""
        return not self.bridge.has_results and time.monotonic() >= self._created_at + _SLOW_START_TIME

    def _log_reasons(self, reply: Reply) -> None:
        if reply.exception() is not None:
            return
        status = reply.result()[0]
        waiting = status["activity"]["waiting"] if status["activity"] else []
        is_paused = status["state"] == "Paused"
        reasons = {reason["text"] for reason in waiting if reason["is_stalled"] or is_paused}
        if waiting and not reasons and not status["activity"]["running"] and self._is_first_and_late():
            reasons = {f"{it['text']} `phalanx batch ls` shows the other work." for it in waiting}
        if status["is_stale"]:
            reasons.add("The control nodes have no quorum.")
        for reason in sorted(reasons - self._reported):
            logger.warning("phalanx: the calls of batch %s wait: %s", status["spec"]["name"], reason)
        self._reported = reasons


def _parse(rows: list[list[Any]], payload: bytearray, live: LiveOutput) -> Iterator[Result]:
    offset = 0
    for index, cause, message, worker, is_hit, file_bytes, *contents in rows:
        for position, content in enumerate(contents):
            if isinstance(content, int):
                contents[position] = payload[offset : offset + content]
                offset += content
        files = contents.pop()
        yield Result(index, cause, message, worker, contents, live.end(index), files, file_bytes, is_hit)
