"""The main loop of an interpreter on a worker.

The client ships this module, its imports and cloudpickle in `runtime.zip`, so a worker needs no packages.
`docs/design/python.md` describes the frames and files through which the agent passes items.
"""

# Pickling runs the code of arbitrary classes, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import copyreg
import enum
import faulthandler
import functools
import io
import marshal
import mmap
import os
import pickle
import resource
import signal
import struct
import sys
import time
import traceback
import types
import weakref
import zipimport
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

import cloudpickle  # type: ignore[import-not-found, import-untyped, unused-ignore]

from . import _packages, _script, _staging, _values, _wire
from ._earlier_outputs import EarlierOutputs, MissingContentError
from ._file_access import FileAccess
from ._values import load as _load

_OUTPUT_BYTES_MAX = 1 << 20
"""How much an item may print to each stream. The rest is dropped."""

_FRAME_BYTES_MAX = 1 << 20
"""Larger results go through a file."""

_TEXT_MAX = 32 << 10
"""The length limit of an exception's message and of its traceback."""

_UNFIT = 0xFFFFFFFF
"""The position that makes another worker run the item, because this one lacks a module of the client."""

_HAS_FILES = 0xFFFFFFFE
"""The position that makes the agent collect `out/files`."""

_INITIALIZER = 0xFFFFFFFD
"""The position that stands for the initializer, so that the agent reports its crash like that of a call."""

_CHEAP_ITEM_TIME = 10.0
"""The seconds of work that are worth repeating on other workers, for a module that the client lacks too."""

_CLOCK_TICK_NS = 20_000_000
"""An upper bound on the resolution of a directory's modification time."""

_REQUEST = struct.Struct(">IQI")
_RESPONSE = struct.Struct(">IQB")

_Failure = tuple[str, str, str, Any]
"""A failure's kind, message, traceback and details, in built-in types. `_serialization` interprets them."""


class Terminated(BaseException):
    """Raised in a function that has timed out or was terminated, so that its `finally` blocks run."""


class _Output(io.RawIOBase):
    """A standard stream that writes to the item's log, up to a limit."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.written = 0

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.descriptor

    def write(self, data: Any) -> int:
        length = len(data)
        kept = bytes(data[: max(_OUTPUT_BYTES_MAX - self.written, 0)])
        if self.written <= _OUTPUT_BYTES_MAX < self.written + length:
            kept += b"\n[phalanx: output beyond %d bytes is dropped]\n" % _OUTPUT_BYTES_MAX
        self.written += length
        if kept and self.descriptor == 1:
            kept = _wire.STDOUT_START + kept + _wire.STDOUT_END
        while kept:
            kept = kept[os.write(self.descriptor, kept) :]
        return length


class _Buffer(io.BufferedWriter):
    def close(self) -> None:
        self.flush()


class _Stream(io.TextIOWrapper):
    """A standard stream that a call cannot close or detach, because later calls need it."""

    def close(self) -> None:
        self.flush()

    def detach(self) -> Any:
        return self.buffer


_own_classes: weakref.WeakSet[type] = weakref.WeakSet()
"""The classes that did not come from the client, although cloudpickle may have given them an ID since."""


def _name_of(cls: type) -> _wire.ClassName:
    identifier = None if cls in _own_classes else _wire.CLASS_IDS.get(cls)
    if identifier is None:
        _own_classes.add(cls)
    return str(cls.__module__), cls.__qualname__, identifier


def _lineage(error: BaseException) -> list[_wire.ClassName]:
    return [_name_of(cls) for cls in type(error).__mro__ if issubclass(cls, BaseException)]


def _shorten(text: str) -> str:
    half = _TEXT_MAX // 2
    return text if len(text) <= _TEXT_MAX else f"{text[:half]}\n[...]\n{text[-half:]}"


def _is_picklable(value: object) -> bool:
    try:
        _wire.dump(value, cloudpickle.Pickler)
    except Exception:
        return False
    return True


class _ResultPickler(_script.Pickler):
    """Pickles a result so that the client needs to run as little code as possible."""

    def reducer_override(self, obj: Any) -> Any:
        if isinstance(obj, type):
            name = _name_of(obj)
            if name[2] is not None:
                return _wire.find_class, (name,)
        elif isinstance(obj, BaseException):
            return self.reduce_exception(obj)
        # By default, these two types need `getattr`.
        elif isinstance(obj, enum.Enum):
            return type(obj), (obj._value_,)
        elif type(obj).__module__ == "zoneinfo" and getattr(obj, "key", None):
            return type(obj), (obj.key,)
        elif type(obj).__name__ == "PosixPath" and (text := _staging.current.client_path(str(obj))):
            return _wire.find_path, (text,)
        return super().reducer_override(obj)

    def reduce_exception(self, error: BaseException) -> Any:
        """Bypasses the class's `__init__`, whose parameters often differ from `args`."""
        cls = type(error)
        base = _wire.builtin_base(cls)
        reduced: Any = base.__reduce__(error)
        try:
            base.__new__(cls, *reduced[1])
        except TypeError:
            # An extension module defines the layout.
            return NotImplemented
        state = dict(reduced[2] or {}) if len(reduced) > 2 else {}
        slots: list[str] = copyreg._slotnames(cls)  # type: ignore[attr-defined]
        state.update((slot, getattr(error, slot)) for slot in slots if hasattr(error, slot))
        args = tuple(arg if _is_picklable(arg) else repr(arg) for arg in reduced[1])
        state = {key: value for key, value in state.items() if _is_picklable(value)}
        return _wire.make_exception, (_lineage(error), _shorten(_wire.message_of(error)), args, state)


def _missing_content(name: str) -> _Failure:
    return "earlier", f"the call needs the earlier content of {name}", "", None


def _describe(error: BaseException, kind: str, subject: str = "") -> _Failure:
    """Describes an exception from the function, or from pickling or unpickling `subject`."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    text = _shorten("".join(traceback.format_exception(type(error), error, frames)))
    message = _shorten(_wire.summary(error))
    if isinstance(error, ModuleNotFoundError) and isinstance(error.name, str):
        is_elsewhere = kind == "load" or error.name.partition(".")[0] in _packages.client_modules
        return "unfit" if is_elsewhere else "module", message, text, (error.name, sys.executable)
    if isinstance(error, _staging.OldWorkerError):
        return "outdated", "the worker is too old for an OutputPath", "", None
    if isinstance(error, MissingContentError):
        return _missing_content(str(error))
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    if isinstance(error, MemoryError) and limit != resource.RLIM_INFINITY:
        return "memory", message, text, limit
    if kind == "raised":
        return kind, message, text, (_lineage(error), _shorten(_wire.message_of(error)))
    return kind, message, text, subject


def _map_file(path: str) -> memoryview:
    """Removes a file and returns its bytes, which are read on demand and copied on write."""
    with open(path, "rb") as file:
        os.unlink(path)
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))


def _encode(results: list[_wire.Entry], failures: dict[int, _Failure]) -> list[_wire.Buffer]:
    report = _wire.dump((sys.version.split()[0], failures), pickle.Pickler)
    return _wire.pack(_wire.RESULTS, [report, *_wire.dump_entries(results)])


class _Scratch:
    """The working directory that is removed with the interpreter. Calls in the user's directory have none."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.modified = 0
        self.has_warned = False
        self.expected: set[str] = set()

    def names(self) -> set[str]:
        try:
            return set(os.listdir(self.path))
        except OSError:
            return set()

    def has_changed(self) -> bool:
        """Returns whether the entries may have changed since the last call. Listing them takes longer."""
        try:
            modified = os.stat(self.path).st_mtime_ns
        except OSError:
            return False

        # A further change within the same tick of the kernel's clock would get the same time.
        is_recent = time.time_ns() - modified < _CLOCK_TICK_NS
        earlier, self.modified = self.modified, 0 if is_recent else modified
        return modified != earlier

    def report(self) -> None:
        """Warns once of files that calls have left. The text names none, so the client can drop repeats."""
        if self.has_warned or not self.has_changed():
            return
        if self.names() - self.expected:
            self.has_warned = True
            os.write(
                2,
                b"phalanx: warning: calls wrote files that are discarded with their working directory: "
                b"write to an OutputPath or to shared storage, and delete temporary files\n",
            )


class _Worker:
    """Runs items one at a time. `directory` is the slot's directory."""

    def __init__(
        self,
        directory: str,
        requests: io.BufferedReader,
        responses: io.BufferedWriter,
        report_imports: Callable[[], None],
    ) -> None:
        self.directory, self.requests, self.responses = directory, requests, responses
        self.number = 0
        self.item: _wire.Buffer = b""
        _values.blobs = _values.BlobFiles(directory, self.request_blob)
        _staging.current = self.staging = _staging.Staging(directory)
        self.access = FileAccess(directory)
        # Every call starts in this directory.
        self.start = os.open(".", os.O_PATH)
        self.scratch = _Scratch(f"{directory}/work")
        self.initializer: bytes | None = None
        with suppress(OSError):
            self.initializer = zipimport.zipimporter(sys.argv[0]).get_data("initializer.pickle")
        self.report_imports = report_imports
        self.function: Any = None
        # The function's message if it has paths or values of `put`, of which each call gets its own copy.
        self.function_message: memoryview | None = None
        self.loaded_globals: dict[str, object] = {}
        self.function_failure: _Failure | None = None
        self.function_globals: frozenset[str] = frozenset()
        # The position of the running call and the number of calls, which the agent reads after a crash.
        with open(f"{directory}/out/progress", "r+b") as file:
            self.progress = memoryview(mmap.mmap(file.fileno(), 8)).cast("I")
        self.outputs = [_Output(1), _Output(2)]
        self.streams = [
            _Stream(_Buffer(output), "utf-8", "backslashreplace", line_buffering=True)
            for output in self.outputs
        ]
        sys.stdout, sys.stderr = self.streams

    def initialize(self, message: bytes, crash: _Failure | None) -> _Failure | None:
        from ._initializer import initialize

        if crash:
            return "initializer", f"the interpreter died ({crash[3]}) {crash[1]}".strip(), "", None
        self.progress[0], self.progress[1] = _INITIALIZER, _INITIALIZER + 1
        try:
            self.staging.is_initializing = True
            call, lasting = map(_load, _wire.unpack(message)[1])
            self.access.note_arguments(call[:2], is_lasting=True)
            initialize(call[0], call[1], functools.partial(_await, keeps_tasks=True))
            _script.lasting.update(lasting)
        except (Exception, SystemExit) as error:
            return _describe(error, "initializer")
        finally:
            self.progress[0] = self.progress[1] = 0
            self.staging.is_initializing = False
        self.staging.pin()
        self.scratch.expected = self.scratch.names()
        os.close(self.start)
        self.initializer, self.start = None, os.open(".", os.O_PATH)
        return None

    def load_function(self, crash: _Failure | None) -> None:
        """Prepares for another batch. After a failure of the initializer, the next batch runs it again."""
        self.function = self.function_message = None
        self.function_failure = self.initialize(self.initializer, crash) if self.initializer else None
        _script.begin_call()
        path = f"{self.directory}/function"
        if os.path.exists(path):
            try:
                message, count = _map_file(path), _values.loaded_messages
                self.function = _load(_wire.unpack(message)[1][0])
                self.function_message = message.toreadonly() if count != _values.loaded_messages else None
            except Exception as error:
                self.function_failure = self.function_failure or _describe(error, "load", "the function")
            _script.drop_leftovers()
        self.function_globals = frozenset(_script.brought)
        self.loaded_globals = _script.values_of(self.function_globals) if self.function_message else {}

    def reload_function(self, message: memoryview) -> Any:
        """Keeps the globals that calls have assigned, such as a lazily loaded model."""
        current = _script.values_of(self.loaded_globals)
        assigned = {name: it for name, it in current.items() if it is not self.loaded_globals[name]}

        function = _load(_wire.unpack(message)[1][0])
        self.loaded_globals = _script.values_of(self.function_globals)
        vars(_script.main).update(assigned)
        return function

    def run_calls(
        self, item: _wire.Buffer, failures: dict[int, _Failure], is_observed: bool
    ) -> list[_wire.Entry]:
        """Runs the calls that are not in `failures`, and returns a value or an exception for each."""
        kind, pickles = _wire.unpack(item)
        large = iter(pickles)
        calls = _load(next(large)) if kind == _wire.CHUNK else [None]
        results: list[_wire.Entry] = [(None,)] * len(calls)
        if self.function_failure:
            failures.update(dict.fromkeys(range(len(calls)), self.function_failure))
        function, progress, record = self.function, self.progress, _wire.Recorder(_ResultPickler).record
        brought, function_globals = _script.brought, len(self.function_globals)
        view = self.staging.view
        kwargs: dict[str, Any] = {}
        progress[1] = len(calls)
        for position, entry in enumerate(calls):
            segments = next(large) if entry is None else (entry, [])
            if position in failures:
                continue
            progress[0] = position
            if view:
                self.staging.clear_view()
            stage = "load"
            try:
                while True:
                    if self.function_message:
                        function = self.reload_function(self.function_message)
                    if kind == _wire.CALL:
                        _script.begin_call()
                        function, args, kwargs = _load(segments)
                        _script.drop_leftovers()
                    else:
                        args = entry if type(entry) is tuple else _load(segments)
                    if not (view and self.staging.switch_view()):
                        break
                if type(args) is str:
                    failures[position] = ("argument", args, "", None)
                    continue
                if is_observed:
                    self.access.note_arguments((args, kwargs, function))
                stage = "raised"
                value = function(*args, **kwargs)
                value = _await(value) if type(value) is types.CoroutineType else value
            except Terminated:
                raise
            except BaseException as error:
                subject = "the function or its arguments" if kind == _wire.CALL else "the arguments"
                failures[position] = _describe(error, stage, subject)
                # The frames would keep the call's memory during the next call.
                traceback.clear_frames(error.__traceback__)
                value = error if failures[position][0] == "raised" else None
            sys.stdout, sys.stderr = self.streams
            os.fchdir(self.start)
            try:
                # The next call may modify the value.
                flat = (value,) if type(value) in _wire.SCALARS else _wire.copy_flat(value)
                results[position] = flat or record(value, position + 1 < len(calls))
            except SystemExit as error:
                failures[position] = _describe(error, "raised")
                results[position] = record(error)
            except Exception as error:
                subject = f"{type(value).__module__}.{type(value).__qualname__}"
                failures.setdefault(position, _describe(error, "result", subject))
            if len(brought) > function_globals and kind == _wire.CHUNK:
                # The arguments have brought further globals.
                brought.intersection_update(self.function_globals)
                _script.drop_leftovers()
        progress[1] = 0
        return results

    def run_item(self, flags: bytearray, item: _wire.Buffer, *crashes: bytearray) -> tuple[bool, bytes]:
        """Returns whether a call has failed, and the output for the response."""
        is_new_batch, is_in_file = flags
        for output in self.outputs:
            output.written = 0
        _values.blobs.begin_item()
        failures: dict[int, _Failure] = {}
        for crash in crashes:
            position, cause, message = crash.decode().split("\n", 2)
            failures[int(position)] = ("crash", message, "", cause)
        initializer_crash = failures.pop(_INITIALIZER, None)
        self.item = _map_file(f"{self.directory}/in/item") if is_in_file else item

        # The client asks for a report on the files of a call that is cached or has outputs.
        request = _wire.trailer(self.item)
        outputs = self.begin_report(request) if request else None
        if is_new_batch:
            self.load_function(initializer_crash)

        start = time.monotonic()
        values = self.run_calls(self.item, failures, bool(request))
        is_cheap = time.monotonic() - start < _CHEAP_ITEM_TIME
        report = self.finish_report(outputs, len(values), failures) if request else b""
        if has_paths := bool(self.staging.client_paths):
            self.check_inputs(len(values), failures)

        parts = _encode(values, failures)
        if report:
            parts.append(_wire.pack_trailer(report))
        if sum(map(len, parts)) > _FRAME_BYTES_MAX:
            parts = self.write_result(parts, len(values), failures)
        for stream in self.streams:
            stream.flush()
        self.report_imports()
        self.scratch.report()

        if has_paths and self.staging.finish_item(bool(failures)):
            self.progress[0] = _HAS_FILES
        if failures:
            unfit = ("unfit", "outdated", "module") if is_cheap else ("unfit", "outdated")
            self.progress[0] = _UNFIT if any(it[0] in unfit for it in failures.values()) else 0
            # The agent shows the last line as the item's error.
            kind, message, _, details = failures[min(failures)]
            line = " ".join((details if kind == "crash" else message)[:500].split())
            parts.append(b"\n" + line.encode(errors="replace"))
        return bool(failures), b"".join(parts)

    def begin_report(self, request: bytes) -> EarlierOutputs | None:
        is_cached, entries = marshal.loads(request)
        outputs = None if entries is None else EarlierOutputs(self.staging.outputs_directory, entries)
        self.access.begin(is_cached, outputs)
        return outputs

    def finish_report(
        self, outputs: EarlierOutputs | None, count: int, failures: dict[int, _Failure]
    ) -> bytes:
        """Returns the client's `Report`.

        Fails a call that has used a placeholder, so that nothing of it is kept.
        """
        report: dict[str, Any] = {"reads": self.access.finish()}
        if outputs is not None:
            report |= outputs.finish(bool(failures), self.access.is_cached)
            if report["needed"] and not failures:
                failures.update(dict.fromkeys(range(count), _missing_content(report["needed"][0])))

        report = {name: it for name, it in report.items() if it}
        if not report:
            return b""

        import json  # Most interpreters never need it.

        return json.dumps(report).encode()

    def check_inputs(self, count: int, failures: dict[int, _Failure]) -> None:
        """Fails the calls if an input was modified, which a read-only mode does not prevent for root."""
        if (path := self.staging.check_inputs()) is not None:
            failures.update(dict.fromkeys(range(count), ("input", f"{path} was modified", "", None)))

    def write_result(
        self, parts: list[_wire.Buffer], count: int, failures: dict[int, _Failure]
    ) -> list[_wire.Buffer]:
        """Writes a large result to its file. Returns nothing, or else a result that reports the error."""
        path = f"{self.directory}/out/result"
        try:
            with open(path, "wb") as file:
                file.writelines(parts)
        except OSError as error:
            if os.path.exists(path):
                os.unlink(path)
            failure = ("crash", f"cannot write the result to the worker's disk: {error}", "", "storage error")
            failures.update(dict.fromkeys(range(count), failure))
            return _encode([(None,)] * count, failures)
        return []

    def receive(self) -> list[bytearray] | None:
        """Returns the values of the next frame, or `None` if the agent has closed the stream."""
        if not (header := self.requests.read(_REQUEST.size)):
            return None
        length, self.number, _attempt = _REQUEST.unpack(header)
        remaining, values = length - 12, []
        while remaining > 0:
            values.append(bytearray(int.from_bytes(self.requests.read(4), "big")))
            remaining -= 4 + self.requests.readinto(values[-1])
        return values

    def respond(self, has_failed: bool, output: bytes) -> None:
        self.responses.write(_RESPONSE.pack(9 + len(output), self.number, has_failed) + output)
        self.responses.flush()

    def request_blob(self, reference: bytes) -> None:
        self.respond(False, b"\0" + reference)
        if self.receive() is None:
            raise Terminated

    def serve(self) -> None:
        while values := self.receive():
            self.respond(*self.run_item(*values))
            if self.staging.is_damaged or self.access.is_outdated:
                os._exit(0)
            # Freeing a large item's pages would have delayed its result.
            self.item = b""


@functools.cache
def _event_loop() -> Any:
    """Calls share a loop, because the initializer's semaphores and connections belong to one."""
    import asyncio  # Importing it takes longer than the rest of the startup.

    return asyncio.new_event_loop()


def _await(value: Any, keeps_tasks: bool = False) -> Any:
    """Runs a coroutine, and returns any other value as it is."""
    if type(value) is not types.CoroutineType:
        return value
    import asyncio

    loop = _event_loop()
    earlier = asyncio.all_tasks(loop)
    asyncio.set_event_loop(loop)
    try:
        return loop.run_until_complete(value)
    finally:
        # As with `asyncio.run`, a call leaves no task behind, and gets to clean up if it is terminated.
        if not keeps_tasks and (remaining := asyncio.all_tasks(loop) - earlier):
            for task in remaining:
                task.cancel()
            loop.run_until_complete(asyncio.gather(*remaining, return_exceptions=True))
        asyncio.set_event_loop(None)


def _terminate(number: int, frame: object) -> NoReturn:
    raise Terminated


def _detach_child(descriptors: list[int]) -> None:
    """Keeps a forked process, such as one of `multiprocessing`, away from the frames."""
    with open(os.devnull, "r+b") as null:
        for descriptor in descriptors:
            os.dup2(null.fileno(), descriptor, inheritable=False)
    faulthandler.unregister(signal.SIGTERM)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _check_imports(archive: str) -> Callable[[], None]:
    """Returns a function that warns of imported modules that differ from the client's."""
    files = zipimport.zipimporter(archive)
    try:
        expected = files.get_data("globals")
    except OSError:
        return lambda: None
    from . import _import_hook
    from ._import_check import ImportCheck

    with suppress(OSError):
        _import_hook.sources.update(marshal.loads(files.get_data("sources")))
    return ImportCheck(expected).report


def _extract_modules(archive: str, directory: str) -> None:
    """Makes the caller's modules importable. Extension modules and data files do not work in an archive."""
    import zipfile

    with zipfile.ZipFile(archive) as files:
        for entry in files.infolist():
            if entry.filename.startswith("modules/"):
                os.chmod(files.extract(entry, directory), entry.external_attr >> 16)
    sys.path.insert(1, f"{directory}/modules")

    # As in the client, an own module hides one of the standard library.
    for name in sys.stdlib_module_names & {it.removesuffix(".py") for it in os.listdir(sys.path[1])}:
        sys.modules.pop(name, None)


def main(has_modules: bool) -> None:
    archive = sys.argv[0]
    directory = os.path.dirname(archive)
    descriptors = [int(number) for number in os.environ.pop("PHALANX_FRAMES").split(",")]
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    report_imports = _check_imports(archive)
    if has_modules:
        _extract_modules(archive, directory)
    if os.path.samefile(".", directory):
        os.mkdir("work")
        os.chdir("work")
    signal.signal(signal.SIGTERM, _terminate)
    faulthandler.enable(2)
    faulthandler.register(signal.SIGTERM, 2, all_threads=False, chain=True)
    os.register_at_fork(after_in_child=lambda: _detach_child(descriptors))
    try:
        with open(descriptors[0], "rb") as requests, open(descriptors[1], "wb") as responses:
            _Worker(directory, requests, responses, report_imports).serve()
    except Terminated:
        faulthandler.unregister(signal.SIGTERM)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)
    except BaseException:
        traceback.print_exc()
        # Unlike an ordinary exit, this does not wait for the threads that functions have left.
        os._exit(1)
