"""Hashes the globals of a module, so that equal values have equal digests in the client and on a worker.

A digest covers the state that a pickle would have, and the functions and classes of the caller's modules. It
leaves out what belongs to one process: caches, and library objects that cannot be pickled, such as locks.
"""

# Reducing an object runs the code of an arbitrary class, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import copyreg
import functools
import hashlib
import marshal
import mmap
import os
import pickle
import sys
import zlib
from collections.abc import Collection, Container, Iterable, Iterator, MutableMapping
from contextlib import suppress
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any

from ._wire import SCALARS

_CACHE: Any = type(functools.cache(len))


def variables(owner: object) -> Any:
    """Returns `vars(owner)` without running the owner's code, which could load a lazy module."""
    try:
        return vars(owner) if issubclass(type(owner), type) else object.__getattribute__(owner, "__dict__")
    except Exception:
        return {}


def _is_state(name: object, value: object) -> bool:
    """Excludes the interpreter's bookkeeping and caches. Only its name distinguishes a cache from a table."""
    if (text := str(name))[:1] == "_" == text[-1:]:
        return type(value) in (FunctionType, classmethod, staticmethod)
    return not (text.lower().endswith(("cache", "memo")) and issubclass(type(value), MutableMapping))


def _flatten(pairs: Iterable[tuple[Any, object]]) -> list[object]:
    return [part for it in sorted(pairs, key=lambda it: str(it[0])) if _is_state(*it) for part in it]


def _name(definition: object) -> tuple[str, str]:
    return str(getattr(definition, "__module__", "")), str(getattr(definition, "__qualname__", ""))


def _sort_key(value: Any) -> str:
    """Orders the members of a set alike in all processes."""
    if (kind := type(value)) in SCALARS:
        return repr(value)
    if issubclass(kind, tuple | frozenset):
        return str((sorted if kind is frozenset else list)(map(_sort_key, value)))
    if issubclass(kind, type | FunctionType):
        return str(_name(value))
    return str([it for it in variables(value).values() if type(it) in SCALARS] or repr(value))


class Globals:
    """The globals of a module. `own` has the names of the caller's modules.

    Digests omit the directory from which the module was imported, and the directories in `roots`.
    """

    def __init__(self, module: ModuleType, own: Container[str], roots: Iterable[str] = ()) -> None:
        spec = variables(module)["__spec__"]
        self.module, self.name, self.own = module, spec.name, own
        depth = 1 + spec.name.count(".") + (spec.submodule_search_locations is not None)
        root = os.path.abspath(os.path.join(spec.origin, *[".."] * depth))
        self.roots = sorted({root, os.path.realpath(root), *roots} - {"/"}, key=len, reverse=True)
        self.encoded_roots = [*map(os.fsencode, self.roots)]

    def values(self) -> dict[str, object]:
        return {
            name: it
            for name, it in variables(self.module).copy().items()
            if _is_state(name, it) and it is not sys.modules.get(f"{self.name}.{name}", self)
        }

    def digests(self) -> dict[str, str]:
        return {name: Digest(self, name, it).text for name, it in self.values().items()}


class Digest:
    """The digest of one global. `text` has a hash of the value, a space, and a hash of its bytecode."""

    def __init__(self, scope: Globals, name: str | None, value: object) -> None:
        self._scope, self._name, self._root = scope, name, value
        self._hash, self._bytecode = hashlib.sha256(), 0
        self._seen: dict[int, int] = {}
        self.objects: list[Any] = []
        """The mutable objects of which the value consists."""
        self.namespaces: list[Any] = []
        """The dictionaries of their attributes."""
        self.wrappers: list[Any] = []
        """The library objects that wrap a function, such as those of `functools.cache`."""
        self.size = 0
        """The effort of comparing `objects`, as a number of references."""
        self._add([value], is_in_library=False)
        self.text = f"{self._hash.hexdigest()[:16]} {self._bytecode:x}"

    def filled_caches(self) -> Iterator[str]:
        """Yields the names of the caller's cached functions and properties that hold a result."""
        filled = [it for it in self.wrappers if type(it) is _CACHE and it.cache_info().currsize]
        for owner in (it for it in self.objects if type(it).__module__ in self._scope.own):
            members = (vars(kind).get(name) for kind in type(owner).__mro__ for name in [*variables(owner)])
            filled += [it.func for it in members if type(it) is functools.cached_property]
        for function in filled:
            if getattr(function, "__module__", None) in self._scope.own:
                yield f"{function.__module__}.{getattr(function, '__qualname__', self._name)}"

    def _add(self, stack: list[Any], is_in_library: bool) -> None:
        while stack:
            if (kind := type(value := stack.pop())) in SCALARS:
                for root in self._scope.roots if kind is str else ():
                    value = value.replace(root, "\0")
                # Later versions of the format depend on reference counts.
                self._hash.update(marshal.dumps(value, 2))
            elif id(value) in self._seen:
                self._hash.update(b"@%d;" % self._seen[id(value)])
            else:
                try:
                    parts = self._parts(value, is_in_library)
                except Exception:
                    if is_in_library:
                        raise
                    parts = ()
                self.size += len(parts)
                self._hash.update(f"#{kind.__name__} {len(parts)};".encode())
                flat = SCALARS.issuperset(map(type, parts)) and marshal.dumps(tuple(parts), 2)
                if flat and not any(map(flat.__contains__, self._scope.encoded_roots)):
                    self._hash.update(flat)
                else:
                    stack += parts

    def _visit(self, value: object) -> None:
        self._seen[id(value)] = len(self._seen)
        self.objects.append(value)

    def _parts(self, value: Any, is_in_library: bool) -> Collection[Any]:
        kind = type(value)
        if kind is tuple:
            return tuple(value)
        if kind is frozenset:
            return sorted(value, key=_sort_key)
        if value is sys.modules or value is sys.path or value is os.environ:
            return ()
        if kind in (list, set, dict, MappingProxyType):
            self._visit(value)
            if kind is set:
                return sorted(value, key=_sort_key)
            return tuple(value) if kind is list else (*value, *value.values())
        if kind is CodeType:
            self._bytecode = zlib.crc32(value.co_code, self._bytecode)
            return *value.co_names, *value.co_consts
        if kind is FunctionType or issubclass(kind, type):
            return self._definition(value)
        if kind in (bytearray, pickle.PickleBuffer):
            self._visit(data := value if kind is bytearray else value.raw())
            self.size += len(data) // 16
            return len(data), zlib.crc32(data)
        if issubclass(kind, ModuleType):
            return [variables(value).get("__name__")]
        if issubclass(kind, PurePath):
            return [str(value)]
        if kind in (MethodType, BuiltinFunctionType):
            # The owner of a library's method is its global state, as in `from random import choice`.
            return value.__name__, type(value.__self__).__module__ in self._scope.own and value.__self__
        if kind in (classmethod, staticmethod, property, functools.cached_property):
            return [getattr(value, it, None) for it in ("__func__", "fget", "fset", "func")]
        return self._instance(value, is_in_library)

    def _definition(self, value: Any) -> Collection[Any]:
        scope, (module, name) = self._scope, _name(value)
        is_function = type(value) is FunctionType
        if (value.__globals__.get("__name__") if is_function else module) not in scope.own:
            return module, name, variables(value).get("__wrapped__") if module in scope.own else None
        # A definition is hashed in its own module. Others refer to it, unless a reload has left them behind.
        is_home = value is self._root and (self._name is None or (module, name) == (scope.name, self._name))
        current = variables(sys.modules.get(module)).get(name)
        if not is_home and module in scope.own and type(current) is type(value):
            if current is value or (self._name is None and not is_function):
                return module, name
            if self._name and Digest(scope, None, current).text == Digest(scope, None, value).text:
                return module, name
        self._visit(value)
        if not is_function:
            return name, value.__bases__, *_flatten(vars(value).items())
        code, state = value.__code__, [*vars(value).items(), *(value.__kwdefaults__ or {}).items()]
        state += zip(
            code.co_varnames[: code.co_argcount][::-1], (value.__defaults__ or ())[::-1], strict=False
        )
        for variable, cell in zip(code.co_freevars, value.__closure__ or (), strict=True):
            self.objects.append(cell)
            with suppress(ValueError):
                state.append((variable, cell.cell_contents))
        return code, *_flatten(state)

    def _instance(self, value: Any, is_in_library: bool) -> Collection[Any]:
        kind, attributes = type(value), variables(value)
        is_own = kind.__module__ in self._scope.own
        if not is_own and "__wrapped__" in attributes:
            self.wrappers.append(value)
            return [attributes["__wrapped__"]]
        # SciPy's distributions refer to this generator, of which each interpreter has its own.
        if value is getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None):
            return ()
        # A proxy would load its target, and `itertools` warns of pickling.
        if kind.__module__ == "itertools" or any("__class__" in vars(it) for it in kind.__mro__[:-1]):
            return ()
        self._visit(value)
        self.namespaces += [attributes] if kind.__dictoffset__ else []
        if is_own or issubclass(kind, dict | list | tuple) or kind.__name__.endswith("Namespace"):
            with suppress(Exception):
                return _reduce(value)
            return kind, *_flatten(attributes.items())
        if is_in_library:
            return _reduce(value)
        before, count = (self._hash.copy(), self._bytecode, self.size), len(self.objects)
        outer = len(self.namespaces) - bool(kind.__dictoffset__)
        try:
            self._add(_reduce(value), is_in_library=True)
        except Exception:
            self._hash, self._bytecode, self.size = before
            del self.namespaces[outer:]
            while len(self.objects) > count:
                self._seen.pop(id(self.objects.pop()), None)
        return ()


def _reduce(value: Any) -> list[Any]:
    """Returns the parts from which pickle would rebuild an object."""
    kind: Any = type(value)
    base = value
    while hasattr(type(base), "__array_interface__"):
        if type(base := getattr(base, "base", None)) is mmap.mmap:
            # The array's contents are those of a file, which may be larger than the memory.
            return [variables(value).get("filename"), value.shape]
    reducer = copyreg.dispatch_table.get(kind)
    reduced: Any = reducer(value) if reducer else kind.__reduce_ex__(value, 5)
    if type(reduced) is str:
        return [reduced]
    args, state, items, pairs = [*reduced, None, None, None][1:5]
    if state is None or type(state) is dict:
        lazy = {
            name
            for it in kind.__mro__
            for name in state or ()
            if type(vars(it).get(name)) is functools.cached_property
        }
        state = tuple(_flatten(it for it in (state or {}).items() if it[0] not in lazy))
    return [
        (frozenset(value),) if issubclass(kind, set | frozenset) else args,
        state,
        *(items or ()),
        *(pairs or ()),
    ]
