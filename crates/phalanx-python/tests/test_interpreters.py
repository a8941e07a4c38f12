"""Warm interpreters, and functions that break them."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx import _batches


@pytest.fixture(scope="module")
def pool() -> Iterator[phalanx.Executor]:
    with phalanx.Executor.local(max_workers=1) as executor:
        yield executor


def test_interpreter_stays_warm_between_calls_and_maps(pool: phalanx.Executor) -> None:
    first = pool.submit(os.getpid).result()
    assert list(pool.map(lambda _: os.getpid(), [0])) == [first]
    assert list(pool.map(lambda number: (number, os.getpid()), [1])) == [(1, first)]


def test_thread_pools_match_the_cores(cluster: DevCluster) -> None:
    with phalanx.Executor() as pool:
        assert pool.submit(os.getenv, "OMP_NUM_THREADS").result() == os.getenv("OMP_NUM_THREADS", "1")


def test_each_bad_call_of_a_chunk_fails_alone(pool: phalanx.Executor) -> None:
    class Unloadable:
        def __reduce__(self) -> Any:
            return int, ("not a number",)

    def act(action: Any) -> Any:
        actions: dict[str, Any] = {
            "crash": lambda: signal.raise_signal(signal.SIGSEGV),
            "exit": lambda: os._exit(3),
            "lock": threading.Lock,
            "import": lambda: __import__("absent_module"),
        }
        return actions.get(action, lambda: action)()

    actions = [1, "crash", "exit", "lock", "import", threading.Lock(), Unloadable(), 2]
    outcomes = list(pool.map(act, actions, chunksize=len(actions), return_exceptions=True))
    first, crash, exited, result, module, argument, unloadable, last = outcomes
    assert (first, last) == (1, 2)
    assert isinstance(crash, phalanx.InterpreterCrashError) and "segmentation fault" in str(crash)
    assert isinstance(exited, phalanx.InterpreterCrashError) and exited.exit_code == 3
    assert isinstance(result, phalanx.SerializationError) and "_thread.lock" in str(result)
    assert isinstance(module, phalanx.MissingModuleError) and module.name == "absent_module"
    assert isinstance(argument, phalanx.SerializationError) and "argument 1 (of type lock)" in str(argument)
    assert isinstance(unloadable, phalanx.SerializationError) and "not a number" in str(unloadable)


def test_crash_shows_where_it_happened(pool: phalanx.Executor) -> None:
    def dereference_null() -> None:
        signal.raise_signal(signal.SIGSEGV)

    error = pool.submit(dereference_null).exception()
    assert isinstance(error, phalanx.InterpreterCrashError) and error.signal == 11
    assert "dereference_null" in str(error.__cause__)
    assert pool.submit(abs, -1).result() == 1


def test_timeout_ends_the_function(pool: phalanx.Executor) -> None:
    with pytest.raises(phalanx.ItemTimeoutError):
        pool.options(timeout=0.2).submit(signal.pause).result()
    assert pool.submit(abs, -1).result() == 1


def test_exceeded_memory_need_kills_the_function(pool: phalanx.Executor) -> None:
    def hoard(size: int) -> int:
        data = b"x" * size
        if data:
            signal.pause()
        return size

    limited = pool.options(memory="64MiB")
    error, size = limited.map(hoard, [80 << 20, 0], chunksize=2, return_exceptions=True)
    assert isinstance(error, phalanx.MemoryLimitError) and size == 0


def test_exceeded_address_space_limit_is_named(pool: phalanx.Executor) -> None:
    def allocate() -> None:
        import resource

        # Without a cgroup, the worker enforces its memory limit in the same way.
        resource.setrlimit(resource.RLIMIT_AS, (8 << 30, resource.RLIM_INFINITY))
        bytearray(9 << 30)

    with pytest.raises(phalanx.MemoryLimitError, match="8192 MiB"):
        pool.submit(allocate).result()


def test_terminated_function_runs_its_finally_block(pool: phalanx.Executor) -> None:
    def wait(address: tuple[str, int]) -> None:
        with socket.create_connection(address) as connection:
            try:
                connection.sendall(b"a")
                connection.recv(1)
            finally:
                connection.sendall(b"z")

    with socket.create_server(("127.0.0.1", 0)) as server:
        future = pool.submit(wait, server.getsockname())
        with server.accept()[0] as connection:
            assert connection.recv(1) == b"a"
            future.terminate()
            assert connection.recv(1) == b"z"
    assert pool.submit(abs, -1).result() == 1


def test_other_python_version_is_refused(monkeypatch: pytest.MonkeyPatch, cluster: DevCluster) -> None:
    monkeypatch.setattr(_batches, "PYTHON_VERSION", "3.9")
    with phalanx.Executor(environment=False) as pool, pytest.raises(phalanx.PythonVersionError, match="3.9"):
        pool.submit(abs, 1).result()


def test_exit_in_a_pickle_fails_only_its_call(pool: phalanx.Executor) -> None:
    class ExitsWhenDumped:
        def __reduce__(self) -> Any:
            raise SystemExit(1)

    class ExitsWhenLoaded:
        def __reduce__(self) -> Any:
            return sys.exit, (1,)

    futures: list[phalanx.Future[Any]] = [pool.submit(id, ExitsWhenDumped())]
    futures += [pool.submit(ExitsWhenLoaded), pool.submit(ExitsWhenDumped)]
    assert pool.submit(abs, -1).result() == 1
    assert [type(it.exception()) for it in futures] == [phalanx.SerializationError] * 2 + [SystemExit]
