"""Decides when calls are the same as those of another process, for the result cache and for named work."""

from __future__ import annotations

import dataclasses
import functools
import importlib.util
import io
import re
import zipfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from ._fingerprint import Fingerprint, imports_of
from ._unpickler import Classes, _is_own_file
from ._wire import Buffer

if TYPE_CHECKING:
    from ._batches import Template

# Every other option counts, so a new one cannot cause a stale result.
_HARMLESS_OPTIONS = {"needs", "retries", "timeout", "priority", "max_running", "name"}


def installed_packages(*modules: str) -> list[str]:
    """Lists this interpreter's packages. Workers run this function too, so it must not use any global.

    A worker also imports `modules`, so that it compares them with the client's even if all calls are cached.
    """
    import contextlib
    import glob
    import os
    import sys

    found = {f"python-{sys.version_info[:2]}"}
    for directory in filter(None, sys.path):
        for path in glob.glob(f"{glob.escape(directory)}/*.*-info"):
            name = os.path.basename(path).lower()
            if name.partition("-")[0] in ("phalanx", "pip", "setuptools", "uv", "wheel"):
                continue
            found.add(name)
            # A package that does not come from an index can change without a new version.
            if all(os.path.exists(f"{path}/{file}") for file in ("direct_url.json", "RECORD")):
                with open(f"{path}/RECORD", errors="replace") as lines:
                    hashed = (it for it in lines if ",sha256=" in it and not it.startswith(".."))
                    found.update(it.strip() for it in hashed if ".dist-info/" not in it)
    for module in modules:
        with contextlib.suppress(Exception):
            __import__(module)
    return sorted(found)


class _OwnModules(dict[str, tuple[str, set[str]] | None]):
    """The hash and the imports of each top-level module, or `None` unless it is the caller's own.

    A worker may import a module that was never uploaded, from a shared file system.
    """

    def __missing__(self, name: str) -> tuple[str, set[str]] | None:
        spec = None
        with suppress(ImportError, ValueError):
            spec = None if name == "__main__" else importlib.util.find_spec(name)
        roots = spec and (spec.submodule_search_locations or [spec.origin or ""] * spec.has_location)
        own = [Path(root) for root in roots or () if root and _is_own_file(root)]
        fingerprint = Fingerprint()
        for root in own:
            for path in sorted(root.rglob("*.py")) + sorted(root.rglob("*.so")) if root.is_dir() else [root]:
                with suppress(OSError, SyntaxError, ValueError):
                    fingerprint.add((str(path.relative_to(root)), source := path.read_bytes()))
                    fingerprint.modules |= imports_of(compile(source, path, "exec"))
        return self.setdefault(name, (fingerprint.hex(), fingerprint.modules) if own else None)


@functools.lru_cache(maxsize=16)
def _read_runtime(archive: bytes) -> tuple[Fingerprint, _OwnModules]:
    """Returns the hash of a runtime. Like its interpreters, a runtime reads each of the modules once."""
    fingerprint = Fingerprint(installed_packages())
    with zipfile.ZipFile(io.BytesIO(archive)) as files:
        # The client's globals only cause warnings.
        for name in sorted({*files.namelist()} - {"globals"}):
            fingerprint.add(name)
            content = files.read(name)
            if name.endswith(".pickle") and "/" not in name:
                fingerprint.add_message(content)
            else:
                fingerprint.add(
                    re.sub(rb"# Executor \w+", b"", content) if name == "__main__.py" else content
                )
    return fingerprint, _OwnModules()


class Identity:
    """The hash of a template: its code, its environment, and the options that can affect a result."""

    def __init__(self, template: Template) -> None:
        runtime, self._own_modules = _read_runtime(template.runtime)
        options = {name: it for name, it in vars(template.options).items() if name not in _HARMLESS_OPTIONS}
        names = {it.name for it in dataclasses.fields(template) if it.compare}
        others = [getattr(template, name) for name in sorted(names - {"options", "runtime", "function"})]
        fingerprint = Fingerprint(runtime.hex(), options, others)
        if template.function is not None:
            fingerprint.add_message(template.function, template.blobs)
        fingerprint.modules |= runtime.modules
        self.classes = runtime.classes | fingerprint.classes
        self.hex = self.finish(fingerprint)

    def begin(self) -> Fingerprint:
        """Returns a fingerprint to which calls can be added."""
        fingerprint = Fingerprint(self.hex)
        fingerprint.classes.update(self.classes)
        return fingerprint

    def key(self, item: Sequence[Buffer]) -> tuple[str, Classes]:
        """Returns an item's key in the result cache, and the classes that its result may have."""
        fingerprint = self.begin()
        fingerprint.add_message(b"".join(item), getattr(item, "blobs", ()))
        classes = fingerprint.classes
        if len({(it.__module__, it.__qualname__) for it in classes.values()}) < len(classes):
            # Another process could not distinguish these classes in the result.
            fingerprint.add(sorted(classes))
        return self.finish(fingerprint), Classes(classes)

    def finish(self, fingerprint: Fingerprint) -> str:
        """Adds the caller's modules that the calls can import, and returns the hash."""
        pending, hashes = set(fingerprint.modules), dict[str, str]()
        while pending:
            name = pending.pop().partition(".")[0]
            if name and name not in hashes and (module := self._own_modules[name]):
                hashes[name] = module[0]
                pending |= module[1]
        fingerprint.add(sorted(hashes.items()))
        return fingerprint.hex()
