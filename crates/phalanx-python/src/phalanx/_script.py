"""Makes the functions and classes of a script behave on a worker as they do in a forked process.

They share the globals of the worker's `__main__`, where `pickle` and `multiprocessing` can find them. Each
call sets the globals that it uses to the client's values, and deletes those that earlier calls have brought.
This module runs on both ends.
"""

from __future__ import annotations

import contextvars
import dis
import functools
import operator
import os
import re
import struct
import sys
import threading
import typing
import weakref
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _wire

CachedFunction = type(functools.cache(abs))

Variable = tuple[object, str]
"""A class or `main`, and the name of one of its attributes."""

main = ModuleType("__main__")

pinned: set[Variable] = set()
"""The variables that the initializer has changed, which calls do not overwrite."""

assigned: set[Variable] = set()
"""The variables that the current call has brought, which its shared values do not overwrite."""

brought: set[str] = set()
"""The globals that the current call or its shared values have brought."""

lasting: set[str] = set()
"""The globals that the initializer's objects use. Every call brings them, and none deletes them."""

# The attributes of each class, and of `main`, that the client has sent.
_received: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()

_loaded_globals = cloudpickle.cloudpickle._extract_code_globals
_is_in_shared_value = False
_caches: dict[str, tuple[bytes, Any]] = {}
_DISPATCH_CODE = functools.singledispatch(abs).__code__  # type: ignore[attr-defined]
_LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}


class Reduction:
    """Pickles as `function(*args)`, so that the result can be the callable of another reduction."""

    def __init__(self, function: Callable[..., Any], *args: object, state: object = None) -> None:
        self.reduced = function, args, state

    def __call__(self) -> None:
        raise TypeError("a reduction can only be pickled")

    def __reduce__(self) -> Any:
        return self.reduced


def renew(variables: dict[str, Any]) -> None:
    """Gives the receiving process its own locks and similar objects, as it would have after a fork."""
    for name, value in variables.items():
        if type(value) in _LOCKS:
            variables[name] = Reduction(_LOCKS[type(value)])
        elif type(value) is threading.local:
            variables[name] = Reduction(threading.local, state=vars(value))
        elif type(value) is contextvars.ContextVar:
            default = {}
            with suppress(LookupError):
                default["default"] = value.get()
            variables[name] = Reduction(functools.partial(contextvars.ContextVar, **default), value.name)
        elif type(value) in (weakref.WeakKeyDictionary, weakref.WeakValueDictionary):
            variables[name] = Reduction(type(value), dict(value))


class Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    """Also pickles the objects of a script that cloudpickle refuses, or refers to by name."""

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if kind is struct.Struct:
            return kind, (obj.format,)
        if kind is functools.cached_property:
            return kind, (obj.func,), {"attrname": obj.attrname}
        if (kind is CachedFunction or kind is typing.NewType) and not _is_importable(obj):
            state = {name: it for name, it in vars(obj).items() if name != "cache_parameters"}
            if kind is CachedFunction:
                return self.cache_decorator(obj), (obj.__wrapped__,), state
            return kind, (obj.__name__, obj.__supertype__), state
        if kind is FunctionType and obj.__code__ is _DISPATCH_CODE and not _is_importable(obj):
            # Loading the state registers the implementations.
            steps = [Reduction(operator.methodcaller("register", *it), obj) for it in obj.registry.items()]
            return functools.singledispatch, (obj.__wrapped__,), {"_implementations": steps}
        reduced = super().reducer_override(obj)
        if has_setter(obj, reduced) and obj.__module__ == "__main__":
            attributes, slots = reduced[2]
            if kind is FunctionType:
                quoted = [] if type(self) is _ProbePickler else _sendable_quoted_globals(obj, obj.__code__)
                slots["__globals__"].update((name, obj.__globals__[name]) for name in quoted)
                renew(slots["__globals__"])
            else:
                renew(attributes)
                # `pickle` finds a nested class by this name, which cloudpickle drops.
                attributes["__qualname__"] = obj.__qualname__
        return reduced

    def cache_decorator(self, cached: Any) -> Reduction:
        return Reduction(functools.lru_cache, *cached.cache_parameters().values())


class _ProbePickler(Pickler):
    """Tests whether the client's pickler would accept a value."""

    def reducer_override(self, obj: Any) -> Any:
        is_replaced = type(obj).__name__ in ("SharedValue", "Future")
        return (int, ()) if is_replaced else super().reducer_override(obj)


def _is_importable(obj: object) -> bool:
    return cloudpickle.cloudpickle._lookup_module_and_qualname(obj) is not None


def has_setter(obj: object, reduced: Any) -> bool:
    """Returns whether cloudpickle has reduced a function or a class by value."""
    return type(reduced) is tuple and len(reduced) == 6 and isinstance(obj, (type, FunctionType))


@functools.lru_cache(maxsize=1024)
def quoted_globals(code: CodeType) -> frozenset[str]:
    """Returns the names in strings that code may look up, as in `eval("rate")` or `query("x > @rate")`."""
    names, texts = set[str](), list[str]()
    pending = [code]
    for each in pending:
        names.update(each.co_names)
        texts += (it for it in each.co_consts if type(it) is str)
        pending += (it for it in each.co_consts if type(it) is CodeType)

    evaluates = not {"eval", "exec", "globals"}.isdisjoint(_loaded_globals(code))
    if not evaluates and names.isdisjoint(("eval", "query")):
        return frozenset()
    words = re.findall(r"(?<![\w.])[^\W\d]\w*" if evaluates else r"(?<=@)\w+", " ".join(texts))
    return frozenset(it for it in words if not it.startswith("__"))


def _sendable_quoted_globals(function: FunctionType, code: CodeType) -> list[str]:
    """A word in a string may only look like a name, so an unpicklable value is no error."""
    names = sorted(quoted_globals(code) & function.__globals__.keys())
    for name in [*names]:
        try:
            _wire.dump(function.__globals__[name], _ProbePickler)
        except Exception:  # noqa: BLE001
            names.remove(name)
    return names


def used_globals(function: FunctionType, code: CodeType) -> list[str]:
    """Returns the globals that `code` uses, which is that of the function or nested in it."""
    return [*_loaded_globals(code), *_sendable_quoted_globals(function, code)]


@functools.lru_cache(maxsize=1024)
def stored_globals(code: CodeType) -> frozenset[str]:
    """Returns the globals that some code assigns to."""
    names = frozenset(it.argval for it in dis.get_instructions(code) if it.opname == "STORE_GLOBAL")
    return names.union(*(stored_globals(it) for it in code.co_consts if type(it) is CodeType))


def namespace(attributes: dict[str, Any]) -> dict[str, Any]:
    """Returns the globals for a function of the script."""
    if sys.modules["__main__"] is not main:
        sys.modules["__main__"] = sys.modules["__mp_main__"] = main
        _support_spawning()
    vars(main).update(attributes)
    return vars(main)


@contextmanager
def loading_shared_value() -> Iterator[None]:
    """A shared value was pickled before the call, so the globals that it carries may be out of date."""
    global _is_in_shared_value
    was_inside, _is_in_shared_value = _is_in_shared_value, True
    try:
        yield
    finally:
        _is_in_shared_value = was_inside


def _assignable(owner: object, values: dict[str, Any]) -> dict[str, Any]:
    values = {name: it for name, it in values.items() if (owner, name) not in pinned}
    _received.setdefault(owner, set()).update(values)
    if owner is main:
        brought.update(values)
    if _is_in_shared_value:
        return {name: it for name, it in values.items() if (owner, name) not in assigned}
    assigned.update((owner, name) for name in values)
    return values


def _delete(owner: object, names: Iterable[str], sent: dict[str, Any]) -> None:
    """Deletes those of `names` that the client has sent earlier, but no longer has."""
    deleted = _received.get(owner, set()).intersection(names).difference(sent)
    for name in () if _is_in_shared_value else _assignable(owner, dict.fromkeys(deleted)):
        with suppress(AttributeError):
            delattr(owner, name)


def values_of(names: Iterable[str]) -> dict[str, object]:
    """Returns those of the globals that exist."""
    return {name: vars(main)[name] for name in names if name in vars(main)}


def begin_call() -> None:
    assigned.clear()
    brought.clear()


def drop_leftovers() -> None:
    """Deletes the globals that only earlier calls have brought, so that no code reads their old values."""
    received = _received.get(main, set())
    for name in received - brought - lasting:
        received.remove(name)
        if (main, name) not in pinned:
            vars(main).pop(name, None)


def set_state(obj: Any, state: tuple[dict[str, Any], dict[str, Any], bool]) -> None:
    """Replaces cloudpickle's state setters for the functions and classes of the script."""
    attributes, slots, is_global = state
    if isinstance(obj, type):
        if _is_in_shared_value and (obj, "__qualname__") in assigned:
            return
        _delete(obj, _received.get(obj, ()), attributes)
        cloudpickle.cloudpickle._class_setstate(obj, (_assignable(obj, attributes), slots))
    else:
        names = [*_loaded_globals(obj.__code__), *quoted_globals(obj.__code__)]
        _delete(main, names, slots["__globals__"])
        slots["__globals__"] = _assignable(main, slots["__globals__"])
        cloudpickle.cloudpickle._function_setstate(obj, (attributes, slots))
    if is_global:
        namespace(_assignable(main, {obj.__name__: obj}))


def refresh(value: object, state: tuple[list[str], dict[str, Any], list[type]]) -> None:
    """Sets the globals that the code of a long-lived value uses. `state` has also updated its classes."""
    names, values, _ = state
    _delete(main, names, values)
    namespace(_assignable(main, values))


def lasting_cache(version: bytes, name: str, decorate: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Returns a decorator that keeps a cached function between calls, until its `version` changes."""

    def reuse(function: Any) -> Any:
        if name not in _caches or _caches[name][0] != version:
            _caches[name] = version, decorate(function)
        return _caches[name][1]

    # The version in a shared value does not follow the globals.
    return decorate if _is_in_shared_value else reuse


def _support_spawning() -> None:
    """Makes the processes that `multiprocessing` spawns load `main` instead of the client's script."""
    from multiprocessing import spawn

    prepare, directory = spawn.get_preparation_data, os.path.dirname(sys.argv[0])
    spawn.get_preparation_data = lambda name: {**prepare(name), "init_main_from_path": _save_main(directory)}


def _save_main(directory: str) -> str:
    """Returns the path of a script that restores the picklable globals of `main`."""
    variables = {}
    for name, value in list(vars(main).items()):
        with suppress(Exception):
            if not name.startswith("__") and _wire.dump(value, Pickler):
                variables[name] = value
    path = f"{directory}/main-{threading.get_native_id()}.pickle"
    with open(f"{path}.new", "w+b") as file:
        Pickler(file, protocol=5).dump(variables)
        file.seek(0)
        # A fork server does not run a script with the same path again.
        script = f"{path}-{zlib.crc32(file.read())}.py"
    os.replace(f"{path}.new", path)
    with suppress(FileExistsError), open(script, "x", encoding="utf-8") as text:
        text.write(f"with open({path!r}, 'rb') as __f: globals().update(__import__('pickle').load(__f))")
    return script
