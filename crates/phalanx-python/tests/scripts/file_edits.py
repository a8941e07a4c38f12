"""Edits files at random between calls, and compares each result and its files with those of a direct call.

The arguments are those of `edits.py`.
"""

import functools
import operator
import os
import random
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import phalanx


@functools.cache
def load_model(path: Path) -> str:
    return path.read_text()


def predict(path: Path) -> str:
    return load_model(path)


def read_file(path: str) -> str:
    return Path(path).read_text()


def read_directory(path: Path) -> list[str]:
    return sorted(it.read_text() for it in path.iterdir())


def rewrite(out: Path, count: int) -> None:
    shutil.rmtree(out / "parts", ignore_errors=True)
    (out / "parts").mkdir(parents=True)
    for number in range(count):
        (out / "parts" / f"{number}.txt").write_text(str(count))


def shrink(out: Path, count: int) -> None:
    for path in sorted(out.glob("parts/*"))[count:]:
        path.unlink()


def extend(out: Path, count: int) -> None:
    out.mkdir(exist_ok=True)
    with (out / "log.txt").open("a") as file:
        file.write(f"{count}\n")


def insert(out: Path, count: int) -> Any:
    out.mkdir(exist_ok=True)
    with closing(sqlite3.connect(out / "rows.db")) as database, database:
        database.execute("create table if not exists rows (value)")
        database.execute("insert into rows values (?)", [count])
        return database.execute("select * from rows").fetchall()


def draw(_: int) -> bytes:
    return os.urandom(8)


def files(root: str) -> dict[Path, bytes]:
    return {it.relative_to(root): it.read_bytes() for it in Path(root).rglob("*") if it.is_file()}


def call(function: Any, *args: Any) -> Any:
    if choices.random() < 0.5:
        return pool.submit(function, *args).result()
    [result] = pool.map(function, *zip(args))
    return result


constructor, salt, seed = sys.argv[1:]
choices = random.Random(seed)
Path("data").mkdir(exist_ok=True)
model = Path("data/model").absolute()
model.write_text("first")
result: object
expected: object

with operator.attrgetter(constructor)(phalanx)() as executor:
    pool = executor.options(cache=salt or False, max_running=1)
    for step in range(30):
        value = choices.randrange(3)
        if choices.random() < 0.5:
            choices.choice([model, Path("data/other")]).write_text(str(value))

        function: Any = choices.choice([predict, read_file, read_directory, rewrite, shrink, extend, insert])
        if function is predict:
            result, expected = call(predict, phalanx.InputPath("data/model")), model.read_text()
        elif function in (read_file, read_directory):
            argument = str(model) if function is read_file else model.parent
            result, expected = call(function, argument), function(argument)
        else:
            # The cache would skip an equal call whose file is as it has left it.
            value = 100 * int(seed) + step if function in (extend, insert) else value
            result = call(function, phalanx.OutputPath("out"), value), files("out")
            expected = function(Path("direct"), value), files("direct")
        assert result == expected, (step, function, result, expected)

    replicates = list(pool.map(draw, [0] * 5))
    assert len({*replicates, *(pool.submit(draw, 1).result() for _ in range(3))}) == 8
    assert (list(pool.map(draw, [0] * 5)) == replicates) == bool(salt)
