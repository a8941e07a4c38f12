"""Named maps, which run without their client and whose results any process can read."""

from __future__ import annotations

import concurrent.futures
import io
import json
import os
import pickle
import re
import secrets
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from . import _script, _unpickler
from ._batches import (
    INLINE_BYTES_MAX,
    PAGE_BYTES_MAX,
    Item,
    Result,
    ResultReader,
    Template,
    add_page,
    page_bytes,
    unwrap,
)
from ._bridge import Bridge, duration, logger
from ._cluster_errors import ClusterError, InvalidRequestError
from ._fingerprint import Fingerprint
from ._holders import Holder
from ._inputs import Inputs
from ._paths import NO_PATHS, CallPaths, DeclaredPath, has_outputs
from ._program import StrPath, connection_flags
from ._progress import Progress
from ._sharing import Blob, Message
from ._tracked_call import Occurrences, TrackedCall, changed_reads
from ._unpickler import Classes, check_trust

# A named map has one column, whose name records the number of calls and the chunk size.
_COLUMN = re.compile(r"(\d+)_calls_in_chunks_of_([1-9]\d*)")
_DOWNLOADS_MAX = 4
_SPOOL_MEMORY_MAX = 64 << 20


# The upload with the classes that the calls contain by value.
_CLASSES = "classes"
# The upload with the hashes of the parts of the identity.
_PARTS = "identity"

Shape = tuple[int, int]
"""The number of calls, and the chunk size."""


def submit_named(
    bridge: Bridge,
    inputs: Inputs,
    template: Template,
    name: str,
    chunks: Iterable[tuple[int, Message]],
    size: int,
) -> tuple[int, Shape, Classes]:
    """Starts a batch, or continues an equal one, and returns its ID. Each chunk has its number of calls."""
    fingerprint, blobs = template.identity.begin(), set[Blob]()
    # The batch cannot be created before all calls are known.
    with tempfile.SpooledTemporaryFile(_SPOOL_MEMORY_MAX) as spool:
        total, sizes, keys = 0, [], []
        occurrences = Occurrences()
        shared = {it.real_path for it in template.paths if it.is_output}
        for count, chunk in chunks:
            total += count
            fingerprint.add_message(chunk.joined, chunk.blobs)
            blobs.update(chunk.blobs)
            if template.options.is_cached:
                keys.append(occurrences.next_key(template.identity.key(chunk)[0]))

            paths = chunk.paths + template.paths
            if template.options.is_cached or has_outputs(paths):
                call = TrackedCall(chunk, CallPaths(paths), template.options.is_cached, shared)
                call.is_named = True
                chunk, _ = call.attempt(inputs, "")
                shared = {it.real_path for it in paths if it.is_output}
            sizes.append(spool.write(chunk.joined))

        identity, classes = template.identity.finish(fingerprint), Classes(fingerprint.classes)
        parts = template.identity.parts(fingerprint)
        if found := _continue(bridge, template, name, fingerprint):
            return *found, classes

        spool.seek(0)
        batch, column = secrets.randbits(64), f"{total}_calls_in_chunks_of_{size}"
        try:
            files = {**_dump_classes(classes), _PARTS: json.dumps(parts).encode()}
            template.create(bridge, batch, name, [column], identity, files)
            Holder(batch).store(bridge, blobs)
            _add_all(bridge, batch, map(spool.read, sizes), keys)
            bridge.call({"Change": [batch, {"Start": {"is_open": False}}]})
        except BaseException:
            bridge.end_batch(batch)
            raise
    return batch, (total, size), classes


def _attach(bridge: Bridge, template: Template, name: str, identity: str) -> tuple[int, Shape] | None:
    options = template.options
    limits = vars(options) | {"timeout": None if options.timeout is None else duration(options.timeout)}
    request = {"name": name, "identity": identity, "needs": options.needs_text, "limits": limits}
    found, _ = bridge.send({"Attach": request}).result()
    return (found[0], shape) if found and (shape := _shape(found[1])) else None


def _continue(bridge: Bridge, template: Template, name: str, calls: Fingerprint) -> tuple[int, Shape] | None:
    """Continues the stored work of this name. Returns `None` if there is none, and fails if it differs."""
    try:
        return _attach(bridge, template, name, template.identity.finish(calls))
    except ClusterError as error:
        # Only a conflict has the base class. The others would fail the further requests too.
        if type(error) is not ClusterError:
            raise
        conflict = error

    try:
        status = bridge.call({"Find": name})
        stored = json.loads(bridge.send({"GetUpload": [status["id"], _PARTS]}).result()[1] or b"{}")
        runtime = bridge.send({"GetUpload": [status["id"], "runtime.zip"]}).result()[1] if stored else b""
    except (ClusterError, ValueError):
        raise conflict from None

    candidates = [template.identity.parts(calls)]
    if stored:
        candidates.append(template.identity.parts_of_0_1_15(calls, runtime))
        if candidates[-1] == stored:
            return _attach(bridge, template, name, Fingerprint(candidates[-1]).hex())

    parts = max(candidates, key=lambda it: len(it.items() & stored.items()))
    raise _explain(name, status, stored, parts, conflict)


def warn_if_outdated(result: Result, shares_disk: bool) -> None:
    """Warns if named work has taken a result from the cache whose files have changed.

    A result of such work is final.
    """
    if result.is_hit and (changed := changed_reads(result.report(), shares_disk)):
        logger.warning(
            "phalanx: a result comes from the cache, although %s has changed since: remove the named work, "
            "and submit it with options(refresh=True)",
            changed[0],
        )


def _explain(
    name: str, status: dict[str, Any], stored: dict[str, str], parts: dict[str, str], error: ClusterError
) -> ClusterError:
    """Adds to a refusal how the stored work differs, if it does."""
    hint = f"To read the stored work as it is, call phalanx.batch({name!r})"
    if not stored:
        if status["spec"]["class"]["name"] != "python":
            return error
        return ClusterError(
            f"the work named {name} was submitted by a version of phalanx before 0.1.15, and cannot be "
            f"continued after the upgrade. {hint}. To run it again, choose another name"
        )

    if not (differences := [it for it in stored | parts if stored.get(it) != parts.get(it)]):
        return error
    return ClusterError(f"{error}. It differs in: {'; '.join(differences)}. {hint}")


def _shape(columns: list[str]) -> Shape | None:
    match = _COLUMN.fullmatch(",".join(columns))
    return (int(match[1]), int(match[2])) if match else None


def _dump_classes(classes: Classes) -> dict[str, bytes]:
    pickles = {}
    for identifier, cls in classes.sent.items():
        # Only workers can load a class that refers to a shared value. A reader must define it.
        with suppress(Exception):
            _script.Pickler(file := io.BytesIO()).dump(cls)
            pickles[identifier] = file.getvalue()
    return {_CLASSES: pickle.dumps(pickles, protocol=5)} if pickles else {}


def _add_all(bridge: Bridge, batch: int, chunks: Iterable[bytes], keys: list[str]) -> None:
    page: list[Item] = []
    first = size = 0
    for chunk in chunks:
        item = chunk if len(chunk) <= INLINE_BYTES_MAX else bridge.store(batch, [chunk])
        if size + page_bytes(item) > PAGE_BYTES_MAX:
            add_page(bridge, batch, first, page, keys[first : first + len(page)])
            first, page, size = first + len(page), [], 0
        page.append(item)
        size += page_bytes(item)
    if page:
        add_page(bridge, batch, first, page, keys[first:])


class NamedMap:
    """A map that was submitted with a name. `phalanx.batch` returns one. It holds no connection."""

    def __init__(
        self,
        name: str,
        batch: int,
        shape: Shape,
        flags: Sequence[str],
        trust_workers: bool | None,
        classes: Classes | None = None,
    ) -> None:
        self.name = name
        self._batch = batch
        self._calls, self._chunksize = shape
        self._flags = flags
        self._classes = classes or Classes()
        # The calls in the items of an unnamed batch are not recorded, so each item counts as one.
        self._has_counts = True
        self._trust_workers = trust_workers

    def __repr__(self) -> str:
        return f"<NamedMap {self.name} of {self._calls} calls>"

    def __len__(self) -> int:
        """Returns the number of calls."""
        return self._calls

    def results(
        self,
        timeout: float | None = None,
        *,
        return_exceptions: bool = False,
        progress: bool = False,
        directory: StrPath | None = None,
    ) -> Iterator[Any]:
        """Returns all results in the order of the input, waiting for those that are not ready.

        The files of the calls' `OutputPath`s are saved below `directory`. The other arguments are those of
        `Executor.map`. The map goes on if the iterator is abandoned.
        """
        paths = NO_PATHS
        if directory is not None:
            paths = CallPaths((DeclaredPath("", os.path.realpath(directory), is_output=True),), {})

        deadline = None if timeout is None else time.monotonic() + timeout
        return self._read(deadline, return_exceptions, progress, lambda _: paths)

    def cancel(self) -> None:
        """Kills the running calls, and starts no further ones. The results so far are kept."""
        with _connect(self._flags) as bridge:
            bridge.call({"Change": [self._batch, "Cancel"]})

    def remove(self) -> None:
        """Deletes a finished or cancelled map with its results."""
        with _connect(self._flags) as bridge:
            bridge.call({"Change": [self._batch, "Remove"]})

    def _count(self, index: int) -> int:
        return min(self._chunksize, self._calls - index * self._chunksize)

    def _read(
        self,
        deadline: float | None,
        return_exceptions: bool,
        shows_progress: bool,
        paths_of: Callable[[int], CallPaths],
    ) -> Iterator[Any]:
        with _connect(self._flags) as bridge:
            progress = Progress(self._calls, self.name) if shows_progress else None
            stored = bridge.send({"GetUpload": [self._batch, _CLASSES]}).result(_outage_timeout(deadline))[1]
            classes = Classes(
                self._classes.sent, _unpickler.load((memoryview(stored), []), False) if stored else {}
            )
            reader = ResultReader(bridge, self._batch)
            # Results that are ahead of their turn. Large ones stay in the cluster until then.
            early: dict[int, Result] = {}
            try:
                for index in range(-(-self._calls // self._chunksize)):
                    bridge.check()
                    while index not in early and not reader.is_end:
                        for result in _poll(reader, deadline):
                            bridge.has_results = True
                            if progress is not None and result.index >= index and result.index not in early:
                                progress.advance(self._count(result.index))
                            early[result.index] = result
                    for ahead in range(index, index + _DOWNLOADS_MAX):
                        if ahead in early:
                            early[ahead].download(bridge, self._batch, paths_of(ahead))
                    if index in early:
                        warn_if_outdated(early[index], shares_disk=False)
                        count = self._count(index) if self._has_counts else None
                        is_trusted = bridge.trusts(self._trust_workers)
                        outcomes = early.pop(index).decode(count, is_trusted, classes, paths_of(index))
                    else:
                        hint = f"continue it with `phalanx batch retry {self.name}`"
                        error = concurrent.futures.CancelledError(f"{self.name} was cancelled; {hint}")
                        outcomes = [(False, error)] * self._count(index)
                    yield from unwrap(outcomes, return_exceptions)
            finally:
                if progress is not None:
                    progress.close()


def _outage_timeout(deadline: float | None) -> float | None:
    return None if deadline is None else max(deadline - time.monotonic(), 0) + 5


def _poll(reader: ResultReader, deadline: float | None) -> list[Result]:
    if deadline is None:
        return reader.poll(1)
    left, cursor = max(deadline - time.monotonic(), 0), reader.cursor
    # Results that are already recorded are returned even after the deadline.
    results = reader.poll(min(left, 1), _outage_timeout(deadline))
    if reader.cursor == cursor and not reader.is_end and time.monotonic() >= deadline:
        raise concurrent.futures.TimeoutError
    return results


@contextmanager
def _connect(flags: Sequence[str]) -> Iterator[Bridge]:
    bridge = Bridge(flags)
    try:
        yield bridge
    finally:
        # This does not wait, because an abandoned iterator ends in a finalizer, on any thread.
        bridge.hang_up()


def batch(
    name: str,
    cluster: str | None = None,
    *,
    address: str | Sequence[str] | None = None,
    socket: StrPath | None = None,
    secret_file: StrPath | None = None,
    trust_workers: bool | None = None,
) -> NamedMap:
    """Returns the named work of this or any other process, or the batch of an `UntrustedResultError`.

    The other arguments are those of `Executor`. Raises `NotFoundError` if there is no such map.
    """
    check_trust(trust_workers)
    flags = connection_flags(cluster, address, socket, secret_file)
    with _connect(flags) as bridge:
        status = bridge.call({"Find": name})
        # The classes of a map come from its owner, whom a login's trust in the workers does not cover.
        if trust_workers is None and bridge.trusts(None) and not bridge.call({"IsOwner": status["owner"]}):
            trust_workers = False

    is_unnamed = status["spec"]["lease"] is not None
    shape = (status["items"], 1) if is_unnamed else _shape(status["spec"]["columns"])
    if status["spec"]["class"]["name"] != "python" or shape is None:
        raise InvalidRequestError(f"batch {name} is not a named map; use `phalanx batch logs {name}`")
    if status["state"] == "Submitting":
        raise ClusterError(f"the map {name} is still being submitted; try again when `map` has returned")
    named = NamedMap(name, status["id"], shape, flags, trust_workers)
    named._has_counts = not is_unnamed
    return named
