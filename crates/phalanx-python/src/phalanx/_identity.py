"""Decides when calls are the same as those of another process, for the result cache and for named work."""

from __future__ import annotations

import dataclasses
import functools
import logging
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from ._fingerprint import Fingerprint
from ._unpickler import Classes
from ._wire import Buffer

if TYPE_CHECKING:
    from ._batches import Template
    from ._runtime import Archive

# Every other option counts, so a new one cannot cause a stale result.
_HARMLESS_OPTIONS = {"needs", "retries", "timeout", "priority", "max_running", "name"}


def installed_packages(modules: Sequence[str] = (), omitted: Sequence[str] = ()) -> list[str]:
    """Lists this interpreter's packages, except for those that `omitted` has as `name-version`.

    Workers run this function too, so it must not use any global.
    A worker also imports `modules`, so that it compares them with the client's even if all calls are cached.
    """
    import contextlib
    import glob
    import os
    import sys

    found = {f"python-{sys.version_info[:2]}"}
    # The metadata among a worker's own modules is part of a call's key.
    own_modules = "".join(sys.argv[:1]).replace("runtime.zip", "modules")
    for directory in filter(None, {*sys.path} - {own_modules}):
        for path in glob.glob(f"{glob.escape(directory)}/*.*-info"):
            name = os.path.basename(path).lower()
            if name.partition("-")[0] in ("phalanx", "pip", "setuptools", "uv", "wheel"):
                continue
            if name.rpartition(".")[0] in omitted:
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


@functools.lru_cache(maxsize=16)
def _read_runtime(archive: Archive) -> Fingerprint:
    """Returns the hash of the parts of a runtime that affect every call."""
    fingerprint = Fingerprint(installed_packages())
    for name, content in sorted(archive.base.items()):
        fingerprint.add(name)
        fingerprint.add_message(content) if name.endswith(".pickle") else fingerprint.add(content)
    return fingerprint


class Identity:
    """The hash of a template: its code, its environment, and the options that can affect a result."""

    def __init__(self, template: Template) -> None:
        self._archive = template.runtime
        runtime = _read_runtime(template.runtime)
        options = {name: it for name, it in vars(template.options).items() if name not in _HARMLESS_OPTIONS}
        names = {it.name for it in dataclasses.fields(template) if it.compare}
        others = [getattr(template, name) for name in sorted(names - {"options", "runtime", "function"})]
        function = Fingerprint()
        if template.function is not None:
            function.add_message(template.function, template.blobs)
        self._parts = {
            "the installed packages, the initializer or the version of phalanx": runtime.hex(),
            "the options": Fingerprint(options, others).hex(),
            "the function or a global that it uses": function.hex(),
        }

        function.references.update(runtime.references)
        self._parts |= self._reached(function)
        self.classes = runtime.classes | function.classes
        self._unchecked_paths = runtime.paths | function.paths
        self._has_warned = False
        self.hex = Fingerprint(self._parts).hex()

    def begin(self) -> Fingerprint:
        """Returns a fingerprint to which calls can be added."""
        fingerprint = Fingerprint()
        fingerprint.classes.update(self.classes)
        return fingerprint

    def key(self, item: Sequence[Buffer]) -> tuple[str, Classes]:
        """Returns an item's key in the result cache, and the classes that its result may have."""
        fingerprint = self.begin()
        fingerprint.add_message(b"".join(item), getattr(item, "blobs", ()))
        self._warn_of_plain_paths(fingerprint.paths)

        classes = fingerprint.classes
        if len({(it.__module__, it.__qualname__) for it in classes.values()}) < len(classes):
            # Another process could not distinguish these classes in the result.
            fingerprint.add(sorted(classes))
        return self.finish(fingerprint), Classes(classes)

    def _warn_of_plain_paths(self, paths: set[str]) -> None:
        paths, self._unchecked_paths = paths | self._unchecked_paths, set()
        if not self._has_warned and (files := sorted(filter(os.path.isfile, paths))):
            self._has_warned = True
            logging.getLogger("phalanx").warning(
                "phalanx: the cache does not notice changes to the file %s: pass it as a phalanx.InputPath, "
                "or as an OutputPath if the call writes it",
                files[0],
            )

    def _reached(self, fingerprint: Fingerprint) -> dict[str, str]:
        """Returns the hashes of the caller's modules and of the packages that some messages can import."""
        hashes, found = self._archive.modules.reached(fingerprint.references)
        pins = self._archive.packages.reachable(None if found.is_dynamic else found.modules | found.words)
        modules = {f"the module {name}": it for name, it in sorted(hashes.items())}
        return modules | {f"the requirement {it}": "" for it in pins}

    def parts(self, calls: Fingerprint) -> dict[str, str]:
        """Returns what `finish` would hash, with a description of each part."""
        return self._parts | self._reached(calls) | {"the calls' arguments or code": calls.hex()}

    def finish(self, calls: Fingerprint) -> str:
        return Fingerprint(self.parts(calls)).hex()
