"""The code with which an executor's interpreters start: the main loop, cloudpickle and own modules."""

from __future__ import annotations

import io
import itertools
import logging
import os
import sys
import threading
import time
import zipfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _imports, _snapshots, _unpickler
from ._environment import Environment
from ._wire import Buffer

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The version that a worker must have, because pickled functions contain bytecode."""

_SHIPPED = ("_initializer.py", "_packages.py", "_script.py", "_values.py", "_wire.py", "_worker.py")

_UPLOAD_BYTES_MAX = 256 << 20
# The limits on a package that is uploaded automatically.
_OWN_BYTES_MAX = 16 << 20
_OWN_FILES_MAX = 10_000

# A burst of calls spends this many seconds on checking modules for changes, and then this share of its time.
_WATCH_TIME = 0.05
_WATCH_SHARE = 0.02

# The agent has checked the version at its own start, but the interpreter may have been upgraded since.
_MAIN = """\
# Executor {token}
import sys
version = "%d.%d" % sys.version_info[:2]
if version != "{version}":
    sys.exit("the worker runs Python %s, but the client runs Python {version}" % version)
from {package}._packages import check
check{packages!r}
from {package}._worker import main
main({has_modules})
"""

_logger = logging.getLogger("phalanx")


class Archive(bytes):
    """The bytes of `runtime.zip`. They determine `uploads`, from which a worker builds the environment."""

    uploads: Mapping[str, Buffer] = {}


class Runtime:
    def __init__(self, keep_wheels: Callable[[Archive], None]) -> None:
        # Interpreters are shared by equal archives. Another executor must not see this one's global state.
        self._token = os.urandom(16).hex()
        self.environment = Environment()
        self._keep_wheels = keep_wheels
        self._lock = threading.RLock()
        self._entries: dict[str, bytes] = {}
        self._modules: dict[str, dict[str, bytes]] = {}
        self._explicit: set[str] = set()
        self._examined: set[str] = set()
        self._loaded: dict[Path, _snapshots.Snapshot] = {}
        # The versions of each uploaded module's source files.
        self._versions: dict[str, dict[Path, object]] = {}
        self._reloads = len(_snapshots.reloads)
        self._watch_due = 0.0
        self._has_skipped_watch = False
        self._warned: set[str] = set()
        self._sizes: tuple[int, int] | None = None
        self._contents: object = None
        self._archive = Archive()

    @property
    def archive(self) -> Archive:
        """The archive for the code that has been imported and pickled so far."""
        with self._lock:
            sizes = len(sys.modules), len(_imports.pickled)
            is_replaced = any(sys.modules.get(it.spec.name) is not it.module for it in self._loaded.values())
            if is_replaced or sizes != self._sizes or self._reloads != len(_snapshots.reloads):
                self._update(self._edited())
                self._sizes, self._watch_due = sizes, 0.0
            self._has_skipped_watch = (now := time.monotonic()) < self._watch_due
            if not self._has_skipped_watch:
                start = time.thread_time()
                self._warn_of_changes()
                edited = self._edited()
                pause = (time.thread_time() - start) / _WATCH_SHARE
                self._watch_due = max(self._watch_due, now - _WATCH_TIME / _WATCH_SHARE) + pause
                if edited or self._reloads != len(_snapshots.reloads):
                    self._update(edited)
            return self._archive

    def finish_watch(self) -> None:
        """Warns of changes that the last calls of a burst have not looked for."""
        if self._has_skipped_watch:
            with self._lock:
                self._has_skipped_watch = False
                self._warn_of_changes()

    def _edited(self) -> set[str]:
        """Returns the uploaded modules with an edited file that this process has yet to import."""
        return {
            name
            for name, files in self._versions.items()
            if any(path not in self._loaded and _version(path) != it for path, it in files.items())
        }

    def _update(self, outdated: set[str]) -> None:
        before, self._loaded = self._loaded, {it.path: it for it in _snapshots.loaded()}
        names = _snapshots.reloads[self._reloads :]
        self._reloads += len(names)
        if self.environment.is_enabled:
            names += [it.spec.name for path, it in self._loaded.items() if path not in before]
            self._follow_imports((outdated | {it.partition(".")[0] for it in names}) & self._examined)
        elif names:
            # Only new interpreters import the files again.
            self._token, self._contents = os.urandom(16).hex(), None
        self._build()

    def _warn_of_changes(self) -> None:
        for snapshot in self._loaded.values():
            top = (module := snapshot.spec.name).partition(".")[0]
            if self.environment.is_enabled and top not in self._examined:
                continue
            if names := sorted({f"{module}.{it}" for it in snapshot.changes()} - self._warned):
                self._warned.update(names)
                _logger.warning(
                    "phalanx: calls do not get this process's value of %s, because workers import %s from "
                    "its source: pass the value as an argument, set it in the executor's initializer or, "
                    "after an edit, reload %s",
                    *(", ".join(names), module, module),
                )
            if top not in self._modules and module not in self._warned and snapshot.is_edited():
                self._warned.add(module)
                _logger.warning(
                    "phalanx: %s was edited after its import, so calls may run either version: reload it",
                    module,
                )

    def add(self, name: str, content: bytes) -> None:
        """Adds a file to the archive."""
        with self._lock:
            self._entries[name], self._sizes = content, None

    def upload(self, *modules: ModuleType | str | os.PathLike[str]) -> None:
        """Adds the current files of modules, packages, `.py` files or package directories."""
        uploads = {name: _read_all(name, roots) for name, roots in map(_locate, modules)}
        with self._lock:
            self._modules.update(uploads)
            self._explicit.update(uploads)
            self._examined.difference_update(uploads)
            self._versions = {name: it for name, it in self._versions.items() if name not in uploads}
            self._sizes = None
        _unpickler.uploaded_modules.update(uploads)

    def _follow_imports(self, reloaded: set[str]) -> None:
        """Adds the caller's modules and the packages that the script and the pickles lead to."""
        self._examined -= reloaded
        pickled = {name.partition(".")[0] for name in _imports.pickled.copy()}
        pending = sorted(_imports.in_main() | pickled | self._modules.keys())
        for name in pending:
            if name in self._examined:
                continue
            roots = _imports.locate(name)
            self._versions.pop(name, None)
            if name in self._explicit:
                if roots and name in reloaded:
                    self._modules[name] = _read_all(name, roots)
            elif not roots:
                continue
            else:
                self._examine(name, roots)
            self._examined.add(name)
            if name != "phalanx":
                sources = (text for path, text in self._modules.get(name, {}).items() if path.endswith(".py"))
                pending += sorted({module for text in sources for module in _imports.in_source(text)})

    def _examine(self, name: str, roots: list[Path]) -> None:
        providers = self.environment.providers(name, roots)
        is_own = name == "phalanx" or (not providers and _unpickler._is_own_file(str(roots[0])))
        if is_own and (files := _own_files(name, roots)):
            if name != "phalanx":
                self._versions[name] = {it: _version(it) for it in files.values() if it.suffix == ".py"}
            self._modules[name] = {
                target: self._loaded[path].source if path in self._loaded else path.read_bytes()
                for target, path in files.items()
            }
        else:
            self._modules.pop(name, None)
            self.environment.add(name, providers)

    def _build(self) -> None:
        package, checked = _unpickler.SHIPPED_PACKAGE, self.environment.check_arguments()
        contents = checked, dict(self._entries), dict(self._modules)
        if contents == self._contents:
            return
        uploads, buffer = self.environment.uploads(), io.BytesIO()
        main = _MAIN.format(
            token=self._token,
            version=PYTHON_VERSION,
            package=package,
            packages=checked,
            has_modules=bool(self._modules),
        )
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("__main__.py", main)
            archive.writestr("requirements.txt", uploads.get("requirements.txt", ""))
            archive.writestr(f"{package}/__init__.py", "")
            for name in _SHIPPED:
                archive.writestr(f"{package}/{name}", Path(__file__).with_name(name).read_bytes())
            for path in Path(cloudpickle.__file__).parent.glob("*.py"):
                archive.writestr(f"cloudpickle/{path.name}", path.read_bytes())
            for name, content in self._entries.items():
                archive.writestr(name, content)
            for files in self._modules.values():
                for name, content in files.items():
                    archive.writestr(f"modules/{name}", content)
        self._archive, self._contents = Archive(buffer.getvalue()), contents
        self._archive.uploads = uploads
        if len(uploads) > 1:
            self._keep_wheels(self._archive)


def _version(path: Path) -> object:
    with suppress(OSError):
        return (status := path.stat()).st_mtime_ns, status.st_size
    return None


def _size(files: dict[str, Path]) -> int:
    return sum(path.stat().st_size for path in files.values())


def _read_all(name: str, roots: list[Path]) -> dict[str, bytes]:
    files = {target: path for root in roots for target, path in _list_files(name, root)}
    if _size(files) > _UPLOAD_BYTES_MAX:
        raise ValueError(
            f"cannot upload {name}, which has more than {_UPLOAD_BYTES_MAX >> 20} MiB: install it on "
            "the workers, or pass its data as arguments"
        )
    return {target: path.read_bytes() for target, path in files.items()}


def _own_files(name: str, roots: list[Path]) -> dict[str, Path]:
    """Returns the files of a module that is uploaded automatically, or none if that would be unsafe."""
    files = dict(itertools.islice((it for root in roots for it in _list_files(name, root)), _OWN_FILES_MAX))
    code = {target: path for target, path in files.items() if path.suffix == ".py"}
    # Any directory can be imported, so one without `__init__.py` may hold unrelated data.
    kept, omitted = files if f"{name}/__init__.py" in files else code, ""
    if any(path.suffix == ".so" for path in files.values()):
        kept, omitted = {}, f"{name}, which has compiled code"
    elif len(files) == _OWN_FILES_MAX or _size(code) > _OWN_BYTES_MAX:
        kept, omitted = {}, f"{name}, which is large"
    elif _size(kept) > _OWN_BYTES_MAX:
        kept, omitted = code, f"the large data files of {name}"
    if omitted:
        _logger.warning("phalanx: only executor.upload(%s) sends %s", name, omitted)
    return {target: path for target, path in sorted(kept.items()) if os.access(path, os.R_OK)}


def _locate(module: ModuleType | str | os.PathLike[str]) -> tuple[str, list[Path]]:
    """Returns the name of the top-level module, and its file or directories."""
    if not isinstance(module, ModuleType):
        path = Path(os.path.abspath(module))
        if not path.exists():
            raise FileNotFoundError(f"cannot upload {path}, which does not exist: pass a module or its path")
        if not (path.is_dir() or path.suffix == ".py") or not path.name.removesuffix(".py").isidentifier():
            raise ValueError(f"cannot upload {path}: pass a .py file or a package that Python can import")
        return path.name.removesuffix(".py"), [path]
    name = module.__name__.partition(".")[0]
    if name == "__main__":
        raise ValueError("__main__ needs no upload: its functions and classes are sent with each call")
    top = sys.modules.get(name, module)
    roots = [Path(root) for root in getattr(top, "__path__", [getattr(top, "__file__", None)]) if root]
    if not roots or not all(root.exists() for root in roots):
        raise ValueError(f"cannot upload {name}, which has no files: install it on the workers")
    return name, roots


def _list_files(name: str, root: Path) -> Iterator[tuple[str, Path]]:
    """Yields each file's path on a worker and here. Skips hidden files, caches and virtual environments."""
    if root.is_file():
        yield f"{name}.py" if root.suffix == ".py" else root.name, root
    visited = set()
    for parent, directories, files in os.walk(root, followlinks=True):
        real = os.path.realpath(parent)
        if real in visited or "pyvenv.cfg" in files:
            directories.clear()
            continue
        visited.add(real)
        directories[:] = [it for it in directories if not it.startswith(".") and it != "__pycache__"]
        for path in (Path(parent, file) for file in files if not file.startswith(".")):
            if path.is_file():
                yield f"{name}/{path.relative_to(root).as_posix()}", path
