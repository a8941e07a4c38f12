"""Observes the imports of the caller's modules. This module runs on both ends."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType
from typing import Any

Observer = Callable[[ModuleType], Callable[[], object]]
"""Runs before a module's code. Its result runs at the end of the outermost import."""

_pending: list[Callable[[], object]] = []

sources: dict[str, bytes] = {}
"""On a worker that shares the client's disk: the sources that replace the files at these paths."""


class Loader(SourceFileLoader):
    observe: Observer

    def exec_module(self, module: ModuleType) -> None:
        # The module keeps no trace of the hook.
        if (spec := getattr(module, "__spec__", None)) and spec.loader is self:
            spec.loader = vars(module)["__loader__"] = SourceFileLoader(self.name, self.path)

        is_outermost = not _pending
        with suppress(OSError, AttributeError):
            _pending.append(self.observe(module))
        try:
            super().exec_module(module)
        finally:
            # The modules of one import statement may fill each other's registries.
            with suppress(IndexError):
                while is_outermost:
                    _pending.pop()()

    # A warning's `stacklevel` skips the frames of such a file, like those of the standard loader.
    exec_module.__code__ = exec_module.__code__.replace(co_filename="<phalanx importlib._bootstrap>")

    def get_code(self, fullname: str) -> CodeType | None:
        if (source := sources.get(self.path)) is None:
            return super().get_code(fullname)
        return compile(source, self.path, "exec", dont_inherit=True)


class _Finder:
    def __init__(self, is_observed: Callable[[ModuleSpec], bool], observe: Observer) -> None:
        self._is_observed, self._observe = is_observed, observe
        self._thread = threading.local()

    def _selects(self, spec: ModuleSpec) -> bool:
        # A finalizer, a signal handler or a patched function can import while the predicate runs.
        if getattr(self._thread, "is_selecting", False):
            return False

        self._thread.is_selecting = True
        try:
            return self._is_observed(spec)
        finally:
            self._thread.is_selecting = False

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                if type(spec.loader) is SourceFileLoader and self._selects(spec):
                    spec.loader = loader = Loader(spec.loader.name, spec.loader.path)
                    loader.observe = self._observe
                return spec
        return None


def install(is_observed: Callable[[ModuleSpec], bool], observe: Observer) -> None:
    """Adds the hook. `is_observed` must not import, because any module may be partly initialized."""
    if PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder(is_observed, observe))
