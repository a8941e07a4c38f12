"""`Executor` and named maps on real clusters. Named pipes hold calls at known points."""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import pickle
import queue
import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError, ThreadPoolExecutor, TimeoutError, wait
from logging.handlers import QueueHandler
from pathlib import Path
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx


@pytest.fixture(scope="module")
def pool() -> Iterator[phalanx.Executor]:
    """An executor that runs one call at a time."""
    with phalanx.Executor.local(1) as executor:
        yield executor
        executor.terminate()


@pytest.fixture
def gate(tmp_path: Path) -> Path:
    """A pipe. Opening it for writing waits until a call reads it, and closing it lets that call return."""
    os.mkfifo(tmp_path / "gate")
    return tmp_path / "gate"


def start(source: str, *arguments: object, **environment: str) -> subprocess.Popen[str]:
    preamble = "import os, pathlib, signal, sys, phalanx\nsignal.signal(2, signal.default_int_handler)\n"
    return subprocess.Popen(
        [sys.executable, "-c", preamble + textwrap.dedent(source), *map(str, arguments)],
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def wait_until_killed(descriptor: int) -> None:
    """Returns once the call that reads the other end of a gate is gone."""
    with pytest.raises(BrokenPipeError):
        while True:
            os.write(descriptor, b" ")


def test_futures_work_with_threads_callbacks_and_asyncio(pool: phalanx.Executor) -> None:
    with ThreadPoolExecutor(8) as threads:
        sums = threads.map(lambda n: pool.submit(sum, [n], start=1).result(), range(40))
        assert list(sums) == list(range(1, 41))

    chained: queue.Queue[phalanx.Future[int]] = queue.Queue()
    pool.submit(abs, -2).add_done_callback(lambda done: chained.put(pool.submit(abs, -3 * done.result())))
    assert chained.get().result() == 6

    async def remote() -> int:
        return await asyncio.get_running_loop().run_in_executor(pool, abs, -4)

    assert asyncio.run(remote()) == 4


def test_map_keeps_order_and_isolates_failures(pool: phalanx.Executor) -> None:
    assert list(pool.map(lambda a, b: a * b, range(50), itertools.repeat(2))) == list(range(0, 100, 2))
    assert list(pool.map(abs, [])) == []
    results: list[Any] = list(pool.map(lambda n: 6 // n, [1, 0, 2, 3], chunksize=3, return_exceptions=True))
    assert isinstance(results.pop(1), ZeroDivisionError) and results == [6, 3, 2]

    raising = pool.map(lambda n: 6 // n, [1, 0, 2])
    assert next(raising) == 6
    with pytest.raises(ZeroDivisionError):
        next(raising)


@pytest.mark.parametrize("size", [1, 100_000])
def test_map_copies_each_input_and_each_result(
    pool: phalanx.Executor, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("phalanx._executor._READ_AHEAD_BYTES_MAX", 150_000)
    source, target = bytearray(size), bytearray(size)

    def inputs() -> Iterator[list[Any]]:
        for source[0] in range(4):
            yield [source, pickle.PickleBuffer(source)]

    def fill(views: list[Any]) -> list[Any]:
        target[0] = views[0][0] + views[1][0]
        return [target, pickle.PickleBuffer(target)]

    results = pool.map(fill, inputs(), chunksize=4)
    assert [(a[0], b[0]) for a, b in results] == [(0, 0), (2, 2), (4, 4), (6, 6)]
    assert list(pool.map(list.pop, [[1, 2]] * 3, chunksize=3)) == [2, 2, 2]
    row: dict[str, int] = {}
    assert list(pool.map(lambda n: row.__ior__({"n": n}), range(2), chunksize=2)) == [{"n": 0}, {"n": 1}]


def test_retries_and_timeouts_apply_to_one_call(pool: phalanx.Executor, tmp_path: Path) -> None:
    # A second run of the successful call would fail too.
    paths = [tmp_path / "absent/child", tmp_path / "new"]
    results = pool.options(retries=1).map(os.mkdir, paths, chunksize=2, return_exceptions=True)
    assert [type(result) for result in results] == [FileNotFoundError, type(None)]
    numbers = itertools.count()
    results = pool.options(timeout=600).map(lambda _: None, numbers, chunksize=5, buffersize=1)
    assert next(numbers) == 1


def test_callback_that_waits_fails_instead_of_blocking(pool: phalanx.Executor, gate: Path) -> None:
    errors: queue.Queue[object] = queue.Queue()

    def callback(_: object) -> None:
        try:
            errors.put(pool.submit(int).result())
        except RuntimeError as error:
            errors.put(error)

    pool.submit(gate.read_text).add_done_callback(callback)
    gate.write_text("")
    assert "callback cannot wait" in str(errors.get())


def test_delivered_results_are_freed(pool: phalanx.Executor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("phalanx._queue._DELIVERED_BYTES_MAX", 0)
    view = pool.options(priority=1)
    view.submit(bytes, 1 << 20).result()
    queues = [each for each in pool._session._open_queues() if each._template.options == view._options]
    assert all(each._is_closed for each in queues)


def test_buffered_map_reads_its_input_on_demand(pool: phalanx.Executor) -> None:
    numbers = itertools.count()
    results = pool.map(str, numbers, buffersize=2)
    assert [next(results) for _ in range(3)] == ["0", "1", "2"]
    assert next(numbers) == 5


def test_large_values_are_copied_at_submission(pool: phalanx.Executor) -> None:
    data = bytearray(b"x" * 300_000)
    future = pool.submit(lambda view: bytes(view).upper(), pickle.PickleBuffer(data))
    data[-1] = 0
    assert future.result() == b"X" * 300_000
    assert list(pool.map(lambda n: data[n], [0, -1])) == [ord("x"), 0]


def test_full_queue_is_replaced(pool: phalanx.Executor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("phalanx._queue._ITEMS_MAX", 3)
    monkeypatch.setattr("phalanx._queue._BACKLOG_MAX", 1)
    sizes = [0, 1, 2, 3, 4, 5, 6, 100_000, 8, 9]
    for view in (pool, pool.options(max_running=1)):
        assert list(view.map(len, map(bytes, sizes))) == sizes


def test_output_and_progress_reach_the_caller(
    pool: phalanx.Executor, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "tqdm.auto", None)
    list(pool.map(print, ["hello"], progress=True))
    output = capsys.readouterr()
    assert output.out == "hello\n" and "of 1 calls finished" in output.err


def test_cancel_spares_a_running_call_and_terminate_kills_it(pool: phalanx.Executor, gate: Path) -> None:
    running = pool.submit(gate.read_text)
    with gate.open("wb", buffering=0) as held:
        marker = gate.with_name("marker")
        waiting = pool.submit(marker.touch)
        with pytest.raises(TimeoutError):
            next(pool.map(abs, [1], timeout=0))
        assert not running.cancel()
        assert waiting.cancel() and running.terminate()
        both: list[phalanx.Future[Any]] = [waiting, running]
        assert not wait(both, timeout=0).not_done
        wait_until_killed(held.fileno())
    assert not pool.submit(marker.exists).result()


def test_invalid_options_are_refused(pool: phalanx.Executor) -> None:
    mistakes: list[Callable[[], object]] = [
        lambda: pool.options(memory=512),
        lambda: pool.options(memory="2"),
        lambda: pool.options(priority=10**20),
        lambda: pool.options(timeout=1e30),
        lambda: pool.options(cores=-1),
        lambda: pool.options(timeout=0),
        lambda: pool.options(memory="much").submit(int).result(),
        lambda: pool.options(selector="a &&").submit(int).result(),
        lambda: pool.map(abs, [1], chunksize=0),
        lambda: pool.map(abs, [1], name="needs-a-cluster"),
    ]
    for mistake in mistakes:
        with pytest.raises(ValueError):
            mistake()
    with pytest.raises(ValueError, match="max_workers must be greater than 0"):
        phalanx.Executor.local(max_workers=0)
    text: Any = "5s"
    with pytest.raises(TypeError, match="timeout must be a number"):
        pool.options(timeout=text)


def test_calls_that_no_worker_can_run_fail(cluster: DevCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with phalanx.Executor() as pool:
        assert pool.capacity() > 0 and pool.options(selector={"zone": "moon"}).capacity() == 0
        with pytest.raises(phalanx.UnschedulableError, match="resources"):
            pool.options(cores=100_000).submit(len, bytes(100_000)).result()
        with pytest.raises(phalanx.UnschedulableError, match="zone=moon"):
            list(pool.options(selector={"zone": "moon"}).map(abs, [1]))
        assert pool.submit(abs, -1).result() == 1


def test_missing_cluster_is_reported_at_once(tmp_path: Path) -> None:
    with pytest.raises(phalanx.UnreachableError):
        phalanx.Executor(socket=tmp_path / "absent")


def test_dead_bridge_fails_all_futures(cluster: DevCluster, gate: Path) -> None:
    with phalanx.Executor() as pool:
        future = pool.submit(gate.read_text)
        with gate.open("w"):
            pool._session.bridge.process.kill()
            assert isinstance(future.exception(), BrokenExecutor)
        with pytest.raises(BrokenExecutor, match="signal 9"):
            pool.submit(int)


def test_exit_waits_for_futures_and_leaves_nothing(tmp_path: Path) -> None:
    source = """
        pool = phalanx.Executor.local()
        future = pool.submit(abs, -1)
        if os.fork() == 0:
            try:
                pool.submit(int)
            except RuntimeError as error:
                print("fork" in str(error))
            sys.exit()
        os.wait()
        pool.submit(print, future.result())
    """
    with start(source, TMPDIR=str(tmp_path)) as client:
        assert client.communicate()[0] == "True\n1\n"
    assert client.returncode == 0 and not list(tmp_path.iterdir())


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_unnamed_work_ends_with_its_client(cluster: DevCluster, gate: Path, number: int) -> None:
    source = """
        with phalanx.Executor() as pool:
            pool.submit(pathlib.Path(sys.argv[1]).read_text).result()
    """
    with start(source, gate) as client, gate.open("wb", buffering=0) as held:
        os.killpg(client.pid, number)
        assert client.wait() == -number
        wait_until_killed(held.fileno())


def test_named_map_outlives_its_client(cluster: DevCluster, gate: Path) -> None:
    source = """
        gate = pathlib.Path(sys.argv[1])
        with phalanx.Executor() as pool:
            call = lambda n: gate.read_text() if n == 0 else "x" * (100_000 // (n - 3))
            pool.map(call, range(5), chunksize=2, name="outlives")
    """
    with start(source, gate) as client:
        assert client.wait() == 0
    named = phalanx.batch("outlives")
    with pytest.raises(TimeoutError):
        next(named.results(timeout=0))
    gate.write_text("late")
    results = list(named.results(return_exceptions=True))
    assert isinstance(results.pop(3), ZeroDivisionError) and results == ["late", "", "", "x" * 100_000]
    named.remove()
    with pytest.raises(phalanx.NotFoundError):
        phalanx.batch("outlives")


def test_paused_map_says_why_it_waits_and_can_be_cancelled(cluster: DevCluster, gate: Path) -> None:
    records: queue.Queue[logging.LogRecord] = queue.Queue()
    with phalanx.Executor() as pool, ThreadPoolExecutor(1) as thread, pytest.MonkeyPatch.context() as patch:
        results = pool.map(Path.read_text, [gate], name="paused")
        subprocess.run([os.environ["PHALANX_PROGRAM"], "batch", "pause", "paused"], check=True)
        patch.setattr(logging.getLogger("phalanx"), "handlers", [QueueHandler(records)])
        first = thread.submit(next, results)
        try:
            while "is paused" not in records.get(timeout=60).getMessage():
                pass
        finally:
            phalanx.batch("paused").cancel()
        assert isinstance(first.exception(), CancelledError)
