"""Records the source and the globals with which each of the caller's modules was imported.

A worker imports a module from its source, so it would miss whatever this process has changed since.
"""

from __future__ import annotations

import ast
import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import resolve_name
from itertools import chain, islice
from pathlib import Path, PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any

from ._unpickler import SHIPPED_PACKAGE, _is_own_file
from ._wire import SCALARS

# The number of nested values of one global that are compared.
_PARTS_MAX = 256

_snapshots: dict[str, Snapshot] = {}

reloads: list[str] = []
"""The modules that were imported again, in order."""


def _variables(owner: object) -> dict[str, Any]:
    """Returns attributes without running their owner's code, which could load a lazy module."""
    with suppress(AttributeError, TypeError):
        return dict(object.__getattribute__(owner, "__dict__"))
    return {}


def _public(owner: object) -> dict[str, Any]:
    return {name: it for name, it in _variables(owner).items() if str(name)[:2] != "__" or callable(it)}


def _state(root: object, module: str) -> list[object]:
    """Returns a summary of a global of `module`, which changes with its value."""
    values: list[Any] = [root]
    state: list[object] = []
    # Neither an unusual class nor a thread that resizes a container may fail an import or a call.
    with suppress(Exception):
        for value in values:
            kind, parts = type(value), None
            if kind in SCALARS or issubclass(kind, PurePath):
                state.append(value)
            elif kind is FunctionType:
                state.append(value.__code__ if value.__module__ == module else id(value))
            elif base := next((it for it in (dict, list, tuple, set) if issubclass(kind, it)), None):
                state.append(base.__len__(value))
                parts = chain.from_iterable(dict.items(value)) if base is dict else base.__iter__(value)
            elif (
                _variables(value).get("__module__") == module
                if issubclass(kind, type)
                else kind.__name__.endswith("Namespace") or str(kind.__module__) in _snapshots
            ) and (attributes := _public(value)):
                parts = chain.from_iterable(attributes.items())
            else:
                state.append(id(value))
            values += islice(parts or (), _PARTS_MAX - len(values))
    return state


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        yield from _codes(constant) if type(constant) is CodeType else ()


def _names_at_import(node: ast.AST) -> Iterator[ast.Name]:
    if isinstance(node, ast.Name):
        yield node
    elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        for child in ast.iter_child_nodes(node):
            yield from _names_at_import(child)


def _literals(tree: ast.Module) -> Iterator[tuple[str, object]]:
    """Yields the globals whose values are evident from the source. An empty container may be a registry."""
    names = list(_names_at_import(tree))
    uses, stores = Counter(it.id for it in names), Counter(it.id for it in names if type(it.ctx) is ast.Store)
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], text) | ast.AnnAssign(ast.Name(name), _, ast.expr() as text):
                with suppress(ValueError, TypeError):
                    value = ast.literal_eval(text)
                    if stores[name] == 1 if type(value) in SCALARS else value and uses[name] == 1:
                        yield name, value


class Snapshot:
    """One import of a module. `is_late` means that the module or its file may already have changed."""

    def __init__(self, module: ModuleType, spec: ModuleSpec, is_late: bool) -> None:
        self.module, self.spec, self.path = module, spec, Path(spec.origin or "").absolute()
        self.source = self.path.read_bytes()
        self._states: dict[str, list[object]] | None = None
        self._outdated: set[str] = set()
        # A reload within a second of the last edit can use outdated bytecode.
        self._is_late = is_late or spec.name in _snapshots
        if spec.name in _snapshots:
            reloads.append(spec.name)
        self._reloads = len(reloads)
        _snapshots[spec.name] = self

    def is_edited(self) -> bool:
        with suppress(OSError):
            return self.path.read_bytes() != self.source
        return False

    def _read_states(self) -> dict[str, list[object]]:
        variables = (it for it in _public(self.module).items() if not issubclass(type(it[1]), ModuleType))
        return {name: _state(value, self.spec.name) for name, value in variables}

    def record(self) -> None:
        self._states = self._read_states()

    def changes(self) -> set[str]:
        """Returns the globals that differ from those of a new import."""
        if getattr(self.spec, "_initializing", False):
            return set()
        if _variables(self.module).get("__spec__") is not self.spec:
            # Another finder has reloaded the module.
            loaded()
            return set()
        now = self._read_states()
        before = self._states = now if self._states is None else self._states
        names = {name for name in before | now if before.get(name) != now.get(name)}
        with suppress(OSError, SyntaxError, ValueError, ImportError, RecursionError):
            if "IPython.extensions.autoreload" not in sys.modules:
                self._outdated.update(self._outdated_imports())
            elif names and self.is_edited() and (patched := self._patched(names, now)):
                self.source, self._is_late = self.path.read_bytes(), False
                before.update(patched)
                names -= patched.keys()
                reloads.append(self.spec.name)
            if self._is_late:
                self._is_late = False
                self._outdated.update(self._differences_from_source(now))
        return names | self._outdated

    def _patched(self, names: set[str], states: dict[str, list[object]]) -> dict[str, list[object]]:
        """Returns the states of the functions and constants that `%autoreload` has set without a reload."""
        literals = {name: _state(it, "") for name, it in _literals(ast.parse(self.path.read_bytes()))}
        changed = (it for it in states.items() if it[0] in names)
        return {name: it for name, it in changed if CodeType in map(type, it) or it == literals.get(name)}

    def _differences_from_source(self, states: dict[str, list[object]]) -> Iterator[str]:
        tree, variables = ast.parse(self.source), _variables(self.module)
        for name, value in _literals(tree):
            if name in states and (type(variables[name]) is not type(value) or variables[name] != value):
                yield name
        # Another loader, such as that of pytest, may rewrite the code.
        if type(self.spec.loader) in (SourceFileLoader, _Loader):
            codes = set(_codes(compile(tree, self.path, "exec", dont_inherit=True)))
            for name, state in states.items():
                if {
                    it for it in state if type(it) is CodeType and it.co_filename == self.spec.origin
                } - codes:
                    yield name

    def _outdated_imports(self) -> Iterator[str]:
        """Yields the names that `from ... import` has copied before their module was reloaded."""
        later, self._reloads = reloads[self._reloads :], len(reloads)
        if not any(it.rpartition(".")[2].encode() in self.source for it in later):
            return
        own = _variables(self.module)
        for node in (it for it in ast.parse(self.source).body if isinstance(it, ast.ImportFrom)):
            if (origin := resolve_name("." * node.level + (node.module or ""), self.spec.parent)) in later:
                aliases = {it.name: it.asname for it in node.names}
                for name, value in _public(_snapshots[origin].module).items():
                    is_copied = (alias := aliases.get(name) or name) in own and aliases.keys() & {name, "*"}
                    if is_copied and _state(own[alias], origin) != _state(value, origin):
                        yield alias


def _is_own(spec: ModuleSpec) -> bool:
    return (file := spec.origin or "").endswith(".py") and _is_own_file(os.path.dirname(file))


def loaded() -> list[Snapshot]:
    """Returns the snapshots of the caller's loaded modules, and takes those that are missing."""
    found = []
    for name, module in sys.modules.copy().items():
        with suppress(AttributeError, OSError):
            spec = object.__getattribute__(module, "__spec__")
            if spec.name == name != "__main__" and _is_own(spec):
                if name not in _snapshots or _snapshots[name].spec is not spec:
                    Snapshot(module, spec, is_late=True)
                _snapshots[name].module = module
                found.append(_snapshots[name])
    return found


_importing: list[Snapshot] = []


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        is_outermost = not _importing
        if module.__spec__:
            with suppress(OSError):
                _importing.append(Snapshot(module, module.__spec__, is_late=False))
        try:
            super().exec_module(module)
        finally:
            # The modules of one import statement may fill each other's registries.
            with suppress(IndexError):
                while is_outermost:
                    _importing.pop().record()


class _Finder:
    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                if type(spec.loader) is SourceFileLoader and _is_own(spec):
                    spec.loader = _Loader(spec.loader.name, spec.loader.path)
                return spec
        return None


def _install() -> None:
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())
    for snapshot in loaded():
        if not getattr(snapshot.spec, "_initializing", False):
            snapshot.record()


if PathFinder in sys.meta_path and f"{SHIPPED_PACKAGE}._worker" not in sys.modules:
    _install()
