"""Values, exceptions, output and modules on their way to a worker's interpreter and back."""

from __future__ import annotations

import asyncio
import collections
import dataclasses
import datetime
import enum
import importlib
import io
import json
import os
import pickle
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx import _unpickler


@pytest.fixture
def pool(cluster: DevCluster) -> Iterator[phalanx.Executor]:
    """An executor that does not trust its workers."""
    with phalanx.Executor() as executor:
        yield executor


def test_standard_types_and_own_classes_return_without_trust(pool: phalanx.Executor) -> None:
    @dataclasses.dataclass(frozen=True)
    class Point:
        x: int

    class Color(enum.Enum):
        RED = 1

    values = [
        Point(1),
        Color.RED,
        2j,
        Path("/a"),
        datetime.date(2000, 1, 2),
        collections.Counter("aab"),
        None,
    ]
    assert list(pool.map(lambda value: value, values, chunksize=4)) == values


def test_arrays_and_data_frames_return_without_trust(pool: phalanx.Executor) -> None:
    numpy, pandas = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    # The array is large enough to pass through files in both directions.
    doubled = pool.submit(lambda array: array.__imul__(2), numpy.arange(200_000)).result()
    assert (doubled == numpy.arange(200_000) * 2).all() and doubled.flags.writeable
    frame = pandas.DataFrame(
        {
            "text": ["a", None],
            "count": pandas.array([1, None], dtype="Int64"),
            "bin": pandas.cut([1.0, 5.0], 2),
            "time": pandas.date_range("2000-01-01", periods=2, tz="UTC"),
            "month": pandas.period_range("2000-01", periods=2, freq="M"),
            "span": pandas.to_timedelta([1, 2], unit="s"),
        },
        index=pandas.date_range("2000-01-01", periods=2),
    )
    assert pool.submit(lambda: frame).result().equals(frame)
    assert pool.submit(lambda: frame.iloc[0]).result().equals(frame.iloc[0])


def test_result_cannot_run_code_unless_workers_are_trusted(pool: phalanx.Executor, tmp_path: Path) -> None:
    class MakesDirectory:
        def __reduce__(self) -> Any:
            return os.mkdir, (str(tmp_path / "made"),)

    make = lambda is_bad: MakesDirectory() if is_bad else 1  # noqa: E731
    good, bad = pool.map(make, [False, True], chunksize=2, return_exceptions=True)
    assert good == 1 and isinstance(bad, phalanx.UntrustedResultError)
    assert "posix.mkdir" in str(bad) and "trust_workers=True" in str(bad)
    assert not (tmp_path / "made").exists()
    with phalanx.Executor(trust_workers=True) as trusting:
        assert trusting.submit(lambda: lambda: 7).result()() == 7


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("builtins", "eval"),
        ("builtins", "getattr"),
        ("builtins", "type"),
        ("numpy", "load"),
        ("pandas", "read_pickle"),
        ("phalanx", "Executor"),
        ("pathlib", "PosixPath.unlink"),
        (__name__, "subprocess.Popen"),
        (__name__, "Path"),
        (__name__, "pool"),
    ],
)
def test_only_listed_names_and_own_classes_are_unpickled(module: str, name: str) -> None:
    strings = b"".join(pickle.SHORT_BINUNICODE + bytes([len(it)]) + it.encode() for it in (module, name))
    with pytest.raises(phalanx.UntrustedResultError):
        _unpickler.load((memoryview(b"\x80\x05" + strings + pickle.STACK_GLOBAL + pickle.STOP), []), False)


def test_exception_returns_as_itself_with_its_traceback(pool: phalanx.Executor) -> None:
    class QuotaError(ValueError):
        def __init__(self, user: str, *, limit: int) -> None:
            super().__init__(f"{user} is over {limit}")
            self.limit, self.unpicklable = limit, (number for number in [1])

    def exceed_quota() -> None:
        raise QuotaError("ann", limit=3)

    error = pool.submit(exceed_quota).exception()
    assert type(error) is QuotaError and (str(error), error.limit) == ("ann is over 3", 3)
    assert isinstance(error.__cause__, phalanx.RemoteTraceback) and "raise QuotaError(" in str(
        error.__cause__
    )
    error = pool.submit(open, "/absent").exception()
    assert type(error) is FileNotFoundError and error.filename == "/absent"
    error = pool.submit(json.loads, "[1,").exception()
    assert type(error) is json.JSONDecodeError and error.pos == 3
    error = pool.submit(sys.exit, 4).exception()
    assert type(error) is SystemExit and error.code == 4


def test_exception_of_an_unknown_class_keeps_its_name_and_bases(pool: phalanx.Executor) -> None:
    def fail() -> None:
        class RemoteOnlyError(KeyError):
            pass

        raise RemoteOnlyError("k")

    error = pool.submit(fail).exception()
    assert isinstance(error, KeyError) and (type(error).__name__, str(error)) == ("RemoteOnlyError", "'k'")


def test_output_is_forwarded_bounded_and_never_a_frame(
    pool: phalanx.Executor, capsys: pytest.CaptureFixture[str]
) -> None:
    def chatter() -> str:
        print("out")
        print("err", file=sys.stderr)
        os.write(1, b"native\n")
        subprocess.run(["echo", "child"], check=True)
        print("x" * (2 << 20), end="")
        return sys.stdin.read()

    assert pool.submit(chatter).result() == ""
    out, err = capsys.readouterr()
    assert out.startswith("out\nxxx") and out.endswith("is dropped]\n") and len(out) < (1 << 20) + 100
    assert err == "err\nnative\nchild\n"


def test_call_cannot_break_the_streams_of_later_calls(
    pool: phalanx.Executor, capsys: pytest.CaptureFixture[str]
) -> None:
    def abuse(number: int) -> None:
        sys.stdout.close()
        stream: Any = sys.stdout
        sys.stdout = io.TextIOWrapper(stream.detach())
        print(number)

    list(pool.map(abuse, range(3), chunksize=3))
    assert capsys.readouterr().out == "0\n1\n2\n"


def test_global_random_generators_are_not_copied(pool: phalanx.Executor) -> None:
    for draw in (random.random, pytest.importorskip("numpy").random.rand):
        assert pool.submit(draw).result() != pool.submit(draw).result()


def test_coroutine_function_is_awaited(pool: phalanx.Executor) -> None:
    async def double(number: int) -> int:
        return await asyncio.to_thread(lambda: 2 * number)

    results: list[Any] = list(pool.map(double, [1, 2]))
    assert results == [2, 4]


def test_uploaded_package_replaces_its_earlier_version(
    pool: phalanx.Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = tmp_path / "shipped"
    package.mkdir()
    (package / "__init__.py").write_text("def read():\n    return open(__path__[0] + '/data').read()\n")
    monkeypatch.syspath_prepend(tmp_path)
    shipped = importlib.import_module("shipped")
    for text in ("one", "two"):
        (package / "data").write_text(text)
        pool.upload(shipped)
        assert pool.submit(shipped.read).result() == text
