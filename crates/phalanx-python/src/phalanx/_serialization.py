"""Turns the responses of workers into values and errors."""

# Pickling runs the code of arbitrary classes, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import contextlib
import functools
import linecache
import logging
import re
import sys
import time
from collections.abc import Iterator
from concurrent.futures import CancelledError
from typing import Any

from . import _unpickler, _wire
from ._cluster_errors import BrokenExecutorError
from ._compat import refusal_error
from ._encoder import sent_files
from ._errors import (
    NESTED_SUBMIT,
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
    for warning in _WARNING.findall(log) if log else ():
        _warn(warning.decode(errors="replace").replace("{worker}", worker))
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
        except (Exception, SystemExit) as error:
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
        if kind in ("module", "unfit"):
            module, interpreter = details
            top = module.partition(".")[0]
            if top == "phalanx":
                return MissingModuleError(
                    f"the worker {worker} lacks phalanx, and {NESTED_SUBMIT}", name=module
                )
            return MissingModuleError(
                f"the worker {worker} has no module named {module!r}: name its package in "
                f"Executor(environment=...), install it for {interpreter} there, or, if it is your own code, "
                f"call executor.upload({top})",
                name=module,
            )
        if kind == "outdated":
            return WorkerError(f"{worker} is too old for an OutputPath: upgrade it to 0.1.15 or later")
        if kind == "earlier":
            return WorkerError(
                f"{message}, which named work cannot get: pass that file as an InputPath, and write "
                "to a new one"
            )
        if kind == "input":
            return WorkerError(f"the input {message} on {worker}: copy it first, or write to an OutputPath")
        if kind == "initializer":
            return BrokenExecutorError(f"the executor's initializer failed on {worker}: {message}")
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
    line = linecache.getline(frame[1], int(frame[2])).strip() if frame[1] in sent_files else ""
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


# A line that the cluster or the main loop has added to a log. An interpreter does not know its worker's name.
_WARNING = re.compile(rb"(?<!\x02)phalanx: warning: ([^\n\x02\x03]*)\n")


# The number of seconds before the same warning is logged again.
_WARNING_INTERVAL = 600


@functools.lru_cache(1024)
def _first_arrival(text: str) -> float:
    return time.monotonic()


@functools.lru_cache(1024)
def _log_once(text: str, interval: float) -> None:
    logging.getLogger("phalanx").warning("phalanx: %s", text)


def _warn(text: str) -> None:
    """Logs a warning once in each interval since its first arrival, although each interpreter repeats it."""
    first = _first_arrival(text)
    _log_once(text, (time.monotonic() - first) // _WARNING_INTERVAL)


def _pieces(log: bytes) -> Iterator[tuple[bool, str]]:
    """Yields the pieces of a log in order, each with whether it is standard output."""
    log = _WARNING.sub(b"", log).replace(_wire.STDOUT_END + _wire.STDOUT_START, b"")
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
