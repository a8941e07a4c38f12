"""Completes the modules that a worker has imported, and compares them with those of the client."""

from __future__ import annotations

import marshal
import os
import sys
from collections.abc import Callable, Iterable
from types import ModuleType

from . import _globals, _import_hook, _wire


def warning(module: str, names: Iterable[str], cause: str) -> str:
    listed = ", ".join(f"{module}.{it}" for it in sorted(names))
    return (
        f"calls do not get this process's value of {listed}, because {cause}: pass the value as an argument, "
        f"set it in the executor's initializer or, after an edit, reload {module}"
    )


class ImportCheck:
    """`expected` is the archive's file `globals`. A digest of `None` there matches any value."""

    def __init__(self, expected: bytes) -> None:
        self._modules, self._extensions = marshal.loads(expected)
        self._suspects: list[tuple[ModuleType, set[str]]] = []
        names = self._modules.keys() | self._extensions.keys()
        _import_hook.install(lambda it: it.name in names or it.origin in _import_hook.sources, self._observe)

    def _observe(self, module: ModuleType) -> Callable[[], None]:
        def finish() -> None:
            self._suspects.append((module, self._differences(module)))
            # A module whose import has failed is about to be removed.
            if sys.exc_info()[1] is handled:
                self._import_extensions(module)

        handled = sys.exc_info()[1]
        return finish

    def _import_extensions(self, module: ModuleType) -> None:
        package, _, name = module.__name__.rpartition(".")
        for extension in self._extensions.get(module.__name__, ()):
            # The import of the module itself would do this only afterwards.
            if package in sys.modules:
                vars(sys.modules[package]).setdefault(name, module)
            try:
                __import__(extension)
            except Exception as error:  # noqa: BLE001
                text = f"calls lack what {extension} adds to {module.__name__}: {_wire.summary(error)}"
                os.write(2, f"phalanx: warning: {text}\n".encode())

    def _differences(self, module: ModuleType) -> set[str]:
        if module.__name__ not in self._modules:
            return set()
        root, theirs = self._modules[module.__name__]
        ours = _globals.digests(module, [root, _globals.import_root(module)])
        return {it for it in ours | theirs if theirs.get(it, 0) not in (None, ours.get(it))}

    def report(self) -> None:
        """Warns of the differences that neither the initializer nor a further import has removed."""
        while self._suspects:
            module, names = self._suspects.pop()
            if names and module.__name__ in sys.modules and (names := names & self._differences(module)):
                text = warning(module.__name__, names, "a worker's import gives another one")
                os.write(2, f"phalanx: warning: {text}\n".encode())
