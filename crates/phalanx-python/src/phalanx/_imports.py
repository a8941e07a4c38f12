"""Finds the top-level modules that the caller's code refers to, without importing any."""

from __future__ import annotations

import contextlib
import dis
import functools
import importlib.util
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

from ._unpickler import _is_own_file

_STATEMENT = re.compile(r"(?m)^[ \t]*(?:from +(\w+)[\w.]* +import\b|import +([\w., ]+))")

pickled: set[str] = set()
"""The modules to which this process's pickles have referred."""


def note(obj: object) -> None:
    """Records the modules that a worker needs for an object that is being pickled."""
    if type(obj) is CodeType:
        _note_code(obj)
    elif isinstance(obj, ModuleType):
        pickled.add(obj.__name__)
    else:
        name = getattr(obj, "__module__", None) or type(obj).__module__
        if type(name) is str and not name.startswith("phalanx."):
            pickled.add(name)


@functools.lru_cache(1024)
def _note_code(code: CodeType) -> None:
    pickled.update(it.argval for it in dis.get_instructions(code) if it.opname == "IMPORT_NAME")
    for constant in code.co_consts:
        if type(constant) is CodeType:
            _note_code(constant)


def in_source(source: bytes) -> Iterator[str]:
    for module, modules in _STATEMENT.findall(source.decode(errors="replace")):
        yield from [module] if module else re.findall(r"(?:^|,) *(\w+)", modules)


def script() -> Path | None:
    """Returns the file of `__main__`, unless that is an installed tool such as pytest."""
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    return Path(file) if file and _is_own_file(file) and Path(file).is_file() else None


@functools.cache
def script_source() -> bytes:
    path = script()
    return path.read_bytes() if path else b""


def in_main() -> set[str]:
    """Returns the modules that the script or notebook imports, except for this package."""
    main = vars(sys.modules["__main__"]).copy()
    names = set(in_source(script_source()))
    if names or "__file__" not in main:
        names.update(it.__name__ for it in main.values() if type(it) is ModuleType)
        names.update(str(it.__module__) for it in main.values() if issubclass(type(it), type | FunctionType))
    return {name.partition(".")[0] for name in names} - {"phalanx"}


def locate(name: str) -> list[Path]:
    """Returns the file or the directories of a top-level module outside the standard library, if any."""
    if name not in ("__main__", "__mp_main__", "cloudpickle"):
        with contextlib.suppress(ImportError, ValueError):
            if spec := importlib.util.find_spec(name):
                paths = spec.submodule_search_locations or [spec.origin or ""] * spec.has_location
                if name in sys.stdlib_module_names and not all(map(_is_own_file, paths)):
                    return []
                return [Path(path).absolute() for path in paths if path and Path(path).exists()]
    return []
