"""Records the source and the globals with which each of the caller's modules was imported.

A worker imports a module from its source, and checks that this gives the recorded globals. The client checks
that it still has them.
"""

from __future__ import annotations

import functools
import gc
import os
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from . import _globals, _import_hook, _script
from ._globals import are_same, variables
from ._unpickler import SHIPPED_PACKAGE, _is_own_file, library_directories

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
        self.root = _globals.import_root(module)
        self.digests: dict[str, int] | None = None
        self._values: dict[str, tuple[object, tuple[object, ...]]] = {}
        # Another loader, such as that of pytest, may rewrite the code.
        self.is_reproducible = type(self.spec.loader) is SourceFileLoader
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
        self.digests = _globals.digests(self.module, [self.root])
        values = _globals.state(self.module).items()
        self._values = {name: (_reference(it), self._members(it)) for name, it in values}

    def _members(self, value: object) -> tuple[object, ...]:
        return tuple(map(_reference, _globals.members(value, self.spec.name)))

    def is_superseded(self) -> bool:
        """Returns whether the module has been imported again from another source."""
        current = _snapshots[self.spec.name]
        return current.spec is not self.spec and current.source != self.source

    @functools.cached_property
    def _assigned_by_functions(self) -> frozenset[str]:
        with suppress(SyntaxError, ValueError):
            constants = compile(self.source, self.path, "exec", dont_inherit=True).co_consts
            functions = (it for it in constants if type(it) is CodeType)
            return frozenset(name for it in functions for name in _script.stored_globals(it))
        return frozenset()

    def changed_globals(self) -> set[str]:
        """Returns the globals that differ from those at the end of the import."""
        values = _globals.state(self.module)
        changed = self._values.keys() - values.keys()
        for name, value in values.items():
            before, members = self._values.get(name, (None, ()))
            if name in self._values and are_same(before, _reference(value)):
                current = self._members(value)
                if len(members) != len(current) or not all(map(are_same, members, current)):
                    changed.add(name)
            # A function that loads a model at its first call does the same on a worker.
            elif before is not None or name not in self._assigned_by_functions or type(value) in _PLAIN:
                changed.add(name)
        return changed


# The types of settings, as opposed to those of objects that a module creates lazily.
_PLAIN = (bool, int, float, str)


def _reference(value: Any) -> object:
    """Stands for a value without keeping it alive. An address that is reused can only hide a change."""
    if value is None or type(value) in (bool, int, float) or (type(value) is str and len(value) < 4096):
        return value
    return b"%d" % id(value)


def defining(definitions: Iterable[type | FunctionType]) -> set[Snapshot]:
    """Returns the current snapshots of the caller's modules that define these classes and functions."""
    return {snapshot for it in definitions if (snapshot := _snapshots.get(str(it.__module__)))}


def imported_source(module: str, path: Path) -> bytes | None:
    """Returns the source with which a module was imported from `path`, if it was."""
    snapshot = _snapshots.get(module)
    return snapshot.source if snapshot and snapshot.path == path else None


def _has_autoreload() -> bool:
    return "IPython.extensions.autoreload" in sys.modules


class GlobalsWatch:
    """Finds the globals of a module that differ from its snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.changed: set[str] = set()
        self._owners: list[object] = []
        self._references: list[int] | None = None

    def _read_references(self) -> list[int]:
        """Notices any change to the owners much faster than a check does, because no loop runs in Python."""
        return [*map(id, gc.get_referents(*self._owners))]

    def check(self, is_thorough: bool) -> set[str]:
        """Returns further changed globals, including those that a reload of another module has outdated."""
        snapshot = self.snapshot
        if not is_thorough and self._references == self._read_references():
            return set()
        if getattr(snapshot.spec, "_initializing", False):
            return set()
        if snapshot.digests is None or variables(snapshot.module).get("__spec__") is not snapshot.spec:
            # The hook has missed the end of the import, or a reload.
            loaded()
            return set()
        if _has_autoreload() and snapshot.is_edited() and self._is_patched():
            Snapshot(snapshot.module).record()
            return set()

        watched = [it for it in _globals.state(snapshot.module).values() if snapshot._members(it)]
        containers = [it for it in watched if type(it) in (list, set, dict)]
        classes = gc.get_referents(*(vars(it) for it in watched if issubclass(type(it), type)))
        self._owners = [variables(snapshot.module), *containers, *classes, *map(variables, watched)]
        self._references = self._read_references()

        names = snapshot.changed_globals() - self.changed
        self.changed |= names
        return names

    def _is_patched(self) -> bool:
        """`%autoreload` changes a module, and the code of its functions, without importing it again."""
        snapshot = self.snapshot
        return _globals.digests(snapshot.module, [snapshot.root]) != snapshot.digests or bool(
            snapshot.changed_globals() - self.changed
        )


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
