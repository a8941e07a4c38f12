"""Shows a call on a worker the files that its `OutputPath`s already have, and finds out what it does to them.

Most calls overwrite or ignore those files, so each is at first a *placeholder* without its content. If a call
turns out to need the content, the client sends the call again with it.
"""

from __future__ import annotations

import fcntl
import os
import resource
from contextlib import suppress
from typing import Any

from . import _values
from ._versions import digest_of

Entry = tuple[str, str, int, int, Any]
"""A file's kind, name below the outputs, mode, modification time, and size or data."""

# A placeholder has its file's size up to this limit, because the worker's disk may lack sparse files.
_PLACEHOLDER_BYTES_MAX = 1 << 20

MAGIC_BYTES = 8

# A call may use `select`, which accepts only lower descriptors.
_DESCRIPTOR_MIN = 1024


class MissingContentError(Exception):
    """Raised in a call that opens a placeholder to read it. The call runs again even if it catches this."""


def _state(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_mode


def _hold(path: str) -> int:
    """Returns a descriptor of a file, which is a high one if the process's limit allows that."""
    low = os.open(path, os.O_PATH)
    try:
        high = fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, _DESCRIPTOR_MIN)
    except OSError:
        return low
    os.close(low)
    return high


class EarlierOutputs:
    """The earlier files of one item's outputs, which are below `root`."""

    def __init__(self, root: str, entries: list[Entry]) -> None:
        self.root = root
        # Each placeholder starts with these bytes, which show where its content has been kept or copied.
        self._magic = os.urandom(MAGIC_BYTES)
        self._files: dict[str, tuple[int, ...]] = {}
        # The descriptor of each placeholder, which keeps its access time when it is deleted or replaced.
        self._placeholders: dict[str, int | None] = {}
        self._descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4
        self._directories: set[str] = set()
        self._created: set[str] = set()
        self._needed: set[str] = set()
        self._missing: set[str] = set()
        self._listed: set[str] = set()

        for entry in entries:
            self._create(*entry)

    def _path(self, name: str) -> str:
        return os.path.normpath(f"{self.root}/{name}")

    def _create(self, kind: str, name: str, mode: int, modified: int, data: Any) -> None:
        path = self._path(name)
        if kind == "directory":
            os.makedirs(path, exist_ok=True)
            self._directories.add(name)
            return

        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            if kind == "placeholder":
                file.write(self._magic)
                file.truncate(min(data, _PLACEHOLDER_BYTES_MAX))
                has_room = len(self._placeholders) < self._descriptors_max
                self._placeholders[name] = _hold(path) if has_room else None
            else:
                file.write(_values.blobs.read(data) if kind == "blob" else data)

        os.chmod(path, mode | 0o600)
        # Any read then changes the access time, unless the file system keeps none.
        os.utime(path, ns=(0, modified))
        self._files[name] = _state(os.stat(path))

    def _is_untouched(self, name: str) -> bool:
        try:
            return _state(os.stat(self._path(name))) == self._files.get(name)
        except OSError:
            return False

    def _may_have_been_read(self, name: str) -> bool:
        if (descriptor := self._placeholders[name]) is not None:
            return os.fstat(descriptor).st_atime_ns != 0
        try:
            status = os.stat(self._path(name))
        except OSError:
            return True
        return status.st_ino != self._files[name][0] or status.st_atime_ns != 0

    def note_open(self, name: str, keeps_content: bool) -> None:
        is_placeholder = name in self._placeholders and self._is_untouched(name)
        if is_placeholder and (keeps_content or self._may_have_been_read(name)):
            self._needed.add(name)
            # The access time also reaches the interpreter if this is a child process.
            os.utime(self._path(name), ns=(1, self._files[name][2]))
            raise MissingContentError(name)

        if not keeps_content:
            self._created.add(name)
        elif not os.path.lexists(self._path(name)):
            self.note_missing(name)

    def note_missing(self, name: str) -> None:
        if name not in self._created and name not in self._files:
            self._missing.add(name)

    def note_listing(self, name: str, is_removal: bool) -> None:
        self._listed.add(name)
        if not is_removal:
            return

        # A placeholder without a descriptor can be examined only until it is removed.
        names = [name] if name in self._placeholders else self._placeholders
        for it in names:
            if f"{it}/".startswith(name and f"{name}/") and not self._may_have_been_read(it):
                self._created.add(it)

    def _current_files(self) -> list[str]:
        walk = os.walk(self.root)
        return [os.path.relpath(f"{parent}/{it}", self.root) for parent, _, files in walk for it in files]

    def _has_magic(self, name: str) -> bool:
        try:
            with open(os.open(self._path(name), os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                return file.read(len(self._magic)) == self._magic
        except OSError:
            return False

    def _find_native_reads(self, written: list[str], has_failed: bool) -> None:
        """Looks for the placeholders that extension modules or other programs have used."""
        if not self._placeholders:
            return

        has_access_times = not os.statvfs(self.root).f_flag & os.ST_NOATIME
        for name in self._placeholders.keys() - self._created:
            # A short placeholder cannot show whether another program has extended it.
            is_short = self._files[name][1] < len(self._magic)
            is_doubtful = (is_short and name in written) or (has_failed and not has_access_times)
            if is_doubtful or self._may_have_been_read(name):
                self._needed.add(name)

        for name in filter(self._has_magic, written):
            self._needed |= {name} if name in self._placeholders else self._placeholders.keys()

    def finish(self, has_failed: bool, is_cached: bool) -> dict[str, Any]:
        """Removes what the call has left alone, so that it is no result.

        Returns the fields of the client's `Report`.
        """
        current = self._current_files()
        kept = {name for name in current if self._is_untouched(name)}
        written = [name for name in current if name not in kept]
        if os.path.isdir(self.root):
            self._find_native_reads(written, has_failed)
        for descriptor in filter(None, self._placeholders.values()):
            os.close(descriptor)

        # Whatever has created a file unobserved might have extended an earlier one, or emptied its directory.
        unobserved = {*written} - self._created - self._files.keys()
        self._missing |= unobserved
        digests = {it: digest_of(self._path(it)) for it in written if is_cached and it in self._missing}

        deleted = self._files.keys() - current
        self._listed.update(
            os.path.dirname(name) for name in deleted if os.path.dirname(name) in self._directories
        )
        deleted |= {name for name in self._directories if not os.path.isdir(self._path(name))}

        for name in kept:
            with suppress(OSError):
                os.unlink(self._path(name))
        for name in sorted(self._directories, reverse=True):
            # This fails unless the directory is empty.
            with suppress(OSError):
                os.rmdir(self._path(name))

        return {
            "written": written,
            "kept": sorted(kept),
            "deleted": sorted(deleted, reverse=True),
            "needed": sorted(self._needed),
            "missing": sorted(self._missing),
            "listed": sorted(self._listed),
            "entered": sorted({os.path.dirname(name) for name in unobserved}),
            "digests": digests,
        }
