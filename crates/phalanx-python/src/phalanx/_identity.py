"""Decides when calls are the same as those of another process, for the result cache and for named work."""

from __future__ import annotations

import dataclasses
import functools
import io
import zipfile
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from ._fingerprint import Fingerprint
from ._unpickler import SHIPPED_PACKAGE, Classes
from ._wire import Buffer

if TYPE_CHECKING:
    from ._batches import Template
    from ._runtime import Archive

# Every other option counts, so a new one cannot cause a stale result.
_HARMLESS_OPTIONS = {"needs", "retries", "timeout", "priority", "max_running", "name", "notify", "refresh"}

# The number in `format` stands for the code that runs calls on a worker. Raise it only if a change of that
# code can change a result, because no earlier cached result or named work is recognized afterwards.
_FORMAT = {"format": b"1"}

_RUNTIME_PART = "the installed packages, the initializer or the version of phalanx"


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


def _hash_runtime(files: Mapping[str, bytes]) -> Fingerprint:
    fingerprint = Fingerprint(installed_packages())
    for name, content in sorted(files.items()):
        fingerprint.add(name)
        fingerprint.add_message(content) if name.endswith(".pickle") else fingerprint.add(content)
    return fingerprint


@functools.lru_cache(maxsize=16)
def _read_runtime(archive: Archive) -> Fingerprint:
    """Returns the hash of the parts of a runtime that affect every call."""
    return _hash_runtime({**_FORMAT, **archive.base})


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
            _RUNTIME_PART: runtime.hex(),
            "the options": Fingerprint(options, others).hex(),
            "the function or a global that it uses": function.hex(),
        }

        function.references.update(runtime.references)
        self._parts |= self._reached(function)
        self.classes = runtime.classes | function.classes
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

        classes = fingerprint.classes
        if len({(it.__module__, it.__qualname__) for it in classes.values()}) < len(classes):
            # Another process could not distinguish these classes in the result.
            fingerprint.add(sorted(classes))
        return self.finish(fingerprint), Classes(classes)

    def _reached(self, fingerprint: Fingerprint) -> dict[str, str]:
        """Returns the hashes of the caller's modules and of the packages that some messages can import."""
        hashes, found = self._archive.modules.reached(fingerprint.references)
        pins = self._archive.packages.reachable(None if found.is_dynamic else found.modules | found.words)
        modules = {f"the module {name}": it for name, it in sorted(hashes.items())}
        return modules | {f"the requirement {it}": "" for it in pins}

    def parts(self, calls: Fingerprint) -> dict[str, str]:
        """Returns what `finish` would hash, with a description of each part."""
        return self._parts | self._reached(calls) | {"the calls' arguments or code": calls.hex()}

    def parts_of_0_1_15(self, calls: Fingerprint, runtime: Buffer) -> dict[str, str]:
        """Like `parts`, as version 0.1.15 has computed them.

        It hashed its own code, which is in a batch's `runtime`.
        """
        with zipfile.ZipFile(io.BytesIO(runtime)) as archive:
            names = (
                it for it in archive.namelist() if it.startswith((f"{SHIPPED_PACKAGE}/", "cloudpickle/"))
            )
            code = {name: archive.read(name) for name in names}
        return self.parts(calls) | {_RUNTIME_PART: _hash_runtime({**code, **self._archive.base}).hex()}

    def finish(self, calls: Fingerprint) -> str:
        return Fingerprint(self.parts(calls)).hex()
