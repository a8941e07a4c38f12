"""Replaces the large parts of pickles by references to blobs, which reach each worker once.

A blob is a copy. A buffer is replaced only if all its bytes equal those of the blob at that moment.
"""

from __future__ import annotations

import functools
import logging
import pickle
import threading
import zlib
from collections.abc import Hashable, Iterable, Sequence
from typing import TYPE_CHECKING, NoReturn

from . import _wire
from ._unpickler import SHIPPED_PACKAGE
from ._values import REFERENCE_BYTES

if TYPE_CHECKING:
    from ._bridge import Bridge
    from ._dependencies import Dependency
    from ._paths import DeclaredPath
    from ._snapshots import Snapshot

BUFFER_BYTES_MIN = 1 << 20
"""The size from which a buffer or a string is shared."""

# The size from which the rest of a value of `put` is a blob too.
_MESSAGE_BYTES_MIN = 32 << 10

# The limits on the buffers that are remembered. Those of the latest few pickles always are.
_REMEMBERED_BYTES_MAX = 512 << 20
_REMEMBERED_MAX = 4096
_RECENT_PICKLES = 2
_SAMPLE_BYTES = 256

# The opcodes that precede a string, and the size of their length fields.
_OPCODES = {
    pickle.BINBYTES: 4,
    pickle.BINUNICODE: 4,
    pickle.BINBYTES8: 8,
    pickle.BINUNICODE8: 8,
    pickle.BYTEARRAY8: 8,
}


class Blob:
    """Bytes to which a pickle refers by their size and hash."""

    def __init__(self, reference: bytes) -> None:
        self.reference = reference
        self.size = int.from_bytes(reference[:8], "little")


class FileBlob(Blob):
    """The bytes that a file had when it was hashed."""

    def __init__(self, path: bytes, reference: bytes) -> None:
        super().__init__(reference)
        self.path = path


class MemoryBlob(Blob):
    def __init__(self, data: bytes, bridge: Bridge) -> None:
        content = bridge.send("Hash", [data]).result()[0]["Stored"]
        super().__init__(len(data).to_bytes(8, "little") + bytes(content["hash"]))
        self.data = data

    def equals(self, data: _wire.Buffer) -> bool:
        # Comparing memoryviews would take ten times as long.
        return data is self.data or (len(data) == len(self.data) and self.data.startswith(data))


class SharedValue:
    """The copy of a value that `Executor.put` has taken. Calls receive the value in its place."""

    def __init__(self, buffer: bytes, blobs: Sequence[Blob], paths: Sequence[DeclaredPath]) -> None:
        # A message, or a reference to one.
        self._buffer = buffer
        self._blobs = blobs
        self._paths = paths
        # The script's classes in the value, and the names of the globals that the value's code uses.
        self._uses: Sequence[type | str] = ()
        # The imports of the caller's modules to whose classes and functions the value refers by name.
        self._snapshots: set[Snapshot] = set()

    def __repr__(self) -> str:
        return f"<SharedValue of {len(self._buffer) + sum(it.size for it in self._blobs)} bytes>"

    def __copy__(self) -> SharedValue:
        return self

    def __deepcopy__(self, memo: object) -> SharedValue:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError("only a phalanx executor can pickle the result of put()")


@functools.lru_cache(64)
def _warn_of_reload(snapshot: Snapshot) -> None:
    logging.getLogger("phalanx").warning(
        "phalanx: a value of put() or of a future is older than the reload of %s, so calls run its new code, "
        "while this process's object has the old one: create the value again",
        snapshot.spec.name,
    )


class Capture(_wire.Large):
    """A pickle, with the blobs and the futures that it refers to."""

    def __init__(self, pickled: _wire.Pickled) -> None:
        super().__init__(*pickled)
        self.blobs: list[Blob] = []
        self.paths: list[DeclaredPath] = []
        self.dependencies: dict[int, Dependency] = {}
        """The futures whose results are still missing, by the position of their buffers."""
        self.new_bytes = 0
        self.classes: Sequence[type] = ()
        """The script's classes in a call of `submit`."""

    def __len__(self) -> int:
        return super().__len__() + self.new_bytes

    def fill(self, position: int, value: SharedValue) -> None:
        self.pickled[1][position] = memoryview(value._buffer)
        self.blobs += value._blobs
        self.paths += value._paths
        for snapshot in value._snapshots:
            if snapshot.is_superseded():
                _warn_of_reload(snapshot)

    def detach(self) -> Capture:
        """Copies the parts that still refer to the caller's memory."""
        pieces, buffers = self.pickled
        self.pickled = [bytes(it) for it in pieces], [memoryview(bytes(it)) for it in buffers]
        return self

    def resolve(self) -> Capture:
        """Waits for the futures, and fills in their results. Raises the exception of one that has failed."""
        for position, dependency in self.dependencies.items():
            self.fill(position, dependency.wait())
        self.dependencies = {}
        return self


class Message(list[_wire.Buffer]):
    """The pieces of a message, the blobs that its batch must have, and its inputs and outputs."""

    def __init__(self, pieces: Iterable[_wire.Buffer], captures: Sequence[Capture]) -> None:
        super().__init__(pieces)
        self.blobs = tuple(blob for it in captures for blob in it.blobs)
        self.paths = tuple(path for it in captures for path in it.paths)

    @functools.cached_property
    def joined(self) -> bytes:
        return b"".join(self)


class Sharing:
    """Recognizes the buffers that an executor has sent before."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._lock = threading.RLock()
        # The blob, if any, and the number of the last pickle with that buffer, least recently used first.
        self._seen: dict[Hashable, tuple[MemoryBlob | None, int]] = {}
        self._pickles = 0

    @functools.cached_property
    def _is_possible(self) -> bool:
        return bool(self._bridge.send("CanShare").result()[0])

    def clear(self) -> None:
        with self._lock:
            self._seen.clear()

    def share(self, capture: Capture, is_eager: bool) -> None:
        """Replaces the large parts. Without `is_eager`, a new one stays, since it may be used only once."""
        pieces, buffers = capture.pickled
        if max(map(len, (*pieces, *buffers))) < BUFFER_BYTES_MIN or not self._is_possible:
            return
        self._pickles += 1
        for position, buffer in enumerate(buffers):
            if len(buffer) >= BUFFER_BYTES_MIN and (blob := self._find(buffer, capture, is_eager)):
                buffers[position] = memoryview(blob.reference)
        # The pickler writes a large string as a piece of its own, after its header and outside any frame.
        for position, piece in enumerate(pieces[1:], 1):
            header = len(piece) >= BUFFER_BYTES_MIN and _header(pieces[position - 1], len(piece))
            if header and (blob := self._find(piece, capture, is_eager)):
                pieces[position - 1] = pieces[position - 1][: -len(header)]
                pieces[position] = _call_load_bytes(header[:1], blob.reference)

    def freeze(self, capture: Capture) -> SharedValue:
        message = b"".join(_wire.pack(_wire.CALL, [capture.pickled])).ljust(REFERENCE_BYTES + 1)
        self._pickles += len(message) >= _MESSAGE_BYTES_MIN
        blob = len(message) >= _MESSAGE_BYTES_MIN and self._is_possible and self._find(message, capture, True)
        return SharedValue(blob.reference if blob else message, capture.blobs, capture.paths)

    def _find(self, data: _wire.Buffer, capture: Capture, is_eager: bool) -> MemoryBlob | None:
        key: Hashable = len(data), bytes(data[:: len(data) // _SAMPLE_BYTES | 1])
        with self._lock:
            blob = self._seen.get(key, (None,))[0]
            if blob and not blob.equals(data):
                # The sample cannot distinguish these buffers.
                key = key, zlib.crc32(data)
                blob = self._seen.get(key, (None,))[0]
                blob = blob if blob and blob.equals(data) else None
            is_new = blob is None
            if self._seen.pop(key, None) is not None or is_eager:
                blob = blob or MemoryBlob(bytes(data), self._bridge)
                capture.blobs.append(blob)
                capture.new_bytes += len(data) * is_new
            self._seen[key] = blob, self._pickles
            if is_new:
                self._evict()
            return blob

    def _evict(self) -> None:
        total = sum(len(blob.data) for blob, _ in self._seen.values() if blob)
        for key, (blob, used) in list(self._seen.items()):
            fits = total <= _REMEMBERED_BYTES_MAX or used > self._pickles - _RECENT_PICKLES
            if fits and len(self._seen) <= _REMEMBERED_MAX:
                break
            total -= len(blob.data) if blob else 0
            del self._seen[key]


def _header(piece: _wire.Buffer, length: int) -> bytes | None:
    """Returns the end of `piece` if it is the header of a string of this length."""
    headers = (op + length.to_bytes(size, "little") for op, size in _OPCODES.items() if length < 256**size)
    return next((it for it in headers if piece[-len(it) :] == it), None)


def _call_load_bytes(*args: bytes) -> bytes:
    function = pickle.GLOBAL + f"{SHIPPED_PACKAGE}._values\nload_bytes\n".encode()
    strings = b"".join(pickle.SHORT_BINBYTES + bytes([len(it)]) + it for it in args)
    return function + strings + pickle.TUPLE2 + pickle.REDUCE
