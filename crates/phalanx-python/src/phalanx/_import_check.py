"""Compares the modules that a worker has imported with those of the client."""

from __future__ import annotations

import marshal
import os
import sys
from collections.abc import Callable, Iterable
from types import ModuleType

from . import _import_hook
from ._digest import Globals


def warning(module: str, names: Iterable[str], cause: str) -> str:
    listed = ", ".join(f"{module}.{it}" for it in sorted(names))
    return (
        f"calls do not get this process's value of {listed}, because {cause}: pass the value as an argument, "
        f"set it in the executor's initializer or, after an edit, reload {module}"
    )


class ImportCheck:
    """`expected` is the archive's file `globals`. An empty digest there matches any value."""

    def __init__(self, expected: bytes) -> None:
        version, self._own, self._modules = marshal.loads(expected)
        # Another patch release may compile the same source to other bytecode.
        self._hashes = 2 if version == sys.hexversion else 1
        self._suspects: list[tuple[Globals, set[str]]] = []
        _import_hook.install(lambda spec: spec.name in self._modules, self._observe)

    def _observe(self, module: ModuleType) -> Callable[[], None]:
        scope = Globals(module, self._own, self._modules[module.__name__][0])
        return lambda: self._suspects.append((scope, self._differences(scope)))

    def _differences(self, scope: Globals) -> set[str]:
        ours, theirs, count = scope.digests(), self._modules[scope.name][1], self._hashes
        names = (it for it in ours | theirs if theirs.get(it) != "")
        return {it for it in names if ours.get(it, "").split()[:count] != theirs.get(it, "").split()[:count]}

    def report(self) -> None:
        """Warns of the differences that neither the initializer nor a further import has removed."""
        while self._suspects:
            scope, names = self._suspects.pop()
            if names and scope.name in sys.modules and (names := names & self._differences(scope)):
                text = warning(scope.name, names, "a worker's import gives another one")
                os.write(2, f"phalanx: warning: {text}\n".encode())
