"""Runs an executor's initializer on a worker, and pins the variables of the script that it changes."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from types import FunctionType, ModuleType
from typing import Any

from . import _script, _wire


class _ShallowPickler(_script.Pickler):
    """Stops at code, whose variables are compared separately."""

    def reducer_override(self, obj: Any) -> Any:
        if obj is not int and isinstance(obj, type | FunctionType | ModuleType):
            return int, (id(obj),)
        return super().reducer_override(obj)


def _version(value: object) -> object:
    """Returns something that changes with a value. An unpicklable value always counts as changed."""
    digest = hashlib.sha256()
    try:
        pieces, buffers = _wire.dump(vars(value) if type(value) is FunctionType else value, _ShallowPickler)
    except Exception:  # noqa: BLE001
        return object()
    for part in (*pieces, *buffers):
        digest.update(part)
    return digest.digest()


def _variables() -> dict[_script.Variable, object]:
    owners = [_script.main, *(it for it in _wire.CLASSES.values() if isinstance(it, type))]
    return {(it, name): value for it in owners for name, value in vars(it).items() if name[:2] != "__"}


def initialize(
    function: Callable[..., object], args: Sequence[object], finish: Callable[[object], object]
) -> None:
    """`finish` takes the function's result, and runs it if it is a coroutine."""
    before = {variable: (value, _version(value)) for variable, value in _variables().items()}
    finish(function(*args))
    for variable, value in _variables().items():
        if (
            variable not in before
            or before[variable][0] is not value
            or before[variable][1] != _version(value)
        ):
            _script.pinned.add(variable)
    # An assignment counts even if the variable already had that value, as in `count = 0`.
    if type(function) is FunctionType and function.__globals__ is vars(_script.main):
        _script.pinned.update((_script.main, name) for name in _script.stored_globals(function.__code__))
