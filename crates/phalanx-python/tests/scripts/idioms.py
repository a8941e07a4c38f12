"""Idioms that work with `ProcessPoolExecutor`, and that depend on being defined in `__main__`."""

import dataclasses
import functools
import multiprocessing
import os
import pickle
import threading
from typing import Any, NewType

import phalanx

Id = NewType("Id", int)
LOCK, LOCAL = threading.Lock(), threading.local()
STATE: dict[str, Any] = {}
scale, count, model = 1, 0, ""


@dataclasses.dataclass
class Table:
    rows: Id
    source = ""

    @functools.cached_property
    def size(self) -> int:
        return self.rows * scale


def initialize(name: str) -> None:
    global model, count
    model = Table.source = LOCAL.name = name
    STATE["generator"], count = (name for _ in range(9)), 0


def read_state() -> tuple[str, int, int]:
    global count
    with LOCK:
        count += 1
    return model + Table.source + LOCAL.name + next(STATE["generator"]), count, scale


@functools.cache
def load() -> tuple[int, bytes]:
    return scale, os.urandom(8)


@functools.lru_cache(maxsize=99)
def fibonacci(n: int) -> int:
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


@functools.singledispatch
def describe(value: object) -> str:
    return "other"


describe.register(Table, lambda _: "table")


def grow(table: Table) -> Table:
    with LOCK:
        return Table(Id(table.size + fibonacci(1)))


def inner_pool(method: str) -> int:
    with multiprocessing.get_context(method).Pool(1) as inner:
        return inner.apply_async(grow, [Table(Id(2))]).get(60).rows


with phalanx.Executor.local(1, initializer=initialize, initargs=["m"]) as pool:
    assert pool.submit(read_state).result() == ("mmmm", 1, 1)
    assert len({pool.submit(lambda: load()).result() for _ in range(3)}) == 1
    earlier = pool.put(Table(Id(1)))
    scale = 3
    assert pool.submit(read_state).result() == ("mmmm", 2, 3)
    assert pool.submit(load).result()[0] == 3
    assert pool.submit(lambda _: scale, earlier).result() == 3
    assert pool.submit(fibonacci, 80).result() == fibonacci(80)
    assert list(pool.map(describe, [1, earlier])) == ["other", "table"]
    assert pool.submit(lambda it: pickle.loads(pickle.dumps(it)), Table(Id(4))).result() == Table(Id(4))
    assert list(pool.map(inner_pool, ["fork", "spawn", "forkserver"])) == [7, 7, 7]
