"""Decides whether a result is what a direct call would give now, and sends the call again if it is not.

That concerns cached calls, whose files may have changed since, and calls whose outputs have earlier files.
The next attempt of a cached call has a key that also covers those files, so its result is cached too.
"""

from __future__ import annotations

import functools
import hashlib
import marshal
import os
import stat
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from . import _wire
from ._bridge import logger
from ._earlier_outputs import MAGIC_BYTES, Entry
from ._inputs import Inputs
from ._paths import CallPaths, DeclaredPath
from ._report import Report
from ._sharing import Blob, FileBlob, Message
from ._versions import ABSENT, digest_of, version

# The number of earlier files up to which a call gets placeholders at its first attempt. The second limit is
# for a directory that many calls share.
_LISTED_MAX = 10_000
_SHARED_LISTED_MAX = 200

_Listing = dict[str, os.stat_result]


class Occurrences:
    """Gives equal calls different keys, so that random replicates stay apart."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts: Counter[str] = Counter()

    def next_key(self, key: str) -> str:
        with self._lock:
            self._counts[key] += 1
            count = self._counts[key]
        return key if count == 1 else _derive(key, count)


class Claims:
    """The output files that a result is being saved to, so that no other one replaces them unseen."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.paths: set[str] = set()


def _derive(key: str, state: object) -> str:
    return hashlib.sha256(ascii((key, state)).encode()).hexdigest()


def _version(status: os.stat_result | None) -> tuple[int, ...] | None:
    is_file = status is not None and stat.S_ISREG(status.st_mode)
    return (status.st_ino, status.st_size, status.st_mtime_ns) if status and is_file else None


def _status(path: str | None) -> os.stat_result | None:
    """Follows a link only if it leads to a file."""
    if path is None:
        return None
    try:
        return os.stat(path) if os.path.isfile(path) else os.lstat(path)
    except OSError:
        return None


def _walk(name: str, path: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yields the regular files and the directories at and below a path, except for Phalanx's own."""
    status = _status(path)
    if status is None or not (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
        return

    yield name, status
    if stat.S_ISDIR(status.st_mode) and os.access(path, os.R_OK | os.X_OK):
        with os.scandir(path) as entries:
            for entry in entries:
                if entry.name != ".replaced" and not (
                    entry.name.startswith(".") and ".phalanx-" in entry.name
                ):
                    yield from _walk(os.path.join(name, entry.name), entry.path)


def changed_reads(report: Report, shares_disk: bool, covered: Collection[str] = ()) -> list[str]:
    """Returns the paths that have changed since a cached call read them.

    The call's key has the versions of `covered`.
    """
    changed = []
    for kind, path, recorded in report.reads:
        current = version(kind, path)
        if recorded not in (None, ABSENT) and current in (None, ABSENT) and not shares_disk:
            _warn_of_unseen_files(os.path.dirname(path))
        elif recorded is None or (current != recorded and path not in covered):
            changed.append(path)
    return changed


@functools.lru_cache(64)
def _warn_of_unseen_files(directory: str) -> None:
    logger.warning(
        "phalanx: cached calls have read files in %s that this machine lacks, so it cannot notice their "
        "changes: after a change, use options(refresh=True)",
        directory,
    )


class TrackedCall:
    """An item that is cached or has outputs.

    `shared` has the real paths of the outputs that other calls have too.
    """

    def __init__(self, message: Message, paths: CallPaths, is_cached: bool, shared: Collection[str]) -> None:
        self._body = message.joined
        self._blobs = message.blobs
        self._paths = paths
        self._outputs = {it for it in paths.declared if it.is_output}
        self._is_cached = is_cached
        self._is_shared = any(it.real_path in shared for it in self._outputs)

        # The earlier files that the latest attempt has got, and the outputs that had too many.
        self._listing: _Listing = {}
        self._omitted: list[DeclaredPath] = []
        # The names that are listed whatever their size, and the files whose content is sent.
        self._focus: set[str] = set()
        self._wanted: set[str] = set()
        self._reads: dict[str, str] = {}
        self._claimed: set[str] = set()
        self.attempts = 0
        self.is_named = False

    def _list(self, names: Iterable[str]) -> _Listing:
        paths = ((name, self._paths.real_path(name)) for name in names)
        return {found: status for name, path in paths if path for found, status in _walk(name, path)}

    def _list_outputs(self) -> None:
        limit = _SHARED_LISTED_MAX if self._is_shared else _LISTED_MAX
        self._listing, self._omitted = self._list(self._focus), []
        for output in self._outputs:
            found: _Listing = {}
            files = 0
            for name, status in _walk(output.name, output.real_path):
                found[name] = status
                files += stat.S_ISREG(status.st_mode)
                if files > limit or len(found) > 2 * _LISTED_MAX:
                    self._omitted.append(output)
                    break
            else:
                self._listing |= found

    def _entry(self, name: str, status: os.stat_result, inputs: Inputs, blobs: list[Blob]) -> Entry:
        mode = status.st_mode & 0o777
        if stat.S_ISDIR(status.st_mode):
            return "directory", name, mode, 0, None

        # Any change of a very short placeholder would need another attempt.
        is_sent = name in self._wanted or (self.is_named and status.st_size < MAGIC_BYTES)
        if not is_sent:
            return "placeholder", name, mode, status.st_mtime_ns, status.st_size

        path = self._paths.real_path(name) or ""
        kind, data = inputs.content(path)
        if kind == "blob":
            blobs.append(FileBlob(os.fsencode(path), data))
        return kind, name, mode, status.st_mtime_ns, data

    def attempt(self, inputs: Inputs, key: str) -> tuple[Message, str]:
        """Returns the message and the key of the next attempt, given the key of the previous one."""
        self._list_outputs()
        blobs = [*self._blobs]
        entries = [self._entry(name, status, inputs, blobs) for name, status in sorted(self._listing.items())]

        if self.attempts and key:
            contents = [(name, None if kind == "placeholder" else data) for kind, name, _, _, data in entries]
            key = _derive(
                key, (contents, [(path, version(kind, path)) for path, kind in sorted(self._reads.items())])
            )
        self.attempts += 1

        request = marshal.dumps((self._is_cached, entries if self._outputs else None))
        message = Message([self._body, _wire.pack_trailer(request)], [])
        message.blobs = tuple(blobs)
        return message, key

    def accepts(self, report: Report, is_hit: bool, shares_disk: bool, claims: Claims) -> bool:
        """Returns whether the result can be used. It must then be released once its files are saved."""
        if report.needed:
            # A call that needs further files gets all of them.
            self._wanted |= self._listing.keys() if self._wanted else set(report.needed)
            return False

        # An interpreter that may hold outdated data has exited, so the next attempt gets another one.
        is_outdated = any(recorded is None for _, _, recorded in report.reads)
        changed = changed_reads(report, shares_disk, self._reads) if is_hit else []
        if changed:
            logger.info("phalanx: a cached call runs again, because %s has changed", changed[0])
        if is_outdated or changed:
            self._reads |= {path: kind for kind, path, _ in report.reads}
            return False

        if not self._outputs:
            return True
        if (is_hit or self._omitted) and not self._has_seen_enough(report, is_hit):
            self._focus.update(self._listed(report), self._missed(report, is_hit))
            return False
        return self._claim(report, is_hit, claims)

    def _listed(self, report: Report) -> list[str]:
        """Returns the paths whose files may have mattered.

        A writer of data sets empties the partitions that it enters.
        """
        listed = [*report.listed]
        for output in self._omitted:
            listed += (name for name in report.entered if name != output.name and output.contains(name))
        return listed

    def _missed(self, report: Report, is_hit: bool) -> list[str]:
        """Returns the files that exist although the call has not found them.

        A cached call's own results do not count.
        """
        missed = []
        for name in report.missing:
            path = self._paths.real_path(name)
            if path is None or not os.path.isfile(path):
                continue
            if not is_hit or name not in report.digests or report.digests[name] != digest_of(path):
                missed.append(name)
        return missed

    def _has_seen_enough(self, report: Report, is_hit: bool) -> bool:
        """Returns whether the files that the call could have noticed are the ones that exist now."""
        known = {*report.written, *report.kept, *report.deleted}
        listing = self._list(self._listed(report))
        has_unknown = any(_version(it) and name not in known for name, it in listing.items())

        # A call may skip a file because it exists. In a shared directory, the others belong to other calls.
        skipped = [] if self._is_shared and report.written else report.kept
        has_lost = any(_status(self._paths.real_path(name)) is None for name in skipped)
        return not (has_unknown or has_lost or self._missed(report, is_hit))

    def _claim(self, report: Report, is_hit: bool, claims: Claims) -> bool:
        """Claims the files that the result changes, unless one has changed since the call was sent."""
        names = {self._paths.real_path(name): name for name in (*report.written, *report.deleted)}
        # Two calls of a map that write one file are reported as a mistake.
        is_in_map = self._paths.saved is not None

        with claims.lock:
            for path, name in names.items():
                is_known = name in self._listing or not any(it.contains(name) for it in self._omitted)
                is_used = name in self._wanted or (is_known and not is_hit and not is_in_map)
                is_changed = path in claims.paths or _version(_status(path)) != _version(
                    self._listing.get(name)
                )
                if is_used and is_changed:
                    return False

            self._claimed = {path for path in names if path} - claims.paths
            claims.paths |= self._claimed
        return True

    def release(self, claims: Claims) -> None:
        with claims.lock:
            claims.paths -= self._claimed
        self._claimed = set()
