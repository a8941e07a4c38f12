"""Finds the caller's modules that some code can reach, so that edits to the others keep its results valid."""

from __future__ import annotations

import functools
import importlib.util
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from . import _snapshots
from ._fingerprint import Fingerprint, References
from ._unpickler import _is_own_file


class OwnModules:
    """The caller's top-level modules. `uploaded` has the files of those that workers get, by their paths."""

    def __init__(
        self,
        uploaded: Mapping[str, Mapping[str, bytes]],
        explicit: Iterable[str],
        extensions: Mapping[str, Sequence[str]],
    ) -> None:
        self._uploaded = uploaded
        self._extensions = extensions
        # A module is often uploaded by hand because it is imported by a computed name.
        self._explicit = set(explicit)
        self._known: dict[str, tuple[str, References] | None] = {}

    def reached(self, start: References) -> tuple[dict[str, str], References]:
        """Returns the hash of each module that `start` leads to, and the references of them all."""
        found, hashes, visited = References(), dict[str, str](), set[str]()
        found.update(start)
        while pending := self._candidates(found) - visited:
            visited |= pending
            for name in pending:
                if module := self._read(name):
                    hashes[name] = module[0]
                    found.update(module[1])
        return hashes, found

    def _candidates(self, found: References) -> set[str]:
        names = {it.partition(".")[0] for it in found.modules} - {""}
        named = self._uploaded.keys() if found.is_dynamic else self._uploaded.keys() & found.words
        return names | named | self._explicit

    def _read(self, name: str) -> tuple[str, References] | None:
        if name == "phalanx":
            # The package's version is part of every key, and it imports none of the caller's modules.
            return None
        if name not in self._known:
            files = [*self._uploaded[name].items()] if name in self._uploaded else _files_on_disk(name)
            extended = sorted(it for it in self._extensions if it.partition(".")[0] == name)
            extensions = [each for it in extended for each in self._extensions[it]]
            fingerprint = Fingerprint(sorted(files), extensions)
            fingerprint.references.modules.update(extensions)
            for path, content in files:
                with suppress(SyntaxError, ValueError):
                    if path.endswith(".py"):
                        fingerprint.references.add_code(compile(content, path, "exec", dont_inherit=True))
            # Compiled code can import anything.
            fingerprint.references.is_dynamic |= any(path.endswith(".so") for path, _ in files)
            self._known[name] = (fingerprint.hex(), fingerprint.references) if files else None
        return self._known[name]


@functools.lru_cache(maxsize=64)
def _installed_names(directory: Path) -> frozenset[str]:
    """Returns the top-level files and directories of the packages that `pip --target` has put somewhere."""
    names = set[str]()
    for record in directory.glob("*.dist-info/RECORD"):
        with suppress(OSError):
            names.update(re.findall(r"(?m)^[^/,]+", record.read_text(errors="replace")))
    return frozenset(names)


def _files_on_disk(name: str) -> list[tuple[str, bytes]]:
    """Returns the code of an own module that is not uploaded. A worker may import it from a shared disk."""
    spec = None
    with suppress(ImportError, ValueError):
        spec = None if name == "__main__" else importlib.util.find_spec(name)
    roots = spec and (spec.submodule_search_locations or [spec.origin or ""] * spec.has_location)

    files = []
    for root in (Path(it).absolute() for it in roots or () if it and _is_own_file(it)):
        if root.name in _installed_names(root.parent):
            continue
        for path in sorted(root.rglob("*.py")) + sorted(root.rglob("*.so")) if root.is_dir() else [root]:
            relative = str(path.relative_to(root.parent))
            with suppress(OSError):
                files.append((relative, path.read_bytes()))
                # An interpreter may have imported either version, so no other process may reuse the result.
                module = relative.removesuffix(".py").replace(os.sep, ".").removesuffix(".__init__")
                if _snapshots.imported_source(module, path) not in (None, files[-1][1]):
                    files.append(("edited", os.urandom(16)))
    return files
