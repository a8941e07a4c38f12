"""Loads pickles on a worker, with the blobs of shared values that they refer to.

A reference is a blob's size and hash. The agent provides a blob as a read-only file that all interpreters
share. Each use maps that file again, copy-on-write, so no call can see the changes of another.
"""

from __future__ import annotations

import mmap
import os
import pickle
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

from . import _script, _wire

REFERENCE_BYTES = 40
"""No other out-of-band buffer has this size."""

# The limits on the files that an interpreter keeps from being evicted from the worker's cache.
_KEPT_BYTES_MAX = 1 << 30
_KEPT_FILES_MAX = 4096

# Each mapping takes a file descriptor. Other blobs are copied.
_MAPPED_BYTES_MIN = 1 << 20
_MAPPINGS_MAX = 256


class BlobFiles:
    """The blobs in a slot's directory. `request` returns once the agent has put one at `in/shared`."""

    def __init__(self, directory: str, request: Callable[[bytes], object]) -> None:
        self._directory, self._request = directory, request
        self._has_agent = os.environ.pop("PHALANX_SHARED_VALUES", None) is not None
        # The size of each file and the last item that has used it, least recently used first.
        self._files: dict[str, tuple[int, int]] = {}
        self._item = 0
        self._mappings: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()

    def begin_item(self) -> None:
        self._item += 1

    def fetch(self, reference: _wire.Buffer, path: str) -> None:
        """Puts a blob's read-only file at `path`."""
        if not self._has_agent:
            raise pickle.UnpicklingError("this worker is too old for shared values and files, so upgrade it")
        self._request(bytes(reference))
        os.rename(f"{self._directory}/in/shared", path)

    def read(self, reference: _wire.Buffer) -> memoryview:
        """Returns a private, writable copy of a blob."""
        path, size = f"{self._directory}/in/{reference.hex()}", int.from_bytes(reference[:8], "little")
        if self._files.pop(path, None) is None or not os.path.exists(path):
            self._evict(size)
            self.fetch(reference, path)
        self._files[path] = size, self._item
        with open(path, "rb") as file:
            if size < _MAPPED_BYTES_MIN or len(self._mappings) >= _MAPPINGS_MAX:
                return memoryview(bytearray(file.read()))
            self._mappings.add(mapping := mmap.mmap(file.fileno(), size, access=mmap.ACCESS_COPY))
        return memoryview(mapping)

    def _evict(self, total: int) -> None:
        total += sum(size for size, _ in self._files.values())
        for path, (size, item) in list(self._files.items()):
            if item == self._item or (total <= _KEPT_BYTES_MAX and len(self._files) < _KEPT_FILES_MAX):
                break
            total -= size
            del self._files[path]
            with suppress(FileNotFoundError):
                os.unlink(path)


blobs = cast(BlobFiles, None)
"""Set by the main loop."""

loaded_messages = 0
"""The number of paths and values of `put` that this interpreter has loaded."""


def load(segments: _wire.Segments) -> Any:
    stream, buffers = segments
    if buffers:
        buffers = [blobs.read(it) if len(it) == REFERENCE_BYTES else it for it in buffers]
    return pickle.loads(stream, buffers=buffers)


def load_message(message: memoryview) -> Any:
    """Returns a value of `put`, or the result of a future."""
    global loaded_messages
    loaded_messages += 1
    with _script.loading_shared_value():
        return load(_wire.unpack(message)[1][0])


def load_bytes(opcode: bytes, reference: bytes) -> bytes | bytearray | str:
    """Returns what the pickle opcode would have read from the blob."""
    view = blobs.read(reference)
    if opcode in (pickle.BINUNICODE, pickle.BINUNICODE8):
        return str(view, "utf-8", "surrogatepass")
    # Even `bytes` cannot be kept for the next call, because NumPy builds writable arrays on them.
    return bytearray(view) if opcode == pickle.BYTEARRAY8 else bytes(view)
