"""Runs Python functions on a Phalanx cluster.

with phalanx.Executor() as pool:  # or Executor.local(), which needs no cluster
    squares = list(pool.map(lambda n: n * n, range(1000)))
    model = pool.options(gpu=1, retries=2).submit(train, data).result()
"""

from ._client import Cluster, HandlerError
from ._cluster_errors import (
    BrokenExecutorError,
    ClusterError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
    UnreachableError,
    UnschedulableError,
)
from ._errors import (
    InterpreterCrashError,
    ItemTimeoutError,
    MemoryLimitError,
    MissingModuleError,
    PhalanxError,
    PythonVersionError,
    RemoteTraceback,
    SerializationError,
    UntrustedResultError,
    WorkerError,
)
from ._executor import Executor
from ._joblib import joblib_backend
from ._named import NamedMap, batch
from ._paths import InputPath, OutputPath
from ._queue import Future
from ._sharing import SharedValue

__all__ = [
    "BrokenExecutorError",
    "Cluster",
    "ClusterError",
    "Executor",
    "Future",
    "HandlerError",
    "InputPath",
    "InterpreterCrashError",
    "InvalidRequestError",
    "ItemTimeoutError",
    "MemoryLimitError",
    "MissingModuleError",
    "NamedMap",
    "NotFoundError",
    "OutputPath",
    "PermissionDeniedError",
    "PhalanxError",
    "PythonVersionError",
    "RemoteTraceback",
    "SerializationError",
    "SharedValue",
    "UnreachableError",
    "UnschedulableError",
    "UntrustedResultError",
    "WorkerError",
    "batch",
    "joblib_backend",
]
