"""Gives a call on a worker the files of its `InputPath`s, and a place for those of its `OutputPath`s.

An input consists of hard links to the agent's cache, in a directory that is named after its content. The
directory stays for as long as consecutive items use it. A call gets its single files through further links in
one *view*, so that an index is still beside its data. A name in a view always has the same content, because a
function may remember what it has loaded from a path. Another version of a file therefore needs another view.
"""

from __future__ import annotations

import functools
import marshal
import os
from contextlib import suppress
from typing import Any, cast

from . import _values

_State = dict[str, tuple[int, int]]
"""The size and the modification time of each file below a directory."""


# The limits on the views that an interpreter remembers, and on the names in each.
_VIEWS_MAX = 16
_VIEW_NAMES_MAX = 100_000


class OldWorkerError(Exception):
    """The agent cannot collect the files of a call."""


def unsent_path_error(path: str) -> RuntimeError:
    return RuntimeError(
        f"the InputPath or OutputPath {path!r} was created on a worker, which does not have your files: "
        "create it in your script, and pass it to the call"
    )


@functools.cache
def unsent_path_class() -> type:
    """Returns what stands for `InputPath` and `OutputPath` in the code of a call."""
    import pathlib

    class UnsentPath(pathlib.PosixPath):
        def __fspath__(self) -> str:
            raise unsent_path_error(str(self))

    return UnsentPath


def _remove(path: str) -> None:
    import shutil  # Most interpreters never need it.

    shutil.rmtree(path, ignore_errors=True)


def _state(root: str) -> _State:
    state = {}
    for parent, directories, files in os.walk(root):
        directories[:] = [it for it in directories if it != "__pycache__"]
        for path in (f"{parent}/{it}" for it in files):
            with suppress(OSError):
                status = os.lstat(path)
                state[path] = status.st_size, status.st_mtime_ns
    return state


def _create(path: str, kind: str, is_executable: bool, data: bytes) -> None:
    if kind == "directory":
        os.makedirs(path, exist_ok=True)
        return

    os.makedirs(os.path.dirname(path), exist_ok=True)
    if kind == "link":
        os.symlink(os.fsdecode(data), path)
    elif kind == "blob" and not is_executable:
        _values.blobs.fetch(data, path)
    else:
        # A hard link could not have a mode of its own.
        with open(path, "xb") as file:
            file.write(data if kind == "inline" else _values.blobs.read(data))
        os.chmod(path, 0o555 if is_executable else 0o444)


class Staging:
    """The inputs and outputs in a slot's directory."""

    def __init__(self, directory: str) -> None:
        self._inputs_directory = f"{directory}/in/paths"
        self.outputs_directory = f"{directory}/out/files"
        self._views_directory = f"{directory}/in/views"
        # The staged file that each name stands for, by the directory of its view.
        self._views: dict[str, dict[str, str]] = {}
        self._view_directory = self._create_view()
        self._is_supported = os.environ.pop("PHALANX_OUTPUT_FILES", None) is not None
        self._inputs: dict[str, _State] = {}
        # The inputs of the initializer, and of the current item.
        self._pinned: set[str] = set()
        self._used: set[str] = set()
        self._has_outputs = False
        self._has_warned = False
        self.view: dict[str, str] = {}
        """The staged file behind each name that the current call has in its view."""
        self._has_conflict = False
        self.is_initializing = False
        self.client_paths: dict[str, str] = {}
        """The client's spelling of each staged path."""
        self.is_damaged = False
        """Whether this interpreter may hold data from a changed input, and so must run no further item."""

    def add_input(self, text: str, name: str, digest: str, listing: bytes) -> str:
        root = f"{self._inputs_directory}/{digest}"
        path = os.path.normpath(f"{root}/{name}")
        if root not in self._inputs:
            _remove(root)
            for kind, is_executable, relative, data in marshal.loads(listing):
                _create(os.path.normpath(f"{path}/{os.fsdecode(relative)}"), kind, is_executable, data)
            self._inputs[root] = _state(root)

        self._used.add(root)
        self.client_paths[path] = text
        if not self.is_initializing and os.path.isfile(path):
            path = self._add_to_view(path, name)
            self.client_paths[path] = text
        return path

    def _create_view(self) -> str:
        if len(self._views) == _VIEWS_MAX:
            del self._views[next(iter(self._views))]

        directory = f"{self._views_directory}/{os.urandom(6).hex()}"
        self._views[directory] = {}
        return directory

    def _add_to_view(self, path: str, name: str) -> str:
        link = f"{self._view_directory}/{name}"
        if name in self.view:
            # A value of `put` may have an earlier version of the same file.
            return link if self.view[name] == path and os.path.exists(link) else path

        self.view[name] = path
        if self._views[self._view_directory].setdefault(name, path) != path:
            self._has_conflict = True
            return path

        os.makedirs(os.path.dirname(link), exist_ok=True)
        os.link(path, link)
        return link

    def switch_view(self) -> bool:
        """Selects a view that can have all files of the current call.

        Returns whether the call must be loaded again.
        """
        if not self._has_conflict:
            return False

        def fits(known: dict[str, str]) -> bool:
            return all(known.get(name, path) == path for name, path in self.view.items())

        directory = next((it for it, known in self._views.items() if fits(known)), None)
        self.clear_view()
        self._view_directory = directory or self._create_view()
        return True

    def clear_view(self) -> None:
        if _state(self._view_directory).keys() - {f"{self._view_directory}/{it}" for it in self.view}:
            self._warn_of_added_files()
        self.view.clear()
        self._has_conflict = False
        _remove(self._view_directory)

        if len(self._views[self._view_directory]) > _VIEW_NAMES_MAX:
            del self._views[self._view_directory]
            self._view_directory = self._create_view()

    def add_output(self, text: str, name: str, is_directory: bool) -> str:
        if not self._is_supported:
            raise OldWorkerError

        path = os.path.normpath(f"{self.outputs_directory}/{name}")
        self._has_outputs = True
        self.client_paths[path] = text
        os.makedirs(path if is_directory else os.path.dirname(path), exist_ok=True)
        return path

    def client_path(self, path: str) -> str | None:
        """Returns the client's name for a path at or below a staged one."""
        staged = path
        while staged not in self.client_paths:
            if staged == (staged := os.path.dirname(staged)):
                return None
        return self.client_paths[staged] + path[len(staged) :]

    def pin(self) -> None:
        """Keeps the inputs that the initializer has used, with the files that it has added to them."""
        self._pinned = set(self._used)
        for root in self._pinned:
            self._inputs[root] = _state(root) | self._inputs[root]

    def check_inputs(self) -> str | None:
        """Removes the unused and the changed inputs. Returns a file that the item has modified."""
        if self.view:
            self.clear_view()

        modified = None
        for root, expected in [*self._inputs.items()]:
            is_used = root in self._used or root in self._pinned
            state = _state(root) if is_used else {}
            if is_used and state == expected:
                continue

            for path in state:
                if path not in expected:
                    self._warn_of_added_files()
                elif state[path] != expected[path]:
                    modified = self.client_path(path)
            self.is_damaged |= modified is not None or root in self._pinned
            del self._inputs[root]
            _remove(root)

        self._used.clear()
        return modified

    def _warn_of_added_files(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            text = "calls wrote files in or beside an InputPath, which are discarded: write to an OutputPath"
            os.write(2, f"phalanx: warning: {text}\n".encode())

    def finish_item(self, has_failed: bool) -> bool:
        """Returns whether the agent must collect files."""
        prefixes = tuple(self._inputs)
        self.client_paths = {path: it for path, it in self.client_paths.items() if path.startswith(prefixes)}

        has_outputs, self._has_outputs = self._has_outputs, False
        if has_outputs and has_failed:
            _remove(self.outputs_directory)
        return has_outputs and not has_failed and os.path.isdir(self.outputs_directory)


current = cast(Staging, None)
"""Set by the main loop."""


def _as_path(path: str) -> Any:
    import pathlib  # Most interpreters never need it.

    # Like a value of `put`, a path in the function of a map is loaded again for each call.
    _values.loaded_messages += 1
    return pathlib.Path(path)


def load_input(message: memoryview) -> Any:
    return _as_path(current.add_input(*marshal.loads(message)))


def load_output(message: memoryview, is_directory: bool) -> Any:
    text, name = marshal.loads(message)
    return _as_path(current.add_output(text, name, is_directory))
