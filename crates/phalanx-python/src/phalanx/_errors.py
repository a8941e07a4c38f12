"""The exceptions for work that could not run. An exception that a function raises comes back as itself."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any

NESTED_SUBMIT = (
    "a call cannot submit further calls, because it would keep the slot that they wait for: submit them from "
    "the client, and pass their futures as arguments"
)


class PhalanxError(Exception):
    """The base class of this package's exceptions."""


class SerializationError(PhalanxError, pickle.PicklingError):
    """A function, an argument or a result could not be pickled or unpickled."""


class UntrustedResultError(SerializationError):
    """A result has a type that is unpickled only if the workers are trusted."""

    batch: str | None = None
    """The name by which `phalanx.batch` finds the result in any process, if the cluster keeps it."""
    _load: Callable[[], Any] | None = None

    def load_trusted(self) -> Any:
        """Returns the refused result. This lets its worker run code in this process."""
        if self._load is None:
            raise SerializationError("only the process that has refused a result can load it from the error")
        return self._load()

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.args, {"batch": self.batch}

    def __str__(self) -> str:
        later = f", and with trust so does phalanx.batch({self.batch!r}).results()" if self.batch else ""
        return super().__str__() + later


class MissingModuleError(PhalanxError, ModuleNotFoundError):
    """A worker's interpreter cannot import the module `name`."""


class PythonVersionError(PhalanxError):
    """The workers run another minor version of Python than this process."""


class InterpreterCrashError(PhalanxError):
    """The interpreter died while it ran the function."""

    signal: int | None = None
    """The signal that killed the interpreter, if any."""
    exit_code: int | None = None
    """The interpreter's exit code, if it exited."""


class ItemTimeoutError(PhalanxError):
    """The function ran for longer than the `timeout` option allows.

    This is not a `TimeoutError`, by which a future reports that it is not done yet.
    """


class MemoryLimitError(PhalanxError, MemoryError):
    """The function exceeded its memory limit."""


class WorkerError(PhalanxError):
    """A worker could not start the function or store its result, or was lost too often."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker. Its message is the traceback there."""
