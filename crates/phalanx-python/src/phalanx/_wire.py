"""The format of items and results. This module runs on both ends, so it imports no other part of the package.

A message is a header, a table of segment lengths, and the segments. Each pickle is one segment, which is
followed by its out-of-band buffers. A *trailer* may come after the last segment, and other bytes are ignored.
"""

# Pickling runs the code of arbitrary classes, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import pickle
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

Buffer = bytes | bytearray | memoryview

Pickled = tuple[list[Buffer], list[memoryview]]
"""The pieces of a pickle, and its out-of-band buffers."""

Segments = tuple[memoryview, list[memoryview]]
"""A received pickle, and its out-of-band buffers."""

ClassName = tuple[str, str, str | None]
"""A class's module and qualified name, and cloudpickle's ID of a class that the client has sent by value."""

# The kinds of messages.
CALL, CHUNK, RESULTS = range(1, 4)

# Values of these types cannot change, and every process can unpickle them.
SCALARS = frozenset({type(None), bool, int, float, str, bytes})

# The marks around standard output in an item's log. The rest of the log is standard error.
STDOUT_START, STDOUT_END = b"\x02", b"\x03"

# cloudpickle's tables of the classes that it has pickled or unpickled by value.
CLASS_IDS = cloudpickle.cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS
CLASSES = cloudpickle.cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID

_HEADER = struct.Struct("<BxxxI")
_TRAILER = struct.Struct("<cI")
_IS_BUFFER = 1 << 63
_ALIGNMENT = 64
# Smaller buffers stay in the pickle, and smaller messages are joined.
_COPY_BYTES_MAX = 16 << 10
_FLAT_LENGTH_MAX = 16


class _Pieces(list[Buffer]):
    """A file that keeps what is written to it without copying."""

    write = list.append


class Placeholder(bytearray):
    """An empty out-of-band buffer, which the client replaces by the message of a shared value or a future."""

    def __init__(self, source: Any) -> None:
        self.source = source


def _is_in_band(buffers: list[memoryview], buffer: pickle.PickleBuffer) -> bool:
    view = buffer.raw()
    if view.nbytes <= _COPY_BYTES_MAX and type(view.obj) is not Placeholder:
        return True
    buffers.append(view)
    return False


def dump(value: object, pickler: Callable[..., Any]) -> Pickled:
    """Pickles a value. The result refers to the memory of large arrays and byte strings."""
    pieces = _Pieces()
    buffers: list[memoryview] = []
    pickler(pieces, protocol=5, buffer_callback=partial(_is_in_band, buffers)).dump(value)
    return pieces, buffers


class Large:
    """A pickle that gets its own segments."""

    def __init__(self, pieces: list[Buffer], buffers: list[memoryview]) -> None:
        self.pickled = pieces, buffers

    def __len__(self) -> int:
        return sum(len(part) for parts in self.pickled for part in parts)


Entry = tuple[Any, ...] | bytes | Large
"""The arguments or the result of one call: a tuple of `SCALARS` or of a flat copy, or else a pickle."""


def copy_flat(value: Any) -> Entry | None:
    """Returns the entry for a scalar or a short container of scalars, which is faster than a pickle."""
    kind = type(value)
    if kind in SCALARS:
        return (value,)
    is_short = kind in (tuple, list, dict) and len(value) <= _FLAT_LENGTH_MAX
    if is_short and SCALARS.issuperset(map(type, (*value, *value.values()) if kind is dict else value)):
        return (kind(value),)
    return None


class Recorder:
    """Pickles many values independently. Creating a pickler takes longer than pickling a small value."""

    def __init__(self, pickler: Callable[..., Any]) -> None:
        self.pieces = _Pieces()
        self.buffers: list[memoryview] = []
        self.pickler = pickler(self.pieces, protocol=5, buffer_callback=partial(_is_in_band, self.buffers))

    def record(self, value: object, may_change: bool = True) -> Entry:
        pieces, buffers = self.pieces, self.buffers
        try:
            self.pickler.dump(value)
            if len(pieces) == 1 and not buffers:
                return bytes(pieces[0])
            if not may_change:
                return Large([*pieces], [*buffers])
            return Large([bytes(it) for it in pieces], [memoryview(bytes(it)) for it in buffers])
        finally:
            pieces.clear()
            buffers.clear()
            self.pickler.memo = {}


def dump_entries(entries: Sequence[Entry]) -> list[Pickled]:
    """Returns the pickle of a list in which `None` replaces each large entry, and then those entries."""
    large = [it.pickled for it in entries if type(it) is not tuple and isinstance(it, Large)]
    listed = [None if isinstance(entry, Large) else entry for entry in entries] if large else entries
    return [dump(listed, pickle.Pickler), *large]


def pack(kind: int, pickles: Sequence[Pickled]) -> list[Buffer]:
    """Returns the pieces of a message."""
    count = len(pickles) + sum(len(buffers) for _, buffers in pickles)
    offset = _HEADER.size + 8 * count
    lengths: list[int] = []
    parts: list[Buffer] = []
    for pieces, buffers in pickles:
        lengths.append(sum(map(len, pieces)))
        parts += pieces
        offset += lengths[-1]
        for buffer in buffers:
            padding = -offset % _ALIGNMENT
            lengths.append(len(buffer) | _IS_BUFFER)
            parts += (bytes(padding), buffer)
            offset += padding + len(buffer)
    merged: list[Buffer] = []
    small: list[Buffer] = [_HEADER.pack(kind, count), struct.pack(f"<{count}Q", *lengths)]
    for part in parts:
        if len(part) > _COPY_BYTES_MAX:
            merged += (b"".join(small), part)
            small = []
        else:
            small.append(part)
    return [part for part in (*merged, b"".join(small)) if len(part)]


def unpack(message: Buffer) -> tuple[int, list[Segments]]:
    """Returns a message's kind and pickles. The buffers share the message's memory if that is writable."""
    view = memoryview(message)
    kind, count = _HEADER.unpack_from(view)
    offset = _HEADER.size + 8 * count
    pickles: list[Segments] = []
    for entry in struct.unpack_from(f"<{count}Q", view, _HEADER.size):
        start = offset + -offset % _ALIGNMENT if entry & _IS_BUFFER else offset
        offset = start + (entry & ~_IS_BUFFER)
        segment = view[start:offset]
        if entry & _IS_BUFFER:
            pickles[-1][1].append(memoryview(bytearray(segment)) if view.readonly else segment)
        else:
            pickles.append((segment, []))
    if offset > len(view):
        raise ValueError("the message is truncated")
    return kind, pickles


def pack_trailer(data: bytes) -> bytes:
    """Returns the bytes to append to a message. A reader of an earlier version ignores them."""
    return _TRAILER.pack(b"\0", len(data)) + data


def trailer(message: Buffer) -> bytes:
    """Returns a message's trailer, which is empty if there is none."""
    count = _HEADER.unpack_from(message)[1]
    end = _HEADER.size + 8 * count
    for entry in struct.unpack_from(f"<{count}Q", message, _HEADER.size):
        end += (-end % _ALIGNMENT if entry & _IS_BUFFER else 0) + (entry & ~_IS_BUFFER)

    if message[end : end + 1] != b"\0":
        return b""
    start = end + _TRAILER.size
    return bytes(message[start : start + _TRAILER.unpack_from(message, end)[1]])


def builtin_base(cls: type[BaseException]) -> type[BaseException]:
    """Returns the built-in exception class whose memory layout `cls` extends."""
    while cls.__module__ != "builtins" and cls.__base__ is not None:
        cls = cls.__base__
    return cls


def summary(error: BaseException) -> str:
    """Returns an exception's type and message."""
    message = message_of(error)
    return f"{type(error).__name__}: {message}" if message else type(error).__name__


def message_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return "<str() failed>"


def find_class(name: ClassName) -> NoReturn:
    """Stands for a class in a result. The client's unpickler replaces this function."""
    raise pickle.UnpicklingError("only the client can unpickle a result")


def find_path(text: str) -> NoReturn:
    """Stands for a path of the client in a result. The client's unpickler replaces this function."""
    raise pickle.UnpicklingError("only the client can unpickle a result")


def make_exception(lineage: list[ClassName], message: str, args: object, state: object) -> NoReturn:
    """Stands for an exception in a result. The client's unpickler replaces this function."""
    raise pickle.UnpicklingError("only the client can unpickle a result")
