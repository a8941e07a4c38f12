"""The versions of the files that a cached call has read, which a worker records and the client compares."""

from __future__ import annotations

import glob
import hashlib
import itertools
import os
import stat

FILE, NAMES, TREE, PATTERN = "file", "names", "tree", "pattern"
"""The ways to read a path: as a file, as a directory's names, with everything below it, or as a glob."""

ABSENT = "absent"
"""The version of a file that does not exist."""

_TREE_FILES_MAX = 10_000


def is_ignored(name: str) -> bool:
    """Returns whether a file or directory changes for reasons of its own, as the cache of a library does."""
    return name.startswith(".") or name == "__pycache__"


def _of_file(path: str) -> str | None:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return ABSENT

    is_file = stat.S_ISREG(status.st_mode)
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}" if is_file else None


def _digest(parts: list[str]) -> str:
    return hashlib.sha256(os.fsencode("\0".join(sorted(parts)))).hexdigest()[:32]


def _of_tree(root: str) -> str | None:
    parts: list[str] = []
    for parent, directories, files in os.walk(root, followlinks=True):
        directories[:] = [it for it in directories if not is_ignored(it)]
        parts += (f"{parent}/{it} {version(FILE, f'{parent}/{it}')}" for it in files if not is_ignored(it))
        parts.append(parent)
        if len(parts) > _TREE_FILES_MAX:
            return None
    return _digest(parts) if os.path.isdir(root) else None


def _of_pattern(pattern: str) -> str | None:
    paths = [*itertools.islice(glob.iglob(pattern, recursive=True), _TREE_FILES_MAX + 1)]
    parts = [f"{it} {version(FILE, it)}" for it in paths]
    return _digest(parts) if 0 < len(parts) <= _TREE_FILES_MAX else None


def digest_of(path: str) -> str | None:
    """Returns the hash of a file's content, if it is readable."""
    digest = hashlib.sha256()
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            while block := file.read(1 << 20):
                digest.update(block)
    except OSError:
        return None
    return digest.hexdigest()


def version(kind: str, path: str) -> str | None:
    """Returns a text that changes with what is read at `path`, or `None` if nothing can be read there."""
    try:
        if kind == NAMES:
            return _digest([it for it in os.listdir(path) if not is_ignored(it)])
        if kind == PATTERN:
            return _of_pattern(path)
        return _of_tree(path) if kind == TREE else _of_file(path)
    except (OSError, ValueError):
        return None
