"""Replaces an `InputPath` by the list of its files, whose contents are blobs."""

from __future__ import annotations

import hashlib
import marshal
import os
import threading
from collections.abc import Iterator

from ._bridge import Bridge
from ._cluster_errors import BrokenExecutorError, ClusterError
from ._errors import SerializationError
from ._paths import DeclaredPath, InputPath, OutputPath, Written
from ._sharing import FileBlob, SharedValue
from ._values import REFERENCE_BYTES

# The number of inputs whose blobs stay alive, so that a batch does not take a shared file for garbage.
_REMEMBERED_MAX = 32

_Entry = tuple[str, bool, bytes, bytes]
"""A kind, whether the file is executable, a relative path, and the bytes, reference or target."""


def _message(*parts: str | bytes) -> bytes:
    # Later versions of the format depend on reference counts.
    return marshal.dumps(parts, 2).ljust(REFERENCE_BYTES + 1)


def describe_output(path: OutputPath) -> SharedValue:
    declared = DeclaredPath.of(path)
    return SharedValue(_message(str(path), declared.name), (), [declared])


def _select(listed: dict[_Entry, str | None], root: str, written: Written) -> list[_Entry]:
    """Returns the entries of exactly the files that a call has written. Others may have been there before."""
    found = {os.path.normpath(os.path.join(root, os.fsdecode(it[2]))): it for it in listed}
    for path, digest in written.items():
        if path not in found or listed[found[path]] != digest:
            raise SerializationError(
                f"cannot send {path}, which has changed since a call wrote it: give each call its own "
                "OutputPath or, to send the current file, pass InputPath(path)"
            )
    return [entry for path, entry in found.items() if path in written]


class Inputs:
    """The files that an executor's calls take."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._lock = threading.Lock()
        self._recent: dict[tuple[str, bytes], SharedValue] = {}

    def describe(self, path: InputPath) -> SharedValue:
        """Hashes a file or directory, and returns the argument of `_staging.load_input`."""
        declared = DeclaredPath.of(path)
        if path._written == {}:
            raise SerializationError(f"cannot send {path!r}: the call that returned it did not write it")

        listed = dict(self._list(path, declared.real_path))
        entries = [*listed] if path._written is None else _select(listed, declared.real_path, path._written)
        listing = marshal.dumps(entries, 2)
        digest = hashlib.sha256(os.fsencode(path) + b"\0" + listing).hexdigest()[:32]

        root = os.fsencode(declared.real_path)
        blobs = [
            FileBlob(os.path.join(root, name) if name else root, data)
            for kind, _, name, data in entries
            if kind == "blob"
        ]
        value = SharedValue(_message(str(path), declared.name, digest, listing), blobs, [declared])

        with self._lock:
            key = declared.real_path, value._buffer
            self._recent[key] = value = self._recent.pop(key, value)
            if len(self._recent) > _REMEMBERED_MAX:
                del self._recent[next(iter(self._recent))]
        return value

    def content(self, real_path: str) -> tuple[str, bytes]:
        """Hashes a file, and returns its kind with its bytes or its reference."""
        (kind, _, _, data), _ = next(self._list(InputPath(real_path), real_path))
        return kind, data

    def _list(self, path: InputPath, real_path: str) -> Iterator[tuple[_Entry, str | None]]:
        """Yields each entry, with the hash of a file."""
        try:
            rows, payload = self._bridge.send("ListInput", [os.fsencode(real_path)]).result()
        except BrokenExecutorError:
            raise
        except ClusterError as error:
            hint = "" if os.path.lexists(path) else "; a file that the call writes must be an OutputPath"
            raise SerializationError(f"cannot send {path!r}: {error}{hint}") from None

        for kind, is_executable, digest, name_size, data_size in rows:
            end = name_size + data_size
            yield (kind, is_executable, bytes(payload[:name_size]), bytes(payload[name_size:end])), digest
            del payload[:end]
