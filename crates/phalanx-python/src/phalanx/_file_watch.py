"""Notices edits to the files of an uploaded module."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path

# The number of files and directories up to which every call checks them.
_PATHS_MAX = 64

# A file system's clock advances in steps, so two edits within this many seconds can have the same timestamp.
_CLOCK_STEP = 0.02


def _version(path: str) -> tuple[float, int]:
    try:
        return (status := os.stat(path)).st_ctime, status.st_size
    except OSError:
        return 0, 0


class FileWatch:
    """Create a watch before reading its files. A directory among `paths` reveals new files."""

    def __init__(self, paths: Iterable[Path]) -> None:
        now = time.time()
        self._versions = {it: _version(it) for it in map(str, paths)}
        self._is_recent = any(abs(now - changed) < _CLOCK_STEP for changed, _ in self._versions.values())
        self._has_skipped = False
        self.was_late = False
        """Whether a call may have missed the latest edit, because it has skipped its check."""

    def last_edit(self) -> float:
        """Omits the directories, which an import changes when it creates `__pycache__`."""
        return max((at for path, (at, _) in self._versions.items() if not os.path.isdir(path)), default=0)

    def may_have_changed(self, is_thorough: bool) -> bool:
        if not (is_thorough or self._is_recent) and len(self._versions) > _PATHS_MAX:
            self._has_skipped = True
            return False
        has_changed = [*map(_version, self._versions)] != [*self._versions.values()]
        self.was_late, self._has_skipped = has_changed and self._has_skipped, False
        return has_changed or self._is_recent
