"""`put`, large values that are shared automatically, and futures as arguments."""

from __future__ import annotations

import concurrent.futures
import operator
import os
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx._sharing import Sharing

numpy = pytest.importorskip("numpy")
LENGTH = 140_000
Pending = concurrent.futures.Future[Any]


@pytest.fixture(scope="module")
def pool() -> Iterator[phalanx.Executor]:
    with phalanx.Executor.local(max_workers=1) as executor:
        yield executor


@pytest.mark.parametrize("step", [1, 2])
def test_changes_by_the_client_or_by_a_call_reach_no_other_call(pool: phalanx.Executor, step: int) -> None:
    def spoil(array: Any, _: object = None) -> int:
        total = int(array.sum())
        array += 1
        return total

    # NumPy pickles a strided array as `bytes`.
    array, futures, values = numpy.zeros(step * LENGTH)[::step], [], [0, 0, 0, 1, 1, 1, 2, 0]
    shared = pool.put(array)
    for array[1] in values:
        futures.append(pool.submit(spoil, array))
    assert [it.result() for it in futures] == values
    array[1] = 5
    assert list(pool.map(spoil, [shared, shared, array, array, array], chunksize=5)) == [0, 0, 5, 5, 5]
    assert list(pool.map(partial(spoil, shared), range(3), chunksize=3)) == [0, 0, 0]


def test_shared_values_keep_their_types_at_any_depth(pool: phalanx.Executor) -> None:
    large = [b"b" * (1 << 20), bytearray(1 << 20), "é" * (1 << 19), list(range(20_000))]
    nested = pool.put({"large": pool.put(large), "small": pool.put(None)})
    describe: Any = lambda it: ([(type(each), len(each), each[-1]) for each in it["large"]], it["small"])  # noqa: E731
    assert pool.submit(describe, nested).result() == describe({"large": large, "small": None})
    with pytest.raises(phalanx.SerializationError, match="lock"):
        pool.put(threading.Lock())


def test_interpreters_map_one_file_for_a_repeated_array(pool: phalanx.Executor) -> None:
    def locate(array: Any) -> tuple[int, str]:
        maps = Path("/proc/self/maps").read_text()
        return os.getpid(), maps.partition(f"{array.ctypes.data:x}-")[2].split()[4]

    array = numpy.arange(LENGTH)
    pool.submit(len, array).result()
    first, second = (it.submit(locate, array).result() for it in (pool, pool.options(env={"A": "b"})))
    assert first[0] != second[0] and first[1] == second[1] != "0"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can read the I/O counters of an agent")
def test_client_uploads_a_value_once_for_all_its_maps(cluster: DevCluster) -> None:
    def written() -> int:
        return int(Path(f"/proc/{cluster.pids['control-1']}/io").read_text().split()[3])

    with phalanx.Executor() as pool:
        shared = pool.put(os.urandom(8 << 20))
        before = written()
        assert [next(pool.map(len, [shared])) for _ in range(4)] == [8 << 20] * 4
        assert written() - before < 32 << 20


def test_named_map_keeps_its_shared_values_and_finds_them_again(cluster: DevCluster) -> None:
    data = os.urandom(1 << 20)
    for _ in range(2):
        with phalanx.Executor() as pool:
            pool.map(len, [pool.put(data[:50_000]), data, data], name="shared")
    assert list(phalanx.batch("shared").results()) == [50_000, len(data), len(data)]
    phalanx.batch("shared").remove()


def test_values_are_sent_in_full_while_a_worker_is_too_old(
    cluster: DevCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Sharing, "_is_possible", False)
    with phalanx.Executor() as pool:
        shared = pool.put(bytes(1 << 20))
        assert not shared._blobs and pool.submit(len, shared).result() == 1 << 20


def test_future_is_replaced_by_its_result_as_it_was_when_it_finished(pool: phalanx.Executor) -> None:
    first, last, other = Pending(), Pending(), [0]
    joined: Pending = pool.submit(sum, [first, pool.submit(list, last)], start=other)
    other.append(-1)
    first.set_result([1])
    first.result().append(-1)
    last.set_result((2,))
    assert joined.result() == [0, 1, 2] and pool.submit(len, joined).result() == 3


def test_failure_and_cancellation_reach_only_dependent_calls(pool: phalanx.Executor) -> None:
    gate = Pending()
    failed, cancelled = pool.submit(operator.truediv, 1, gate), pool.submit(abs, gate)
    chain = failed
    for _ in range(1200):
        chain = pool.submit(abs, chain)
    results = pool.map(abs, [-1, chain, cancelled, gate], chunksize=4, return_exceptions=True)
    assert cancelled.cancel()
    gate.set_result(0)
    assert [type(it) for it in results] == [int, ZeroDivisionError, concurrent.futures.CancelledError, int]


def test_shutdown_runs_waiting_calls_and_terminate_cancels_them(cluster: DevCluster) -> None:
    with phalanx.Executor() as pool:
        never = pool.submit(abs, Pending())
        pool.terminate()
        last = pool.submit(operator.neg, pool.submit(abs, pool.submit(int, "-3")))
    assert never.cancelled() and last.result(0) == -3


def test_done_future_is_copied_again_only_after_its_result_was_read(pool: phalanx.Executor) -> None:
    future = pool.submit(str.split, "a b")
    concurrent.futures.wait([future])
    assert [pool.submit(len, future).result() for _ in range(2)] == [2, 2]
    assert len(future._copies or ()) == 1

    future.result().append("c")
    assert pool.submit(len, future).result() == 3
