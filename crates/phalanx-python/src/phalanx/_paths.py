"""`InputPath` and `OutputPath`, and what the client must know about those of a call."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path, PosixPath

from ._staging import unsent_path_error
from ._unpickler import SHIPPED_PACKAGE

Written = dict[str, str | None]
"""The hash of each file by its real path. An empty directory has none."""


class _ClientPath(PosixPath):
    def __fspath__(self) -> str:
        if f"{SHIPPED_PACKAGE}._worker" in sys.modules:
            raise unsent_path_error(str(self))
        return str(self)


class InputPath(_ClientPath):
    """A file or directory that a call reads. The call gets the `Path` of a read-only copy in its place.

    The content is part of the call's cache key, and reaches each worker once.
    """

    _written: Written | None = None
    """If a call has returned this path, the files that it has written there."""


class OutputPath(_ClientPath):
    """A file or directory that a call writes. The call gets a `Path` on its worker in its place.

    If the call succeeds, its changes there are repeated here before its result is returned.
    """


@dataclass(frozen=True)
class DeclaredPath:
    """An `InputPath` or `OutputPath` at the time of its submission."""

    name: str
    """The relative path on a worker, and among the files of a result."""
    real_path: str
    is_output: bool

    @classmethod
    def of(cls, path: Path) -> DeclaredPath:
        return cls(worker_name(path), os.path.realpath(path), isinstance(path, OutputPath))

    def contains(self, name: str) -> bool:
        return not self.name or name == self.name or name.startswith(f"{self.name}/")


def worker_name(path: Path) -> str:
    """Keeps all components of a path, because a call may use the names of its directories."""
    if path.is_absolute() or ".." in path.parts:
        return f"_root{os.path.abspath(path)}".rstrip("/")
    return "/".join(path.parts)


def has_outputs(paths: Iterable[DeclaredPath]) -> bool:
    return any(it.is_output for it in paths)


@dataclass(frozen=True)
class CallPaths:
    """The paths of one call. Its worker is not trusted, so its result can read and write no others."""

    declared: tuple[DeclaredPath, ...] = ()
    saved: Written | None = None
    """The hash of each file that the calls of the same map have written."""

    def targets(self) -> list[dict[str, list[int]]]:
        """Returns the outputs in the bridge's format. A nested one precedes its directory."""
        outputs = sorted({it for it in self.declared if it.is_output}, key=lambda it: -len(it.name))
        return [{"name": [*os.fsencode(it.name)], "path": [*os.fsencode(it.real_path)]} for it in outputs]

    def real_path(self, name: str) -> str | None:
        """Returns the path on this machine of a name at or below an output."""
        outputs = [it for it in self.declared if it.is_output and it.contains(name)]
        output = max(outputs, key=lambda it: len(it.name), default=None)
        return os.path.normpath(f"{output.real_path}/{name[len(output.name) :]}") if output else None

    def find(self, written: Written, text: str) -> Path:
        """Returns a path in the result of a call that has `written` some files."""
        name = Path(worker_name(path := Path(text)))
        found = None
        for declared in (it for it in self.declared if name.is_relative_to(it.name)):
            # The working directory may have changed, or the reader may have chosen another directory.
            real = Path(declared.real_path, name.relative_to(declared.name))
            candidate = InputPath(path if os.path.realpath(path) == os.path.realpath(real) else real)
            if not declared.is_output:
                found = candidate
                continue

            candidate._written = {
                it: digest for it, digest in written.items() if Path(it).is_relative_to(real)
            }
            if candidate._written:
                return candidate
            found = found or candidate
        return found or path

    def conflict(self, written: Written) -> str | None:
        """Records the saved files. Returns one to which another call of the map has written other bytes."""
        saved = {} if self.saved is None else self.saved
        conflicts = [path for path, digest in written.items() if saved.setdefault(path, digest) != digest]
        return conflicts[0] if conflicts else None


NO_PATHS = CallPaths()
