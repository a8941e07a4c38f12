"""Large arguments, which the bridge holds and sends to the workers."""

from __future__ import annotations

import os
import pickle
import random
import socket
import zlib
from pathlib import Path
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx._bridge import Bridge, Reply

DATA = random.Random(0).randbytes(5 << 20)


@pytest.fixture
def stores(monkeypatch: pytest.MonkeyPatch) -> list[Reply]:
    """The bridge's reply for each large item."""
    replies: list[Reply] = []
    store = Bridge.store

    def spy(*args: Any) -> Reply:
        replies.append(store(*args))
        return replies[-1]

    monkeypatch.setattr(Bridge, "store", spy)
    return replies


def held(stores: list[Reply]) -> list[bool]:
    return ["held" in reply.result()[0] for reply in stores]


def test_held_argument_is_copied_at_submission(stores: list[Reply]) -> None:
    data = bytearray(DATA)
    with phalanx.Executor.local(max_workers=1) as pool:
        future = pool.submit(zlib.crc32, pickle.PickleBuffer(data))
        data[-1] ^= 1
        assert future.result() == zlib.crc32(DATA)
    assert held(stores) == [True]


def test_result_frees_its_item(cluster: DevCluster, stores: list[Reply]) -> None:
    with phalanx.Executor() as pool:
        assert pool.submit(len, bytes(64 << 20)).result() == 64 << 20
        status = Path(f"/proc/{pool._session.bridge.process.pid}/status").read_text()
    assert held(stores) == [True]
    assert int(status.partition("RssAnon:")[2].split()[0]) < 64 << 10


def test_named_map_stores_its_items(cluster: DevCluster, stores: list[Reply]) -> None:
    with phalanx.Executor() as pool:
        assert list(pool.map(zlib.crc32, [DATA], name="stored")) == [zlib.crc32(DATA)]
    phalanx.batch("stored").remove()
    assert held(stores) == [False]


def test_item_is_sent_again_after_a_crash_and_for_a_retry(cluster: DevCluster, stores: list[Reply]) -> None:
    marker = cluster.directory / "retried"

    def check(data: bytes) -> int:
        return zlib.crc32(data) if data else os._exit(1)

    def fail_once(data: bytes) -> int:
        if not marker.exists():
            marker.touch()
            raise KeyError
        return zlib.crc32(data)

    with phalanx.Executor() as pool:
        crash, checksum = pool.map(check, [b"", DATA], chunksize=2, return_exceptions=True)
        assert isinstance(crash, phalanx.InterpreterCrashError) and checksum == zlib.crc32(DATA)
        assert pool.options(retries=1).submit(fail_once, DATA[1:]).result() == zlib.crc32(DATA[1:])
    assert held(stores) == [True, True]


def test_call_survives_its_worker_and_the_clients_control_node(
    failover_cluster: DevCluster, stores: list[Reply]
) -> None:
    def check(data: bytes, address: tuple[str, int]) -> int:
        with socket.create_connection(address) as connection:
            connection.send(b"%d" % os.getpid())
            connection.recv(1)
        return zlib.crc32(data)

    secret = failover_cluster.credential.with_name("secret")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        phalanx.Executor(address=failover_cluster.address(), secret_file=secret) as pool,
    ):
        future = pool.submit(check, DATA, listener.getsockname())
        with listener.accept()[0] as first:
            failover_cluster.kill(failover_cluster.worker_of(int(first.recv(100))))
            failover_cluster.kill("control-1")
            with listener.accept()[0] as second:
                second.recv(100)
        assert future.result() == zlib.crc32(DATA)
        assert pool.capacity() > 0
    assert held(stores) == [True]
