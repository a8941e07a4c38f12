"""Observes which files the calls on a worker open, through the interpreter's audit events.

Extension modules and other programs raise no such events. So a file that an argument or a global names counts
as read too, unless the call writes it.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial, update_wrapper
from types import CodeType, FunctionType, ModuleType
from typing import Any

from ._earlier_outputs import EarlierOutputs
from ._versions import ABSENT, FILE, NAMES, PATTERN, TREE, is_ignored, version

_Read = tuple[str, str]
"""The way in which a path was read, and the path."""

_LISTINGS = frozenset({"os.listdir", "os.scandir", "shutil.rmtree"})
_REMOVALS = frozenset({"os.remove", "shutil.rmtree"})
_EVENTS = _LISTINGS | {"open", "os.remove", "sqlite3.connect"}

# Installed programs and the system's own files are no inputs.
_SYSTEM_DIRECTORIES = "/dev/", "/etc/", "/proc/", "/run/", "/sys/", "/usr/", "/var/lib/dpkg/"
_CODE_SUFFIXES = ".py", ".pyc", ".so"
_PACKAGE_DIRECTORY = re.compile(r"/(site|dist)-packages/|\.(dist|egg)-info/|/\.cache/")
_WILDCARD = re.compile(r"[*?[]")
_FILE_NAME = re.compile(r"[\w./-]*\w\.[A-Za-z]\w*")

# The number of files that an interpreter remembers, because a later call may use what an earlier one has
# loaded.
_REMEMBERED_MAX = 16
_ARGUMENTS_MAX = 4096
_PATH_LENGTH_MAX = 4096


def _is_glob(text: str) -> bool:
    """Distinguishes a pattern of files from other text with a wildcard."""
    start, *rest = _WILDCARD.split(text, maxsplit=1)
    if "/" in start:
        return bool(rest) and os.path.isdir(os.path.dirname(start))
    return bool(rest) and bool(_FILE_NAME.fullmatch(re.sub(r"[][*?]", "x", text)))


def _is_own(module: object) -> bool:
    """Returns whether a module is the script, or belongs to it."""
    path = getattr(module, "__file__", None) or ""
    is_installed = path.startswith(f"{sys.base_prefix}/lib") or _PACKAGE_DIRECTORY.search(path)
    return getattr(module, "__name__", None) == "__main__" or (bool(path) and not is_installed)


def _global_names(code: CodeType) -> set[str]:
    inner = (_global_names(it) for it in code.co_consts if type(it) is CodeType)
    return {it for it in code.co_names if not it.startswith("__")}.union(*inner)


def _parts(value: Any) -> Iterable[Any]:
    """Returns the values in which a path may be hidden."""
    kind = type(value)
    if kind is dict:
        return value.values() if len(value) <= _ARGUMENTS_MAX else ()
    if kind in (list, set) or issubclass(kind, tuple):
        return value if len(value) <= _ARGUMENTS_MAX else ()
    if kind is partial:
        return value.func, *value.args, *value.keywords.values()
    if kind is FunctionType and not _PACKAGE_DIRECTORY.search(value.__code__.co_filename):
        names = _global_names(value.__code__)
        variables = [value.__globals__.get(it) for it in names]
        for module in [it for it in variables if type(it) is ModuleType and _is_own(it)]:
            variables += map(vars(module).get, names)
        for cell in value.__closure__ or ():
            with suppress(ValueError):
                variables.append(cell.cell_contents)
        return *variables, value.__defaults__, value.__kwdefaults__
    if kind.__name__ in ("Namespace", "SimpleNamespace") or _is_own(sys.modules.get(kind.__module__)):
        return _parts(getattr(value, "__dict__", None))
    return ()


def _texts(values: Iterable[Any], seen: set[int], depth: int = 5) -> Iterator[str]:
    """Yields the strings and the paths that can be reached from some values."""
    for value in values:
        if type(value) is str or type(value).__name__ == "PosixPath":
            yield os.fspath(value)
        elif depth and id(value) not in seen:
            seen.add(id(value))
            yield from _texts(_parts(value), seen, depth - 1)


class _ObservedStat:
    """Replaces `os.stat`, which raises no audit event, to report the files that are not found."""

    def __init__(self, on_missing: Callable[[Any], None]) -> None:
        self._stat = os.stat
        update_wrapper(self, os.stat)
        self._on_missing = on_missing

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (os, "stat")

    def install(self) -> None:
        for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            functions.add(self)
        # Python 3.10 binds the function when `pathlib` is imported.
        if accessor := getattr(sys.modules.get("pathlib"), "_NormalAccessor", None):
            accessor.stat = self
        os.stat = self

    def __call__(self, path: Any, **options: Any) -> os.stat_result:
        try:
            return self._stat(path, **options)
        except FileNotFoundError:
            self._on_missing(path)
            raise


def _is_import() -> bool:
    """Returns whether the import system has raised the current event."""
    caller = sys._getframe(2).f_back
    return caller is None or "importlib" in caller.f_code.co_filename


def _is_below(path: str, directory: str) -> bool:
    return path == directory or path.startswith(f"{directory}/")


class FileAccess:
    """The files that the current item uses. `directory` is the slot's directory."""

    def __init__(self, directory: str) -> None:
        prefixes = {sys.prefix, sys.base_prefix}
        self._ignored = (f"{directory}/", *_SYSTEM_DIRECTORIES, *(f"{it}/lib" for it in prefixes))
        self._is_installed = False
        self._is_observing = False
        self.is_cached = False
        self._outputs: EarlierOutputs | None = None
        self._opened: dict[_Read, str] = {}
        self._named: dict[_Read, str] = {}
        self._written: set[str] = set()
        self._remembered: dict[_Read, str] = {}
        # The files that the initializer's arguments name, and the latest ones that those of calls have named.
        self._lasting: set[_Read] = set()
        self._earlier_named: dict[_Read, str] = {}
        self.is_outdated = False
        """Whether this interpreter may hold data from a changed file, and so must run no further item."""

    def begin(self, is_cached: bool, outputs: EarlierOutputs | None) -> None:
        # A hook cannot be removed, and slows down some built-in functions.
        if not self._is_installed:
            self._is_installed = True
            sys.addaudithook(self._audit)
        if outputs is not None and not isinstance(os.stat, _ObservedStat):
            _ObservedStat(self._note_missing).install()

        self.is_cached, self._outputs = is_cached, outputs
        self._opened, self._named, self._written = {}, {}, set()
        self._is_observing = True

    def _note_missing(self, path: Any) -> None:
        if self._is_observing and self._outputs is not None:
            path = os.path.abspath(os.fsdecode(path))
            if _is_below(path, self._outputs.root):
                self._outputs.note_missing(path[len(self._outputs.root) + 1 :])

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _EVENTS or not self._is_observing:
            return
        try:
            path = os.path.abspath(os.fsdecode("." if args[0] is None else args[0]))
        except (TypeError, ValueError, OSError):
            return

        flags = args[2] if event == "open" else os.O_RDONLY
        if self._outputs is not None and _is_below(path, self._outputs.root):
            name = path[len(self._outputs.root) + 1 :]
            if event in _LISTINGS or event == "os.remove":
                self._outputs.note_listing(name, is_removal=event in _REMOVALS)
            else:
                self._outputs.note_open(name, keeps_content=not flags & (os.O_TRUNC | os.O_EXCL))
        elif not self.is_cached or not self._may_be_input(path):
            return
        elif flags & os.O_ACCMODE != os.O_RDONLY or event in _REMOVALS:
            self._written.add(path)
        elif not path.endswith(_CODE_SUFFIXES) and not _is_import():
            self._note_read(self._opened, NAMES if event in _LISTINGS else FILE, path)

    def _may_be_input(self, path: str) -> bool:
        is_installed = path.startswith(self._ignored) or _PACKAGE_DIRECTORY.search(path)
        return not is_installed and not is_ignored(os.path.basename(path))

    def _note_read(self, reads: dict[_Read, str], kind: str, path: str) -> None:
        if (kind, path) in reads:
            return

        # Listing a directory raises events too.
        self._is_observing = kind == FILE
        try:
            if (current := version(kind, path)) is not None:
                reads[kind, path] = current
        finally:
            self._is_observing = True

    def note_arguments(self, args: Iterable[Any], is_lasting: bool = False) -> None:
        """Notes the files that a cached call or its function name. Those of the initializer are lasting."""
        for text in _texts(args, set()) if self.is_cached and self._is_observing else ():
            if not 0 < len(text) < _PATH_LENGTH_MAX or not text.strip("./"):
                continue

            path = os.path.abspath(text)
            if not self._may_be_input(path):
                continue
            if os.path.exists(path):
                kind = TREE if os.path.isdir(path) else FILE
            elif _is_glob(text):
                kind = PATTERN
            elif _FILE_NAME.fullmatch(text):
                kind = FILE
            else:
                continue

            self._note_read(self._named, kind, path)
            if is_lasting:
                self._lasting.add((kind, path))

    def _find_memoized(self, own: dict[_Read, str]) -> list[_Read]:
        """Returns the named files that have changed since an earlier call, but were not opened again."""
        changed = []
        for read in own.keys() & self._named.keys():
            earlier = self._earlier_named.pop(read, ABSENT)
            if earlier not in (ABSENT, own[read]) and read not in self._opened:
                changed.append(read)
            self._earlier_named[read] = own[read]

        while len(self._earlier_named) > _ARGUMENTS_MAX:
            del self._earlier_named[next(iter(self._earlier_named))]
        return changed

    def finish(self) -> list[tuple[str, str, str | None]]:
        """Returns what the item may have read, with its version.

        That is `None` if it is no longer the current one.
        """
        self._is_observing = False
        if not self.is_cached:
            return []

        # What has changed meanwhile is an output of the call, unless the call has opened it only for reading.
        own = {}
        for read, earlier in (self._named | self._opened).items():
            is_input = read[0] == FILE and read in self._opened and earlier != ABSENT
            if read[1] not in self._written and (is_input or version(*read) == earlier):
                own[read] = earlier

        inherited: dict[_Read, str | None] = dict.fromkeys(self._find_memoized(own))
        for read, earlier in [*self._remembered.items()]:
            if read[1] in self._written or (read in self._opened and read not in own):
                del self._remembered[read]
            elif read not in self._opened:
                inherited[read] = earlier if version(*read) == earlier else None
        self.is_outdated = None in inherited.values()

        for read in self._opened.keys() & own.keys():
            is_argument = any(_is_below(read[1], path) for _, path in self._named)
            has_room = len(self._remembered) < _REMEMBERED_MAX
            if read in self._remembered or (has_room and not is_argument and own[read] != ABSENT):
                self._remembered[read] = own[read]

        self._remembered |= {read: own[read] for read in self._lasting & own.keys()}
        self._lasting.clear()
        return [(*read, it) for read, it in (own | inherited).items()]
