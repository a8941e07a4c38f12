"""Tests of the joblib backend, with joblib itself and with scikit-learn."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx

joblib = pytest.importorskip("joblib")
numpy = pytest.importorskip("numpy")
Parallel, delayed = joblib.Parallel, joblib.delayed


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    """A socket to which tasks connect, to report that they run and to wait for the test."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(280)
        yield server


def test_loops_run_on_workers_and_nested_loops_stay_there(cluster: DevCluster) -> None:
    def outer(n: int, *, plus: int) -> tuple[int, set[int]]:
        pids = Parallel(n_jobs=-1)(delayed(os.getpid)() for _ in range(3))
        return n + plus, {os.getpid(), *pids}

    with phalanx.Executor() as pool, phalanx.joblib_backend(pool):
        assert joblib.effective_n_jobs(-1) == max(pool.capacity(), 2)
        results = Parallel()(delayed(outer)(n, plus=1) for n in range(30))
    assert [n for n, _ in results] == list(range(1, 31))
    assert all(len(pids) == 1 and os.getpid() not in pids for _, pids in results)


def test_error_kills_the_other_tasks_of_its_loop_only(cluster: DevCluster, listener: socket.socket) -> None:
    address = listener.getsockname()

    def wait(name: bytes = b"w") -> bytes:
        with socket.create_connection(address) as connection:
            connection.send(name)
            return connection.recv(1)

    def fail() -> None:
        wait(b"f")
        raise KeyError("boom")

    def accept() -> tuple[bytes, socket.socket]:
        connection = listener.accept()[0]
        connection.settimeout(120)
        return connection.recv(1), connection

    with phalanx.Executor() as pool, phalanx.joblib_backend(pool.options(cores=0.1)):
        other_loop = Parallel(return_as="generator")([delayed(wait)()])
        other = accept()[1]
        loop = Parallel(return_as="generator")([delayed(fail)(), delayed(wait)()])
        tasks = dict([accept(), accept()])
        with other, tasks[b"f"] as failing, tasks[b"w"] as waiting:
            failing.send(b"!")
            with pytest.raises(KeyError, match="boom"):
                list(loop)
            assert waiting.recv(1) == b""
            other.send(b"!")
            assert list(other_loop) == [b"!"]
        with pytest.raises(phalanx.SerializationError):
            Parallel()(delayed(str)(threading.Lock() if n == 20 else n) for n in range(30))


def test_large_argument_is_sent_once_and_tasks_may_modify_it(cluster: DevCluster) -> None:
    pickled = []

    class Marker:
        def __reduce__(self) -> tuple[Any, ...]:
            pickled.append(1)
            return int, ()

    def bump(n: int, data: Any) -> int:
        data[1] += n
        return int(data[1])

    data = numpy.zeros(1 << 17, dtype=object)
    data[0] = Marker()
    with phalanx.joblib_backend(), Parallel(batch_size=1) as parallel:
        assert parallel(delayed(bump)(n, data) for n in range(8)) == list(range(8))
        assert len(pickled) == 1
        data[1] = 10
        assert parallel([delayed(bump)(1, data=data)]) == [11]


def test_writable_memmap_causes_a_warning(cluster: DevCluster, tmp_path: Path) -> None:
    output = numpy.memmap(tmp_path / "output", mode="w+", shape=4)
    with phalanx.joblib_backend(), pytest.warns(RuntimeWarning, match="writes are lost"):
        assert Parallel()([delayed(len)(output)]) == [4]


def test_grid_search_survives_a_worker_and_a_control_node(
    failover_cluster: DevCluster, listener: socket.socket
) -> None:
    selection = pytest.importorskip("sklearn.model_selection")
    tree = pytest.importorskip("sklearn.tree").DecisionTreeClassifier(random_state=0)
    features, labels = pytest.importorskip("sklearn.datasets").load_iris(return_X_y=True)
    address, killed = listener.getsockname(), failover_cluster.directory / "killed"

    def score(model: Any, features: Any, labels: Any) -> Any:
        # The search cannot finish before the nodes are dead, and one task is running on the dead worker.
        if model.max_depth == 2 and not killed.exists():
            with contextlib.suppress(ConnectionError), socket.create_connection(address) as connection:
                connection.send(b"%d" % os.getpid())
                connection.recv(1)
        return model.score(features, labels)

    def kill() -> None:
        with listener, listener.accept()[0] as connection:
            failover_cluster.kill(failover_cluster.worker_of(int(connection.recv(100))))
            failover_cluster.kill("control-1")
            killed.touch()

    grid = {"max_depth": [1, 2, 3], "min_samples_leaf": [1, 20]}
    local = selection.GridSearchCV(tree, grid, cv=2).fit(features, labels)
    killer = threading.Thread(target=kill)
    killer.start()
    with phalanx.joblib_backend():
        remote = selection.GridSearchCV(tree, grid, cv=2, scoring=score).fit(features, labels)
    killer.join()
    assert len(failover_cluster.pids) == 3
    assert list(remote.cv_results_["mean_test_score"]) == list(local.cv_results_["mean_test_score"])
    assert remote.best_params_ == local.best_params_


def test_arguments_that_the_backend_cannot_obey_are_reported(cluster: DevCluster) -> None:
    with phalanx.joblib_backend():
        with pytest.raises(ValueError, match="initializer"):
            Parallel(n_jobs=2, initializer=int)([delayed(int)()])
        with pytest.warns(UserWarning, match="timeout"):
            Parallel(n_jobs=1, timeout=60)([delayed(int)()])
