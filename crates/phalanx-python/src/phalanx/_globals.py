"""Reads the globals of the caller's modules without running any of their code. This module runs on both ends.

A global counts as changed if it was reassigned, or if a member of it was, one level deep.
"""

from __future__ import annotations

import functools
import marshal
import os
import sys
import zlib
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any

from ._wire import SCALARS

_CACHE: Any = type(functools.cache(len))

# Larger containers and strings count as changed only if they are replaced.
_MEMBERS_MAX = 256
_TEXT_MAX = 4096


def variables(owner: object) -> Any:
    """Returns `vars(owner)` without running the owner's code, which could load a lazy module."""
    try:
        return vars(owner) if issubclass(type(owner), type) else object.__getattribute__(owner, "__dict__")
    except Exception:  # noqa: BLE001
        return {}


def _is_state(name: object, value: object) -> bool:
    """Excludes the interpreter's bookkeeping and caches. Only its name distinguishes a cache from a table."""
    if type(name) is not str or name[:1] == "_" == name[-1:]:
        return False
    return not (name.lower().endswith(("cache", "memo")) and issubclass(type(value), dict))


def state(module: ModuleType) -> dict[str, object]:
    """Returns the globals of a module, except for its submodules."""
    found = variables(module).copy()
    prefix = f"{found.get('__name__')}."
    return {
        name: it
        for name, it in found.items()
        if _is_state(name, it) and it is not sys.modules.get(prefix + name, found)
    }


def members(value: Any, module: str) -> tuple[object, ...]:
    """Returns the contents of a small container, or the attributes of a class or object of the module."""
    kind = type(value)
    if kind in (list, set, dict):
        if len(value) > _MEMBERS_MAX or value is sys.path:
            return ()
        return (*value, *value.values()) if kind is dict else tuple(value)

    definition = value if issubclass(kind, type) else kind
    if vars(definition).get("__module__") != module and kind.__name__ != "SimpleNamespace":
        return ()
    lazy = {name for name, it in vars(kind).items() if type(it) is functools.cached_property}
    attributes = [it for it in tuple(variables(value).items()) if _is_state(*it) and it[0] not in lazy]
    return tuple(part for it in attributes[:_MEMBERS_MAX] for part in it)


def are_same(first: Any, second: Any) -> bool:
    kind = type(first)
    return first is second or (kind is type(second) and kind in SCALARS and first == second)


def import_root(module: ModuleType) -> str:
    """Returns the entry of `sys.path` in which a module was found."""
    spec = variables(module)["__spec__"]
    depth = 1 + spec.name.count(".") + (spec.submodule_search_locations is not None)
    return os.path.abspath(os.path.join(spec.origin, *[".."] * depth))


def _digest(value: Any, roots: list[str]) -> Any:
    """Returns something that is equal in all processes that import the same source with the same result."""
    kind = type(value)
    if kind is str:
        for root in roots:
            value = value.replace(root, "\0")
    if kind in (str, bytes):
        return value if len(value) <= _TEXT_MAX else len(value)
    if kind in SCALARS:
        return value.hex() if kind is float else value
    if kind in (FunctionType, CodeType):
        code = value.__code__ if kind is FunctionType else value
        return code.co_names, [_digest(it, roots) for it in code.co_consts]
    return None


def digests(module: ModuleType, roots: Iterable[str]) -> dict[str, int]:
    """Hashes the plain values and functions among the globals and their members. Paths lose their `roots`."""
    name, found = variables(module).get("__name__"), {}
    roots = sorted({it for root in roots for it in (root, os.path.realpath(root))} - {"/"}, key=len)[::-1]
    for key, value in state(module).items():
        is_tuple = type(value) is tuple and len(value) <= _MEMBERS_MAX
        contents: Any = value if is_tuple else members(value, name)
        parts = [marshal.dumps(_digest(it, roots), 2) for it in (value, *contents)]
        # The order of a set, and of whatever was built from one, differs between processes.
        found[key] = zlib.crc32(b"".join(sorted(parts)))
    return found


def filled_caches(module: ModuleType) -> Iterator[str]:
    """Yields the names of the module's cached functions, methods and properties that hold a result."""
    name = variables(module).get("__name__")
    for value in state(module).values():
        kind = type(value)
        candidates: list[Any] = [value, *(variables(value).values() if issubclass(kind, type) else ())]
        filled = [it for it in candidates if type(it) is _CACHE and it.cache_info().currsize]
        lazy = (vars(kind).get(it) for it in tuple(variables(value)))
        filled += [it.func for it in lazy if type(it) is functools.cached_property]
        yield from (f"{name}.{it.__qualname__}" for it in filled if getattr(it, "__module__", None) == name)


def extensions(module: ModuleType, has_subclass_search: bool) -> set[str]:
    """Returns the modules that have registered handlers with this one, or subclassed its classes."""
    name, found = variables(module).get("__name__"), list[Any]()
    for value in state(module).values():
        if issubclass(type(value), type) and vars(value).get("__module__") == name:
            subclasses: list[Any] = [value] if has_subclass_search else []
            for each in subclasses:
                subclasses += type.__subclasses__(each)
            methods = (it for it in vars(value).values() if type(it) is functools.singledispatchmethod)
            found += [*subclasses, *(it for method in methods for it in method.dispatcher.registry.values())]
        elif type(value) is FunctionType and value.__module__ == name and "dispatch" in vars(value):
            found += vars(value).get("registry", {}).values()
    return {str(getattr(it, "__module__", name)) for it in found} - {name}
