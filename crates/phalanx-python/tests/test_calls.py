"""What a call finds in its interpreter, and how an executor fits into other libraries."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx._program import find_program


def test_only_discarded_files_cause_a_warning(cluster: DevCluster, tmp_path: Path) -> None:
    for call, count in [
        ("Executor().submit(touch)", 1),
        ("Executor(initializer=touch).submit(int)", 0),
        ("Executor.local().submit(touch)", 0),
    ]:
        script = f"import pathlib, phalanx; touch = pathlib.Path('res.txt').touch; phalanx.{call}.result()"
        ended = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, check=True)
        assert ended.stderr.count(b"discarded") == count, call


def test_script_runs_as_with_a_process_pool() -> None:
    subprocess.run([sys.executable, Path(__file__).with_name("scripts") / "idioms.py"], check=True)


def test_every_call_starts_in_the_directory_that_the_initializer_left(cluster: DevCluster) -> None:
    def wander(_: int) -> str:
        start = os.getcwd()
        os.chdir("/")
        return start

    with phalanx.Executor(initializer=os.chdir, initargs=["/usr"]) as pool:
        assert list(pool.map(wander, range(2), chunksize=2)) == ["/usr", "/usr"]


def test_failed_initializer_fails_the_calls(cluster: DevCluster) -> None:
    with phalanx.Executor(initializer=int, initargs=["x"]) as pool:
        error = pool.submit(abs, 1).exception()
    assert isinstance(error, concurrent.futures.BrokenExecutor) and "invalid literal" in str(error)
    with phalanx.Executor(initializer=os._exit, initargs=[3]) as pool:
        error = pool.submit(abs, 1).exception()
    assert isinstance(error, concurrent.futures.BrokenExecutor) and "exit code 3" in str(error)


def test_the_string_false_turns_nothing_on(cluster: DevCluster) -> None:
    with pytest.raises(TypeError, match="trust_workers"):
        phalanx.Executor(trust_workers="false")  # type: ignore[arg-type]
    with phalanx.Executor() as pool, pytest.raises(ValueError, match="cache=False"):
        pool.options(cache="false")


def test_calls_get_variables_and_secrets(cluster: DevCluster) -> None:
    subprocess.run([find_program(), "vault", "put", "token"], input=b"hidden", check=True)
    with phalanx.Executor() as pool:
        view = pool.options(env={"A": "{}"}).options(
            env={"B": "b"}, secrets={"C": "token", "D": "file:token"}
        )
        read = lambda: [*map(os.getenv, "ABC"), Path(os.environ["D"]).read_text()]  # noqa: E731
        assert view.submit(read).result() == ["{}", "b", "hidden", "hidden"]
        assert pool.options(env={"A": "{}", "B": "b"}).submit(os.getenv, "C").result() is None
        with pytest.raises(ValueError, match="env"):
            pool.options(env={"A=": "b"})


def test_nested_submit_is_refused(cluster: DevCluster) -> None:
    with phalanx.Executor() as pool:
        for nested in (lambda: pool.submit(abs, 1), lambda: phalanx.Executor().submit(abs, 1)):
            assert "cannot submit further calls" in str(pool.submit(nested).exception())


def test_closed_executor_ends_its_interpreters(cluster: DevCluster, tmp_path: Path) -> None:
    # Some builds of Python lack `os.pidfd_open`. A FIFO becomes readable once its only writer has exited.
    os.mkfifo(fifo := str(tmp_path / "fifo"))
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)

    with phalanx.Executor() as pool:
        assert pool._max_workers == pool.capacity()
        pool.submit(os.open, fifo, os.O_WRONLY).result()
        assert not select.select([reader], [], [], 0)[0]

    assert select.select([reader], [], [], 60)[0]
    os.close(reader)


def test_event_loop_does_not_wait_for_a_cancellation(cluster: DevCluster) -> None:
    async def terminate() -> bool:
        return future.terminate()

    with socket.create_server(("127.0.0.1", 0)) as server, phalanx.Executor() as pool:
        future = pool.submit(lambda address: socket.create_connection(address).recv(1), server.getsockname())
        with server.accept()[0]:
            pool._session.bridge.process.send_signal(signal.SIGSTOP)
            try:
                assert not asyncio.run(terminate())
            finally:
                pool._session.bridge.process.send_signal(signal.SIGCONT)
            assert concurrent.futures.wait([future]).done and future.cancelled()


def test_names_that_the_script_deletes_are_gone_in_a_warm_interpreter() -> None:
    script = """
import phalanx
class Settings: rate = 5
def read(): return getattr(Settings, "rate", 0), abs(-1)
abs = str
with phalanx.Executor.local(1) as pool:
    assert pool.submit(read).result() == (5, "-1")
    del Settings.rate, abs
    assert pool.submit(read).result() == (0, 1)
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_code_in_a_shared_value_sees_the_script_as_it_is_at_submit() -> None:
    script = """
import concurrent.futures, functools, phalanx
class Model:
    bias = 1
    def read(self): return self.own, RATE, getattr(self, "bias", 0), abs(-1), type(model).__name__
@functools.cache
def rate(): return RATE
RATE, abs, model = 1, str, Model()
model.own = 1
with phalanx.Executor.local(1) as pool:
    original, model, cached = model, pool.put(model), pool.put(rate)
    nested, pool = pool.put([model]), pool.options(cache=True)
    def check(*expected):
        assert pool.submit(lambda it: it.read(), model).result() == expected
        assert pool.submit(lambda _, it: it[0].read(), Model, nested).result() == expected
        assert [*pool.map(lambda _: model.read(), range(2), chunksize=2)] == [expected] * 2
        assert pool.submit(lambda it: it(), cached).result() == RATE
    check(1, 1, 1, "-1", "Model")
    RATE = Model.bias = original.own = 2
    check(1, 2, 2, "-1", "Model")
    del Model.bias, abs
    check(1, 2, 0, 1, "Model")
    gate = concurrent.futures.Future()
    waiting = pool.submit(lambda it: it.read(), pool.submit(lambda _: original, gate))
    RATE = 3
    gate.set_result(None)
    assert waiting.result()[1] == 2
"""
    subprocess.run([sys.executable, "-c", script], check=True)
