"""The code with which an executor's interpreters start: the main loop, cloudpickle and own modules."""

from __future__ import annotations

import functools
import io
import itertools
import logging
import marshal
import os
import re
import sys
import threading
import time
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import ModuleType

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _globals, _imports, _snapshots, _unpickler
from ._environment import Environment, ImportedPackages
from ._file_watch import FileWatch
from ._import_check import warning
from ._reach import OwnModules
from ._snapshots import GlobalsWatch
from ._wire import Buffer

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The version that a worker must have, because pickled functions contain bytecode."""

_SHIPPED = """earlier_outputs file_access globals import_check import_hook initializer packages script staging
    values versions wire worker"""

_UPLOAD_BYTES_MAX = 256 << 20
# The limits on a package that is uploaded automatically.
_OWN_BYTES_MAX = 16 << 20
_OWN_FILES_MAX = 10_000

# A burst of calls spends this many seconds on thorough checks for changes, and then this share of its time.
_WATCH_TIME = 0.05
_WATCH_SHARE = 0.02

# The number of edits to one package at which their cost causes a warning.
_FREQUENT_EDITS = 20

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

_SUBCLASS_SEARCH = re.compile(rb"__subclasses__|__init_subclass__")

_logger = logging.getLogger("phalanx")


class Archive(bytes):
    """The bytes of `runtime.zip`. They determine `uploads`, from which a worker builds the environment."""

    uploads: Mapping[str, Buffer] = {}
    own_modules: frozenset[str] = frozenset()
    modules = OwnModules({}, (), {})
    base: Mapping[str, bytes] = {}
    """The caller's files that affect every call."""
    packages = ImportedPackages()


class Runtime:
    def __init__(self, keep_wheels: Callable[[Archive], None]) -> None:
        # Interpreters are shared by equal archives. Another executor must not see this one's global state.
        self._token = os.urandom(16).hex()
        self.environment = Environment()
        self.shares_disk = False
        """Whether the workers import from this process's `sys.path`, and so need only the sources."""
        self._keep_wheels = keep_wheels
        self._lock = threading.RLock()
        self._entries: dict[str, bytes] = {}
        self._modules: dict[str, dict[str, bytes]] = {}
        self._paths: dict[str, Path] = {}
        """The origin of each file in `_modules`."""
        self._explicit: dict[str, list[Path]] = {}
        self._examined: set[str] = set()
        self._loaded: dict[Path, _snapshots.Snapshot] = {}
        self._globals: list[GlobalsWatch] = []
        self._files: dict[str, FileWatch] = {}
        self._edits: Counter[str] = Counter()
        self._reloads = len(_snapshots.reloads)
        self._watch_due = 0.0
        self._has_skipped_watch = False
        self._warned: set[str] = set()
        self._sizes: tuple[int, int] | None = None
        self._contents: object = None
        # The snapshots and the files of the latest archive.
        self._built: tuple[set[_snapshots.Snapshot], dict[str, dict[str, bytes]]] = set(), {}
        self._needs_build = True
        self._archive = Archive()

    @property
    def _sends_modules(self) -> bool:
        return self.environment.is_enabled or self.shares_disk

    @property
    def archive(self) -> Archive:
        """The archive for the code that has been imported and pickled so far."""
        with self._lock:
            sizes = len(sys.modules), len(_imports.pickled)
            is_replaced = any(sys.modules.get(it.spec.name) is not it.module for it in self._loaded.values())
            if is_replaced or sizes != self._sizes or self._reloads != len(_snapshots.reloads):
                self._update(set())
                self._sizes, self._watch_due = sizes, 0.0
            self._has_skipped_watch = (now := time.monotonic()) < self._watch_due
            if self._has_skipped_watch:
                self._watch(is_thorough=False)
            elif self._globals or self._files:
                start = time.thread_time()
                self._watch(is_thorough=True)
                pause = (time.thread_time() - start) / _WATCH_SHARE
                self._watch_due = max(self._watch_due, now - _WATCH_TIME / _WATCH_SHARE) + pause
            if self._needs_build:
                self._build()
                self._needs_build = False
            return self._archive

    def finish_watch(self) -> None:
        """Warns of changes that the last calls of a burst have not looked for."""
        if self._has_skipped_watch:
            with self._lock:
                self._has_skipped_watch, self._watch_due = False, 0.0
                self._warn_of_changes(is_thorough=True)
                self._edited(is_thorough=True)

    def _watch(self, is_thorough: bool) -> None:
        self._warn_of_changes(is_thorough)
        edited = self._edited(is_thorough)
        for name in edited & self._explicit.keys():
            edited.remove(name)
            if self._read_upload(name, self._explicit[name]) != self._modules[name]:
                del self._files[name]
                _logger.warning(
                    "phalanx: calls get the files that %s had at its upload: upload it again", name
                )
        if edited or self._reloads != len(_snapshots.reloads):
            before = dict(self._modules)
            self._update(edited)
            self._edits.update(it for it in edited if before.get(it) != self._modules.get(it))
            for name in (it for it in edited if self._edits[it] == _FREQUENT_EDITS):
                self._warn(f"each edit to the files of {name} starts new interpreters: keep output elsewhere")

    def _edited(self, is_thorough: bool) -> set[str]:
        edited = {name for name, files in self._files.items() if files.may_have_changed(is_thorough)}
        for name in edited:
            if self._files[name].was_late:
                self._warn(f"recent calls may have missed an edit to one of the many files of {name}")
        return edited

    def _update(self, outdated: set[str]) -> None:
        before, self._loaded = self._loaded, {it.path: it for it in _snapshots.loaded()}
        names = _snapshots.reloads[self._reloads :]
        self._reloads += len(names)
        if self._sends_modules:
            names += [it.spec.name for path, it in self._loaded.items() if path not in before]
            self._follow_imports((outdated | {it.partition(".")[0] for it in names}) & self._examined)
        elif names:
            # Only new interpreters import the files again.
            self._token, self._contents = os.urandom(16).hex(), None
        watches = {it.snapshot: it for it in self._globals}
        self._globals = [
            watches.get(it) or GlobalsWatch(it)
            for it in self._loaded.values()
            if not self._sends_modules or it.spec.name.partition(".")[0] in self._examined
        ]
        self._needs_build = True

    def _warn(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            _logger.warning("phalanx: %s", text)

    def _warn_of_changes(self, is_thorough: bool) -> None:
        for watch in self._globals:
            if names := watch.check(is_thorough):
                self._warn(warning(watch.snapshot.spec.name, names, "it has changed since the import"))

    def _warn_of_caches(self) -> None:
        """A cache does not record what it has read, so any edit since its module's import may outdate it."""
        snapshots, (before, modules) = {it.snapshot for it in self._globals}, self._built
        self._built = snapshots, dict(self._modules)
        edits = [0, *(it.last_edit() for it in self._files.values()), *(it.edited_at for it in snapshots)]
        suspects = {it for it in snapshots if it.imported_at < max(edits)}
        if any(self._modules.get(name) != files for name, files in modules.items()):
            # A removed file has no timestamp.
            suspects |= snapshots & before
        filled = {name for it in suspects for name in _globals.filled_caches(it.module)}
        if names := ", ".join(sorted(filled)):
            self._warn(
                f"calls may not get this process's cached results of {names}, because your modules' files "
                "have changed: clear each cache after an edit, or pass its result as an argument"
            )

    def _extensions(self) -> dict[str, list[str]]:
        """Returns the modules that a worker must import after each one, although no code may name them."""
        snapshots = {it.snapshot.spec.name: it.snapshot for it in self._globals}
        searches = any(_SUBCLASS_SEARCH.search(it.source) for it in snapshots.values())
        found = {name: _globals.extensions(it.module, searches) for name, it in snapshots.items()}
        return {name: sorted(it & snapshots.keys()) for name, it in found.items() if it & snapshots.keys()}

    def _expected_globals(self, extensions: dict[str, list[str]]) -> bytes:
        """Returns the input of a worker's `ImportCheck`."""
        modules = {
            it.spec.name: (it.root, {**it.digests, **dict.fromkeys(watch.changed)})
            for watch in self._globals
            if (it := watch.snapshot).is_reproducible and it.digests is not None
            # An explicit upload asks for the current file.
            if not (it.spec.name.partition(".")[0] in self._explicit and it.is_edited())
        }
        return marshal.dumps((modules, extensions))

    def add(self, name: str, content: bytes) -> None:
        """Adds a file to the archive."""
        with self._lock:
            self._entries[name], self._sizes = content, None

    def upload(self, *modules: ModuleType | str | os.PathLike[str]) -> None:
        """Adds the current files of modules, packages, `.py` files or package directories."""
        located = dict(map(_locate, modules))
        with self._lock:
            self._modules.update({name: self._read_upload(name, roots) for name, roots in located.items()})
            self._explicit.update(located)
            self._examined.difference_update(located)
            self._sizes = None
        _unpickler.uploaded_modules.update(located)

    def _read_upload(self, name: str, roots: list[Path]) -> dict[str, bytes]:
        files = {target: path for root in roots for target, path in _list_files(name, root)}
        if _size(files) > _UPLOAD_BYTES_MAX:
            raise ValueError(
                f"cannot upload {name}, which has more than {_UPLOAD_BYTES_MAX >> 20} MiB: install it on "
                "the workers, or pass its data as arguments"
            )
        self._watch_files(name, roots, files)
        self._paths |= files
        return {target: path.read_bytes() for target, path in files.items()}

    def _watch_files(self, name: str, roots: list[Path], files: dict[str, Path]) -> None:
        directories = (directory for root in roots for directory, _ in _walk(root))
        self._files[name] = FileWatch(
            [*directories, *(it for it in files.values() if it not in self._loaded)]
        )

    def _follow_imports(self, reloaded: set[str]) -> None:
        """Adds the caller's modules and the packages that the script and the pickles lead to."""
        self._examined -= reloaded
        pickled = {name.partition(".")[0] for name in _imports.pickled.copy()}
        if self.shares_disk:
            # Sources cost little here, and each module that is added later restarts the interpreters.
            pickled |= {it.spec.name.partition(".")[0] for it in self._loaded.values()}
        pending = sorted(_imports.in_main() | pickled | self._modules.keys())
        for name in pending:
            if name in self._examined:
                continue
            roots = _imports.locate(name)
            if name in self._explicit:
                if roots and name in reloaded:
                    self._modules[name] = self._read_upload(name, roots)
            elif not roots:
                self._files.pop(name, None)
                continue
            else:
                self._examine(name, roots)
            self._examined.add(name)
            if name != "phalanx":
                sources = (text for path, text in self._modules.get(name, {}).items() if path.endswith(".py"))
                pending += sorted({module for text in sources for module in _imports.in_source(text)})

    def _examine(self, name: str, roots: list[Path]) -> None:
        providers = self.environment.providers(name, roots)
        is_own = not providers and _unpickler._is_own_file(str(roots[0]))
        # A worker that shares the disk imports whatever is not sent.
        warn = (lambda _: None) if self.shares_disk else self._warn
        is_sent = not self.shares_disk if name == "phalanx" else is_own
        if not is_sent or not (files := _own_files(name, roots, warn)):
            self._modules.pop(name, None)
            self._files.pop(name, None)
            if not self.shares_disk:
                self.environment.add(name, providers)
            return

        if name != "phalanx":
            self._watch_files(name, roots, files)
            files |= {} if self.shares_disk else self.environment.editable_metadata(roots[0])
        self._paths |= files
        self._modules[name] = {
            target: self._loaded[path].source if path in self._loaded else path.read_bytes()
            for target, path in files.items()
        }

    def _build(self) -> None:
        checked = self.environment.check_arguments()
        digests = [it.snapshot.digests for it in self._globals]
        contents = checked, dict(self._entries), dict(self._modules), digests
        if contents == self._contents:
            return
        self._warn_of_caches()

        uploads, base = self.environment.uploads(), {**_shipped_files(), **self._entries}
        extracted, sources = self._module_files()
        extensions = self._extensions()
        main = _MAIN.format(
            token=self._token,
            version=PYTHON_VERSION,
            package=_unpickler.SHIPPED_PACKAGE,
            packages=checked,
            has_modules=bool(extracted),
        )
        files = {"__main__.py": main, "requirements.txt": uploads.get("requirements.txt", ""), **base}
        if self._globals or sources:
            files |= {"globals": self._expected_globals(extensions), "sources": marshal.dumps(sources)}

        with zipfile.ZipFile(buffer := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in files.items():
                archive.writestr(name, content)
            for name, content in extracted.items():
                entry = zipfile.ZipInfo(f"modules/{name}")
                entry.external_attr = (0o755 if os.access(self._paths[name], os.X_OK) else 0o644) << 16
                archive.writestr(entry, content, zipfile.ZIP_DEFLATED)

        self._archive, self._contents = Archive(buffer.getvalue()), contents
        self._archive.uploads = uploads
        self._archive.own_modules = frozenset(it.snapshot.spec.name for it in self._globals)
        self._archive.modules = OwnModules(dict(self._modules), self._explicit, extensions)
        self._archive.packages = packages = self.environment.imported_packages()
        declared = b"" if packages.pins else self.environment.declared()
        self._archive.base = self._entries | {"environment": declared}
        if len(uploads) > 1:
            self._keep_wheels(self._archive)

    def _module_files(self) -> tuple[dict[str, bytes], dict[str, bytes]]:
        """Returns the files that a worker extracts, and the sources that it imports at their own paths."""
        extracted, sources = dict[str, bytes](), dict[str, bytes]()
        for name, files in self._modules.items():
            if self.shares_disk and name not in self._explicit:
                # The module still finds the files around its `__file__`.
                sources |= {os.path.abspath(self._paths[it]): files[it] for it in files if it.endswith(".py")}
            else:
                extracted |= files
        return extracted, sources


@functools.cache
def _shipped_files() -> dict[str, bytes]:
    """Returns the interpreter's main loop with its imports, and cloudpickle."""
    package = _unpickler.SHIPPED_PACKAGE
    own = (Path(__file__).with_name(f"_{it}.py") for it in _SHIPPED.split())
    files = {f"{package}/__init__.py": b"", **{f"{package}/{it.name}": it.read_bytes() for it in own}}
    others = Path(cloudpickle.__file__).parent.glob("*.py")
    return files | {f"cloudpickle/{it.name}": it.read_bytes() for it in others}


def _size(files: dict[str, Path]) -> int:
    return sum(path.stat().st_size for path in files.values())


def _own_files(name: str, roots: list[Path], warn: Callable[[str], None]) -> dict[str, Path]:
    """Returns the files of a module that is uploaded automatically, or none if that would be unsafe."""
    files = dict(itertools.islice((it for root in roots for it in _list_files(name, root)), _OWN_FILES_MAX))
    code = {target: path for target, path in files.items() if path.suffix == ".py"}
    # Any directory can be imported, so one without `__init__.py` may hold unrelated data.
    kept, omitted = files if f"{name}/__init__.py" in files else code | _named_data(code), ""
    if any(path.suffix == ".so" for path in files.values()):
        kept, omitted = {}, f"{name}, which has compiled code"
    elif len(files) == _OWN_FILES_MAX or _size(code) > _OWN_BYTES_MAX:
        kept, omitted = {}, f"{name}, which is large"
    elif _size(kept) > _OWN_BYTES_MAX:
        kept, omitted = code, f"the large data files of {name}"
    if omitted:
        warn(f"only executor.upload({name}) sends {omitted}")
    return {target: path for target, path in sorted(kept.items()) if os.access(path, os.R_OK)}


def _named_data(code: dict[str, Path]) -> dict[str, Path]:
    """Returns the files and directories beside modules that use `__file__`, and name them in a string."""
    found: dict[str, Path] = {}
    for target, path in code.items():
        source = path.read_text("utf-8", "replace") if os.access(path, os.R_OK) else ""
        names = re.findall(r"""["'}]/?(\w[\w .-]*)["'/]""", source) if "__file__" in source else []
        for name in {it for it in names if not it.endswith(".py")}:
            prefix, data = target.removesuffix(path.name) + name, path.with_name(name)
            if os.path.isfile(data):
                found[prefix] = data
            elif os.path.isdir(data) and not any(data.glob("*.py")):
                found.update(itertools.islice(_list_files(prefix, data), _OWN_FILES_MAX))
    return found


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
    """Yields each file's path on a worker and here."""
    if root.is_file():
        yield f"{name}.py" if root.suffix == ".py" else root.name, root
    for directory, files in _walk(root):
        for path in filter(Path.is_file, map(directory.joinpath, files)):
            yield f"{name}/{path.relative_to(root).as_posix()}", path


def _walk(root: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yields each directory and its files. Skips hidden files, caches and virtual environments."""
    visited = set()
    for parent, directories, files in os.walk(root, followlinks=True):
        real = os.path.realpath(parent)
        if real in visited or "pyvenv.cfg" in files:
            directories.clear()
            continue
        visited.add(real)
        directories[:] = [it for it in directories if not it.startswith(".") and it != "__pycache__"]
        yield Path(parent), [it for it in files if not it.startswith(".")]
