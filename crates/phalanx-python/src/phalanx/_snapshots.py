"""Records the source and the globals with which each of the caller's modules was imported.

A worker imports a module from its source, and checks that this gives the recorded globals. The client checks
that it still has them.
"""

from __future__ import annotations

import gc
import os
import sys
import time
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from itertools import chain
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from . import _import_hook
from ._digest import Digest, Globals, variables
from ._unpickler import SHIPPED_PACKAGE, _is_own_file, library_directories

# The `Digest.size` up to which every call looks inside a global.
_SIZE_MAX = 8192

_snapshots: dict[str, Snapshot] = {}

reloads: list[str] = []
"""The modules that were imported again, in order."""


class Snapshot:
    """One import of a module. If the hook has missed the import, the module may already have changed."""

    def __init__(self, module: ModuleType) -> None:
        self.module = module
        self.spec: ModuleSpec = variables(module)["__spec__"]
        self.path = Path(self.spec.origin or "").absolute()
        self.source = self.path.read_bytes()
        self.globals = Globals(module, _snapshots)
        self.digests: dict[str, str] | None = None
        # Another loader, such as that of pytest, may rewrite the code.
        self.is_reproducible = type(self.spec.loader) in (SourceFileLoader, _import_hook.Loader)
        self.imported_at = time.time()
        self.edited_at: float = 0
        """The time of the latest reload that has changed the source."""
        if before := _snapshots.get(self.spec.name):
            reloads.append(self.spec.name)
            self.edited_at = before.edited_at if before.source == self.source else self.imported_at
        _snapshots[self.spec.name] = self

    def is_edited(self) -> bool:
        with suppress(OSError):
            return self.path.read_bytes() != self.source
        return False

    def record(self) -> None:
        self.digests = self.globals.digests()

    def is_superseded(self) -> bool:
        """Returns whether the module has been imported again from another source."""
        current = _snapshots[self.spec.name]
        return current.spec is not self.spec and current.source != self.source

    def filled_caches(self) -> set[str]:
        digests = (Digest(self.globals, *it) for it in self.globals.values().items())
        return {name for it in digests for name in it.filled_caches()}


def defining(definitions: Iterable[type | FunctionType]) -> set[Snapshot]:
    """Returns the current snapshots of the caller's modules that define these classes and functions."""
    return {snapshot for it in definitions if (snapshot := _snapshots.get(str(it.__module__)))}


class _References:
    """Notices a change to some objects much faster than a digest does, because no loop runs in Python."""

    def __init__(self, objects: list[Any], namespaces: list[Any]) -> None:
        self.objects, self.namespaces = objects, namespaces
        self._owners = (*objects, *namespaces)
        self._buffers = [it for it in objects if type(it) in (bytearray, memoryview)]
        self._tables = [it for it in objects if type(it) is dict and it]
        self._contents = self._read()

    def _read(self) -> Any:
        # The garbage collector skips keys that are strings.
        return gc.get_referents(*self._owners), [*chain(*self._tables), *map(zlib.crc32, self._buffers)]

    def have_changed(self) -> bool:
        try:
            return bool(self._read() != self._contents)
        except Exception:  # noqa: BLE001
            # Only objects that are not identical are compared.
            return True


def _references(digest: Digest) -> _References:
    if digest.size > _SIZE_MAX:
        return _References([], [])
    classes = [vars(it) for it in digest.objects if issubclass(type(it), type)]
    # A function has many references, and only `%autoreload` changes them.
    skipped = (type,) if _has_autoreload() else (type, FunctionType)
    objects = [it for it in digest.objects if not issubclass(type(it), skipped)]
    return _References(objects, digest.namespaces + gc.get_referents(*classes))


def _has_autoreload() -> bool:
    return "IPython.extensions.autoreload" in sys.modules


class GlobalsWatch:
    """Finds the globals of a module that differ from its snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.changed: set[str] = set()
        self._values: dict[str, tuple[object, _References]] = {}
        self._all: _References | None = None

    def check(self, is_thorough: bool) -> set[str]:
        """Returns further changed globals. Only a thorough check looks inside large values."""
        if not is_thorough and self._all and not self._all.have_changed():
            return set()
        snapshot, scope = self.snapshot, self.snapshot.globals
        if getattr(snapshot.spec, "_initializing", False):
            return set()
        if snapshot.digests is None or variables(scope.module).get("__spec__") is not snapshot.spec:
            # The hook has missed the end of the import, or a reload.
            loaded()
            return set()
        values, before, self._values = scope.values(), self._values, {}
        names = snapshot.digests.keys() - values.keys() - self.changed
        for name in values.keys() - self.changed:
            value, known = values[name], before.get(name)
            if is_thorough or not known or known[0] is not value or known[1].have_changed():
                if (digest := Digest(scope, name, value)).text != snapshot.digests.get(name):
                    names.add(name)
                    continue
                known = value, _references(digest)
            self._values[name] = known
        if names and _has_autoreload() and snapshot.is_edited():
            # `%autoreload` patches a module without importing it again.
            Snapshot(scope.module).record()
            return set()
        parts = [it for _, it in self._values.values()]
        namespaces = [variables(scope.module), *chain(*(it.namespaces for it in parts))]
        self._all = _References([*chain(*(it.objects for it in parts))], namespaces)
        self.changed |= names
        return names


def _is_own(spec: ModuleSpec) -> bool:
    return (file := spec.origin or "").endswith(".py") and _is_own_file(os.path.dirname(file))


def loaded() -> list[Snapshot]:
    """Returns the snapshots of the caller's loaded modules, and takes those that are missing."""
    found = []
    for name, module in sys.modules.copy().items():
        with suppress(AttributeError, KeyError, OSError):
            spec = object.__getattribute__(module, "__spec__")
            if spec.name == name != "__main__" and _is_own(spec):
                if name not in _snapshots or _snapshots[name].spec is not spec:
                    Snapshot(module)
                _snapshots[name].module = module
                found.append(_snapshots[name])
    for snapshot in found:
        if snapshot.digests is None and not getattr(snapshot.spec, "_initializing", False):
            snapshot.record()
    return found


def _observe(module: ModuleType) -> Callable[[], None]:
    return Snapshot(module).record


if f"{SHIPPED_PACKAGE}._worker" not in sys.modules:
    # `sysconfig` imports its data at its first use, which must not happen inside the hook.
    library_directories()
    _import_hook.install(_is_own, _observe)
    loaded()
