"""A joblib backend that submits each batch of tasks to an `Executor`."""

from __future__ import annotations

import copy
import warnings
from collections.abc import Callable
from concurrent.futures import Future as AnyFuture
from typing import Any

import joblib  # type: ignore[import-not-found, import-untyped, unused-ignore]

from ._executor import Executor
from ._queue import Future
from ._session import cancel_all
from ._tracked_call import Occurrences

# The size from which an argument is sent once for a whole loop.
_SHARED_BYTES_MIN = 1 << 20

# A function, its arguments by position or keyword, and the index of each argument that is a shared value.
_Task = tuple[Callable[..., Any], dict[int | str, Any], dict[int | str, int]]


def _size(value: Any) -> int:
    """Returns the approximate bytes of an array, sparse matrix or pandas object, and 0 for other values."""
    package = type(value).__module__.partition(".")[0]
    if package == "pandas" and hasattr(value, "size"):
        size = value.size * 8
    elif package == "scipy":
        size = getattr(value, "nnz", 0) * 12
    else:
        size = getattr(value, "nbytes", 0) if package == "numpy" else 0
    return size if isinstance(size, int) else 0


def _runner(shared: list[Any]) -> Callable[[list[_Task]], list[Any]]:
    """Returns the function that runs on workers. It must not refer to this package, which they may lack."""

    def run(tasks: list[_Task]) -> list[Any]:
        results = []
        # A task has reserved its cores, so the loops inside it must not start further workers.
        with joblib.parallel_config(backend=joblib.parallel.SequentialBackend(nesting_level=1)):
            for function, arguments, references in tasks:
                # The interpreter keeps the shared values for later tasks, and this task may modify them.
                copies = copy.deepcopy({key: shared[index] for key, index in references.items()})
                arguments = {**arguments, **copies}
                positional = [value for key, value in arguments.items() if isinstance(key, int)]
                keywords = {key: value for key, value in arguments.items() if isinstance(key, str)}
                results.append(function(*positional, **keywords))
        return results

    return run


class _Loop:
    """The tasks of one call of a `joblib.Parallel`."""

    def __init__(self, executor: Executor) -> None:
        # As in a map, equal tasks are counted within their loop, so that a repeated loop finds its results.
        self.executor = executor.options()
        self.executor._occurrences = Occurrences()
        # The large arguments of the first task that has any, which later tasks usually repeat.
        self._shared: list[Any] = []
        self._submit_shared: Callable[..., Future[list[Any]]] | None = None
        self.pending: set[Future[list[Any]]] = set()

    def submit(self, calls: list[tuple[Callable[..., Any], tuple[Any, ...], dict[Any, Any]]]) -> Future[Any]:
        tasks = [self._task(function, dict(enumerate(args)) | kwargs) for function, args, kwargs in calls]
        if self._submit_shared is not None and any(references for _, _, references in tasks):
            future = self._submit_shared(tasks)
        else:
            future = self.executor.submit(_runner([]), tasks)
        self.pending.add(future)
        future.add_done_callback(lambda _: self.pending.discard(future))
        return future

    def _task(self, function: Callable[..., Any], arguments: dict[Any, Any]) -> _Task:
        if any(type(it).__name__ == "memmap" and it.mode in ("r+", "w+") for it in arguments.values()):
            message = "tasks get copies of a memmap, so their writes are lost: return values, or use mode='r'"
            warnings.warn(message, RuntimeWarning, stacklevel=1)
        if not self._shared:
            self._shared = [value for value in arguments.values() if _size(value) >= _SHARED_BYTES_MIN]
            if self._shared:
                self._submit_shared = self.executor._bind(_runner(self._shared))
        indices = {id(value): index for index, value in enumerate(self._shared)}
        references = {key: indices[id(value)] for key, value in arguments.items() if id(value) in indices}
        return function, {**arguments, **dict.fromkeys(references)}, references


class Backend(joblib.parallel.AutoBatchingMixin, joblib.ParallelBackendBase):  # type: ignore[misc, unused-ignore]
    """Joblib calls `submit` under a lock, from the loop's thread or from the callback of a finished task."""

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(self, executor: Executor) -> None:
        super().__init__(nesting_level=0)
        if executor._options.name is not None:
            raise ValueError("a name stands for one call or map; to resume joblib's loops, use cache=True")
        self._executor = executor
        self._loop = _Loop(executor)

    def activate(self, n_jobs: int) -> Any:
        """Returns the context manager that selects this backend."""
        return joblib.parallel_config(backend=self, n_jobs=n_jobs)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning; use -1 for all workers")
        n_jobs = -1 if n_jobs is None else n_jobs
        # With 1, joblib would run the tasks in this process, even if the cluster is only waiting for workers.
        return n_jobs if n_jobs > 0 else max(self._executor.capacity() + 1 + n_jobs, 2)

    def compute_batch_size(self) -> int:
        # Batches that adapt to the tasks' durations would differ in the next run.
        return 1 if self._executor._options.is_cached else int(super().compute_batch_size())

    def configure(self, n_jobs: int = 1, parallel: Any = None, initializer: object = None, **_: Any) -> int:
        slots = self.effective_n_jobs(n_jobs)
        if slots == 1:
            raise joblib.parallel.FallbackToBackend(joblib.parallel.SequentialBackend(nesting_level=0))
        if initializer is not None:
            raise ValueError(
                "pass the initializer to the executor: joblib_backend(Executor(initializer=...))"
            )

        # Joblib shares one backend between all loops, which may overlap as generators do. A loop that has its
        # own copy cannot abort the tasks of another.
        own = parallel._backend = copy.copy(self)
        own.parallel = parallel
        limit = None if n_jobs == -1 else min(slots, self._executor._options.max_running or slots)
        own._loop = _Loop(self._executor.options(max_running=limit))
        return slots

    def submit(self, func: Any, callback: Callable[[AnyFuture[Any]], None]) -> AnyFuture[Any]:
        future: AnyFuture[Any]
        try:
            future = self._loop.submit(func.items)
        except Exception as error:  # noqa: BLE001
            # An exception in a callback would be lost, and the loop would wait forever.
            future = AnyFuture()
            future.set_exception(error)
        future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, future: AnyFuture[Any]) -> Any:
        return future.result()

    def stop_call(self) -> None:
        # The next call of the same `Parallel` may pass the same arrays with other contents.
        self._loop = _Loop(self._loop.executor)

    def terminate(self) -> None:
        self.reset_batch_stats()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        with self.parallel._lock:
            pending = list(self._loop.pending)
        cancel_all(pending, kills=True)
