"""The entry point of the joblib backend. Importing this module does not import joblib."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from ._executor import Executor


@contextmanager
def joblib_backend(
    executor: Executor | None = None, *, n_jobs: int = -1, cache: bool | str | None = None
) -> Iterator[None]:
    """Runs this thread's joblib loops, such as those of scikit-learn, on a cluster.

    Args:
        executor: Selects the cluster and the tasks' options, and stays open. The default is a new
            `Executor()`.
        n_jobs: The limit on concurrent tasks, for loops that set none. -1 uses all matching workers.
        cache: Reuses the results of equal tasks, as in `Executor.options`.
    """
    from ._joblib_backend import Backend

    with (
        Executor() if executor is None else nullcontext(executor) as pool,
        Backend(pool.options(cache=cache)).activate(n_jobs),
    ):
        yield
