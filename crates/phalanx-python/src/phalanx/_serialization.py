"""Encodes functions, arguments and modules for workers, and turns their responses into values and errors."""

# Pickling runs the code of arbitrary classes, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import collections
import contextlib
import io
import linecache
import marshal
import os
import pkgutil
import re
import sys
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _unpickler, _wire
from ._compat import refusal_error
from ._errors import (
    InterpreterCrashError,
    ItemTimeoutError,
    MemoryLimitError,
    MissingModuleError,
    RemoteTraceback,
    SerializationError,
    UntrustedResultError,
    WorkerError,
)

Buffer = _wire.Buffer

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The version that a worker must have, because pickled functions contain bytecode."""

_UPLOAD_BYTES_MAX = 256 << 20

# The agent has checked the version at its own start, but the interpreter may have been upgraded since.
_MAIN = """\
# Executor {token}
import sys
version = "%d.%d" % sys.version_info[:2]
if version != "{version}":
    sys.exit("the worker runs Python %s, but the client runs Python {version}" % version)
from {package}._worker import main
main({has_modules})
"""


class Runtime:
    """The code with which an executor's interpreters start: the main loop, cloudpickle and uploads."""

    def __init__(self) -> None:
        # Interpreters are shared by equal archives. Another executor must not see this one's global state.
        self._token = os.urandom(16).hex()
        self._modules: dict[str, dict[str, bytes]] = {}
        self.archive = self._build(self._modules)

    def upload(self, *modules: ModuleType | str | os.PathLike[str]) -> None:
        """Adds the current files of modules, packages, `.py` files or package directories."""
        uploads = dict(self._modules)
        for module in modules:
            name, roots = _locate(module)
            files = {target: path for root in roots for target, path in _list_files(name, root)}
            if sum(path.stat().st_size for path in files.values()) > _UPLOAD_BYTES_MAX:
                raise ValueError(
                    f"cannot upload {name}, which has more than {_UPLOAD_BYTES_MAX >> 20} MiB: install it on "
                    "the workers, or pass its data as arguments"
                )
            uploads[name] = {target: path.read_bytes() for target, path in files.items()}
        if uploads != self._modules:
            self._modules, self.archive = uploads, self._build(uploads)
            _unpickler.uploaded_modules.update(uploads)

    def _build(self, modules: dict[str, dict[str, bytes]]) -> bytes:
        package, buffer = _unpickler.SHIPPED_PACKAGE, io.BytesIO()
        main = _MAIN.format(
            token=self._token, version=PYTHON_VERSION, package=package, has_modules=bool(modules)
        )
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("__main__.py", main)
            archive.writestr(f"{package}/__init__.py", "")
            for name in ("_wire.py", "_worker.py"):
                archive.writestr(f"{package}/{name}", Path(__file__).with_name(name).read_bytes())
            for path in Path(cloudpickle.__file__).parent.glob("*.py"):
                archive.writestr(f"cloudpickle/{path.name}", path.read_bytes())
            for files in modules.values():
                for name, content in files.items():
                    archive.writestr(f"modules/{name}", content)
        return buffer.getvalue()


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
        yield root.name, root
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


_sent_classes: collections.deque[type] = collections.deque(maxlen=1024)
"""Keeps the latest classes that were sent by value alive, because results refer to them."""

_sent_files: set[str] = set()
"""The source files of the functions that were sent by value."""

# The global random number generators, by class name. Copies of one would all return the same numbers.
_GENERATORS = {"Random": ("random", "_inst"), "RandomState": ("numpy.random.mtrand", "_rand")}


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is CodeType:
            # Some versions of cloudpickle drop the file name, which a traceback needs.
            _sent_files.add(obj.co_filename)
            return marshal.loads, (marshal.dumps(obj),)
        if (home := _GENERATORS.get(type(obj).__name__)) and obj is getattr(
            sys.modules.get(home[0]), home[1], None
        ):
            return pkgutil.resolve_name, (":".join(home),)
        is_new_class = isinstance(obj, type) and obj not in _wire.CLASS_IDS
        reduced = super().reducer_override(obj)
        if is_new_class and reduced is not NotImplemented:
            _sent_classes.append(obj)
        return reduced


def _name(value: object) -> str:
    return getattr(value, "__qualname__", None) or type(value).__qualname__


def _unpicklable(error: Exception, function: object, arguments: Mapping[str, object]) -> str:
    """Returns a message that names the argument that cannot be pickled, or else the function."""
    culprit = "the arguments"
    if function is not None:
        culprit = f"the function {_name(function)}, or a variable that it uses"
    for name, value in arguments.items():
        if isinstance(value, Future):
            return f"argument {name} is a future, which cannot be sent to a worker: pass future.result()"
        try:
            _wire.dump(value, _Pickler)
        except Exception:
            culprit = f"argument {name} (of type {type(value).__qualname__})"
            break
    return (
        f"cannot pickle {culprit}: {_wire.summary(error)}. Create objects such as locks, open files and "
        "connections inside the function"
    )


def _numbered(args: Sequence[object]) -> dict[str, object]:
    return {str(number): value for number, value in enumerate(args, 1)}


def encode_function(function: Callable[..., Any]) -> list[Buffer]:
    """Encodes the function that the chunks of a batch call."""
    try:
        return _wire.pack(_wire.CALL, [_wire.dump(function, _Pickler)])
    except Exception as error:
        raise SerializationError(_unpicklable(error, function, {})) from error


def encode_call(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[Buffer]:
    """Encodes one call with its function. The pieces refer to the memory of large arguments."""
    try:
        return _wire.pack(_wire.CALL, [_wire.dump((function, args, kwargs), _Pickler)])
    except Exception as error:
        raise SerializationError(_unpicklable(error, function, {**_numbered(args), **kwargs})) from error


def capture_calls(calls: Iterable[tuple[Any, ...]]) -> Iterator[_wire.Entry]:
    """Copies each call's arguments before it reads the next. A call that cannot be pickled fails alone."""
    record, are_scalars = _wire.Recorder(_Pickler).record, _wire.SCALARS.issuperset
    for args in calls:
        try:
            if len(args) == 1:
                entry = _wire.copy_flat(args[0]) or record(args)
            else:
                entry = args if are_scalars(map(type, args)) else record(args)
        except Exception as error:
            entry = record(_unpicklable(error, None, _numbered(args)))
        yield entry


def encode_chunk(calls: Sequence[_wire.Entry]) -> list[Buffer]:
    return _wire.pack(_wire.CHUNK, _wire.dump_entries(calls))


def decode_result(
    output: Buffer,
    *,
    count: int | None,
    cause: str | None,
    message: str,
    log: bytes,
    worker: str,
    trust_workers: bool,
) -> list[tuple[bool, Any]]:
    """Returns `(True, value)` or `(False, exception)` for each of an item's `count` calls.

    `cause` and `message` are those of the item's failure. Arrays share the memory of a writable `output`.
    """
    if cause is not None and not len(output):
        text = "".join(piece for is_stdout, piece in _pieces(log[-4096:]) if not is_stdout)
        return [(False, _item_error(cause, message, text, worker)) for _ in range(count or 1)]
    try:
        outcomes = _Response(worker, trust_workers).decode(output)
        if count not in (None, len(outcomes)):
            raise ValueError(f"it has {len(outcomes)} results instead of {count}")
        return outcomes
    except Exception as error:
        text = f"the response of {worker} is invalid: {_wire.summary(error)}"
        return [(False, SerializationError(text)) for _ in range(count or 1)]


class _Response:
    """Decodes the response of one worker."""

    def __init__(self, worker: str, is_trusted: bool) -> None:
        self.worker, self.is_trusted = worker, is_trusted
        self.version_note = ""

    def decode(self, output: Buffer) -> list[tuple[bool, Any]]:
        _, (report, entries, *pickles) = _wire.unpack(output)
        theirs, failures = _unpickler.load(report, is_trusted=False)
        if theirs != (ours := sys.version.split()[0]):
            self.version_note = f" (the worker runs Python {theirs}, and this process {ours})"
        large = iter(pickles)
        outcomes = [
            (True, entry[0]) if type(entry) is tuple else self.load((entry, []) if entry else next(large))
            for entry in _unpickler.load(entries, is_trusted=False)
        ]
        for position, (kind, message, text, details) in failures.items():
            is_loaded, value = outcomes[position]
            if kind != "raised":
                error = self.error(kind, message, details)
            elif is_loaded and isinstance(value, BaseException):
                error = value
            else:
                error = _unpickler.substitute_exception(details[0], details[1], self.is_trusted)
                text += f"The exception's attributes were lost: {value or 'they cannot be pickled'}\n"
            outcomes[position] = (False, _with_traceback(error, text, self.worker))
        return outcomes

    def load(self, segments: _wire.Segments) -> tuple[bool, Any]:
        try:
            return True, _unpickler.load(segments, self.is_trusted)
        except UntrustedResultError as error:
            return False, error.with_traceback(None)
        except Exception as error:
            failure = SerializationError(
                f"cannot unpickle the result from {self.worker}: {_wire.summary(error)}. Use the same "
                f"modules and package versions here and on the worker{self.version_note}"
            )
            failure.__cause__ = error
            return False, failure

    def error(self, kind: str, message: str, details: Any) -> BaseException:
        worker = self.worker
        if kind == "crash":
            return _item_error(details, message, "", worker)
        if kind == "module":
            module, interpreter = details
            top = module.partition(".")[0]
            return MissingModuleError(
                f"the worker {worker} has no module named {module!r}: install its package for {interpreter} "
                f"there, or, if it is your own code, call executor.upload({top})",
                name=module,
            )
        if kind == "memory":
            return MemoryLimitError(
                f"the function exceeded the memory limit of {details >> 20} MiB of address space on {worker} "
                f"({message}): use less memory, or raise drivers.process.memory-max there"
            )
        if kind == "load":
            return SerializationError(
                f"{worker} cannot unpickle {details}: {message}. Use the same modules and package versions "
                f"here and on the worker{self.version_note}"
            )
        if kind == "result":
            return SerializationError(
                f"{worker} cannot pickle the result (of type {details}): {message}. Return data instead of "
                f"objects such as generators, locks and open files{self.version_note}"
            )
        return SerializationError(message)


def _add_source(frame: re.Match[str]) -> str:
    """Adds the line of code to a frame whose file or notebook cell the worker does not have."""
    line = linecache.getline(frame[1], int(frame[2])).strip() if frame[1] in _sent_files else ""
    return f"{frame[0]}    {line}\n" if line else frame[0]


def _with_traceback(error: BaseException, text: str, worker: str) -> BaseException:
    if text.strip():
        text = re.sub(r'(?m)^  File "(.*)", line (\d{1,9}),? in .*\n(?!    )', _add_source, text)
        # Unlike an assignment, this works for a frozen dataclass.
        object.__setattr__(error, "__cause__", RemoteTraceback(f"on {worker}:\n{text.rstrip()}"))
    return error


# Workers run Linux, whose numbers differ from those of other clients.
_SIGNALS = {4: "SIGILL", 6: "SIGABRT", 7: "SIGBUS", 8: "SIGFPE", 9: "SIGKILL", 11: "SIGSEGV", 24: "SIGXCPU"}
_SIGNAL_HINTS = {
    9: "; the machine may have run out of memory: reserve enough with options(memory=...)",
    11: " (segmentation fault), which points to a bug in native code",
    24: " for exceeding drivers.process.cpu-seconds-max",
}


def _item_error(cause: str, message: str, log: str, worker: str) -> BaseException:
    """Returns the exception for a failure that the interpreter could not report itself.

    `cause` is a stable code, the same as in the JSON output of `phalanx batch`.
    """
    error: BaseException
    kind, _, number = cause.rpartition(" ")
    if kind == "signal":
        name, hint = _SIGNALS.get(int(number), cause), _SIGNAL_HINTS.get(int(number), "")
        error = InterpreterCrashError(f"the interpreter on {worker} was killed by {name}{hint}")
        error.signal = int(number)
    elif kind == "exit code":
        error = InterpreterCrashError(
            f"the interpreter on {worker} exited with code {number} before the function returned, for "
            "example through os._exit() or a native library's exit()"
        )
        error.exit_code = int(number)
    elif cause == "timeout":
        error = ItemTimeoutError(f"{message} on {worker}: raise options(timeout=...), or split the work")
    elif cause == "out of memory":
        error = MemoryLimitError(
            f"the function exceeded its memory limit on {worker}, and was killed: use less memory, or raise "
            "options(memory=...) or the worker's drivers.process.memory-max"
        )
    elif cause == "cancelled":
        error = CancelledError(message)
    else:
        error = refusal_error(f"{worker}: {message}") or WorkerError(f"{cause} on {worker}: {message}")
    return _with_traceback(error, log, worker)


# Parts of what `faulthandler` writes: a frame of the main loop, and the stack at a timeout.
_RUNTIME_FRAME = re.compile(r'(?m)^  File "(.*/runtime\.zip/.*|<frozen runpy>)", line \d+ in .*\n')
_INTERRUPTED_STACK = re.compile(r"Stack \(most recent call first\):\n(  File .*, line \d+ in .*\n)+\Z")


def _pieces(log: bytes) -> Iterator[tuple[bool, str]]:
    """Yields the pieces of a log in order, each with whether it is standard output."""
    log = bytes(log).replace(_wire.STDOUT_END + _wire.STDOUT_START, b"")
    for piece in log.split(_wire.STDOUT_START):
        stdout, _, stderr = piece.rpartition(_wire.STDOUT_END)
        for is_stdout, data in ((True, stdout), (False, stderr)):
            if data:
                yield is_stdout, _RUNTIME_FRAME.sub("", data.decode(errors="replace"))


def forward_output(log: bytes) -> None:
    """Writes what an item has printed to this process's standard output and standard error."""
    for is_stdout, text in _pieces(log):
        stream, text = sys.stdout if is_stdout else sys.stderr, _INTERRUPTED_STACK.sub("", text)
        # A missing or closed stream must not fail the item.
        with contextlib.suppress(AttributeError, OSError, ValueError):
            try:
                stream.write(text)
            except UnicodeEncodeError:
                stream.write(text.encode("ascii", "backslashreplace").decode())
            stream.flush()
