"""Calls that take and write files."""

from __future__ import annotations

import concurrent.futures
import functools
import gzip
import multiprocessing.pool
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx import InputPath, OutputPath
from phalanx._paths import CallPaths, DeclaredPath

# Files that are empty, part of the pickle, one chunk, and shared between interpreters.
SIZES = 0, 40, 5_000, 1_500_000


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("in/sub/empty").mkdir(parents=True)
    for size in SIZES:
        Path("in", str(size)).write_bytes(os.urandom(size))


@pytest.fixture(params=["local", "cluster"])
def pool(request: pytest.FixtureRequest, directory: None) -> Iterator[phalanx.Executor]:
    if request.param == "cluster":
        request.getfixturevalue("cluster")
    with phalanx.Executor() if request.param == "cluster" else phalanx.Executor.local(2) as executor:
        yield executor


@pytest.fixture
def single(directory: None) -> Iterator[phalanx.Executor]:
    with phalanx.Executor.local(1) as executor:
        yield executor


def tree(root: str) -> dict[Path, object]:
    return {
        path.relative_to(root): path.is_dir() or (path.read_bytes(), os.access(path, os.X_OK))
        for path in Path(root).rglob("*")
    }


def test_files_and_directories_arrive_and_return_unchanged(pool: phalanx.Executor) -> None:
    Path("in/sub/tool").write_bytes(os.urandom(2_000))
    Path("in/sub/tool").chmod(0o755)
    Path(os.fsdecode(b"in/sub/a b\n\xff")).write_text("odd")
    Path("outside").write_text("linked")
    Path("in/sub/inner").symlink_to("../40")
    Path("in/sub/outer").symlink_to(Path("outside").absolute())

    assert pool.submit(shutil.copytree, InputPath("in"), OutputPath("new/out")).result() == Path("new/out")
    assert tree("new/out") == tree("in")


def test_cache_repeats_only_the_calls_whose_inputs_have_changed(pool: phalanx.Executor) -> None:
    def append(source: InputPath, target: OutputPath, suffix: InputPath) -> tuple[str, bytes]:
        target.write_bytes(source.read_bytes() + suffix.read_bytes())
        return f"{source.parent.name}/{source.name}", os.urandom(8)

    sources = [InputPath("in", str(size)) for size in SIZES]
    targets = [OutputPath("out", it.name) for it in sources]
    suffix = InputPath("suffix")

    def run() -> list[tuple[str, bytes]]:
        results = [*pool.options(cache=True).map(functools.partial(append, suffix=suffix), sources, targets)]
        for source, target, (name, _) in zip(sources, targets, results, strict=True):
            assert (name, target.read_bytes()) == (str(source), source.read_bytes() + suffix.read_bytes())
        return results

    suffix.write_bytes(os.urandom(3_000))
    first = run()
    shutil.rmtree("out")
    sources[2].write_bytes(os.urandom(SIZES[2]))
    assert [a == b for a, b in zip(first, run(), strict=True)] == [True, True, False, True]

    suffix.write_bytes(os.urandom(3_000))
    assert set(first).isdisjoint(run())


def test_returned_output_is_the_input_of_a_later_call(single: phalanx.Executor) -> None:
    def double(source: Path, target: Path) -> Path:
        target.write_bytes(source.read_bytes() * 2)
        return target

    first = single.submit(double, InputPath("in/5000"), OutputPath("a"))
    second = single.submit(double, first, OutputPath("b").absolute())
    assert single.submit(lambda it: (it.stat().st_size, it.is_relative_to(os.getcwd())), second).result() == (
        20_000,
        False,
    )


def test_returned_output_has_only_what_its_own_call_wrote(single: phalanx.Executor) -> None:
    def split(directory: Path, texts: str) -> Path:
        directory.mkdir(exist_ok=True)
        for number, text in enumerate(texts):
            (directory / str(number)).write_text(text)
        return directory

    def join(directory: Path) -> str:
        return "".join(it.read_text() for it in sorted(directory.iterdir()))

    first, second = (single.submit(split, OutputPath("parts"), it).result() for it in ("abc", "d"))
    assert [single.submit(join, it).result() for it in (second, InputPath(second))] == ["d", "dbc"]
    assert "has changed since a call wrote it" in str(single.submit(join, first).exception())

    unwritten = single.submit(lambda it: it, OutputPath("in/40"))
    assert "did not write it" in str(single.submit(os.path.getsize, unwritten).exception())


def test_call_sees_its_own_files_side_by_side(single: phalanx.Executor) -> None:
    def siblings(paths: list[Path]) -> list[str]:
        return sorted(os.listdir(paths[0].parent))

    groups = [[InputPath("in/40"), InputPath("in/5000")], [InputPath("in/40")]]
    assert list(single.map(siblings, groups, chunksize=2)) == [["40", "5000"], ["40"]]
    assert "created on a worker" in str(single.submit(lambda: InputPath("in/40").read_bytes()).exception())


def test_failed_call_saves_nothing_and_fails_no_other(single: phalanx.Executor) -> None:
    def write(directory: Path, number: int) -> None:
        (directory / str(number)).write_text("x")
        assert number != 1

    Path("out").mkdir()
    write_out = functools.partial(write, OutputPath("out"))
    results = single.map(write_out, range(3), chunksize=3, return_exceptions=True)
    assert [it is None for it in results] == [True, False, True]
    assert sorted(os.listdir("out")) == ["0", "2"]

    sizes = single.map(os.path.getsize, [InputPath("missing"), InputPath("in/40")], return_exceptions=True)
    missing, size = sizes
    assert "cannot send InputPath('missing')" in str(missing) and size == 40


@pytest.mark.parametrize("size", SIZES[1:])
def test_write_to_an_input_fails_and_reaches_no_other_call(single: phalanx.Executor, size: int) -> None:
    def spoil(path: Path) -> None:
        path.chmod(0o644)
        path.write_text("spoiled")

    path = InputPath("in", str(size))
    with pytest.raises(phalanx.WorkerError, match=f"in/{size} was modified"):
        single.submit(spoil, path).result()
    assert single.submit(lambda it: it.read_bytes(), path).result() == path.read_bytes()


def test_lost_writes_are_reported(single: phalanx.Executor, caplog: pytest.LogCaptureFixture) -> None:
    def write_beside(path: Path) -> bool:
        existed = path.with_name("extra").exists()
        path.with_name("extra").write_text("x")
        return existed

    paths = InputPath("in/40"), InputPath("in/40"), OutputPath("out/a")
    assert [single.submit(write_beside, it).result() for it in paths] == [False] * 3
    assert "beside an InputPath" in caplog.text and "out/extra, which is discarded" in caplog.text
    assert not Path("out/extra").exists()

    with pytest.raises(phalanx.InvalidRequestError, match="two calls of the map wrote"):
        list(single.map(lambda path, text: path.write_text(text), [OutputPath("same")] * 2, "ab"))


def test_concurrent_calls_extend_one_file(pool: phalanx.Executor) -> None:
    def append(path: Path, text: str) -> None:
        with path.open("a") as file:
            file.write(text)

    for future in [pool.submit(append, OutputPath("log"), it) for it in "abcde"]:
        future.result()
    assert sorted(Path("log").read_text()) == [*"abcde"]


def test_programs_and_threads_get_the_earlier_content(single: phalanx.Executor) -> None:
    def append(path: Path) -> None:
        with path.open("a") as file:
            file.write("+")

    def append_in_thread(path: Path) -> None:
        with multiprocessing.pool.ThreadPool(1) as threads:
            threads.map(append, [path])

    def read_and_overwrite(path: Path) -> None:
        path.write_bytes(subprocess.check_output(["cat", path]) + b"!")

    Path("out").mkdir()
    Path("out/log").touch(0o600)
    Path("out/log").write_text("earlier lines")
    single.submit(append_in_thread, OutputPath("out/log")).result()
    single.submit(read_and_overwrite, OutputPath("out/log")).result()
    assert Path("out/log").stat().st_mode & 0o777 == 0o600

    single.submit(lambda out: subprocess.check_call(["gzip", out / "log"]), OutputPath("out")).result()
    assert os.listdir("out") == ["log.gz"]
    assert gzip.decompress(Path("out/log.gz").read_bytes()) == b"earlier lines+!"


def test_call_finds_its_file_in_a_large_shared_directory(single: phalanx.Executor) -> None:
    def count(out: Path, name: str) -> None:
        path = out / name
        path.write_text("again" if path.exists() else "first")

    def extend(out: Path, name: str) -> None:
        subprocess.check_call(["sh", "-c", 'printf + >> "$0"', out / name])

    Path("out").mkdir()
    for number in range(250):
        Path("out", str(number)).write_text("earlier")

    list(single.map(functools.partial(count, OutputPath("out")), ["0", "new"]))
    list(single.map(functools.partial(extend, OutputPath("out")), ["1"]))
    assert [Path("out", it).read_text() for it in ("0", "new", "1")] == ["again", "first", "earlier+"]


def test_cached_call_is_skipped_only_while_its_file_is_as_it_left_it(single: phalanx.Executor) -> None:
    def extend(path: Path) -> None:
        subprocess.check_call(["sh", "-c", 'printf + >> "$0"', path])

    def run() -> str:
        list(single.options(cache=True).map(extend, [OutputPath("log")]))
        return Path("log").read_text()

    assert run() == run() == "+"
    Path("log").write_text("mine")
    assert run() == "mine+"


def test_cache_notices_every_way_to_name_an_input(single: phalanx.Executor) -> None:
    def read(pattern: object) -> str:
        return subprocess.getoutput(f"cat {pattern} 2>/dev/null")

    path = Path("user-info/a.txt").absolute()
    load_once = functools.cache(lambda name: Path(name).read_text())
    calls: list[tuple[Any, object]] = [
        (lambda _: read(path), None),
        (lambda config: read(config.path), SimpleNamespace(path=path)),
        (lambda name: read(f"{name}/*"), str(path.parent)),
        (read, f"{path.parent}/[ab]*"),
        (lambda name: (Path(name, "other").read_text(), read(f"{name}/*.txt"))[1], str(path.parent)),
        (lambda name: load_once(name), str(path)),
    ]

    cached = single.options(cache=True)
    path.parent.mkdir()
    path.with_name("other").touch()
    assert next(cached.map(read, [str(path)])) == ""
    for text in ("first", "second"):
        path.write_text(text)
        for function, argument in [*calls, (read, str(path))]:
            assert next(cached.map(function, [argument])) == text, argument


def test_input_that_is_edited_during_a_cached_call_is_read_again(single: phalanx.Executor) -> None:
    def read(path: str) -> str:
        text = Path(path).read_text()
        if text == "first":
            subprocess.check_call(["sh", "-c", 'printf second > "$0"', path])
        return text

    Path("input").write_text("first")
    results = [next(single.options(cache=True).map(read, [os.path.abspath("input")])) for _ in range(2)]
    assert results == ["first", "second"]


def test_named_call_overwrites_short_files(cluster: DevCluster) -> None:
    def finish(out: Path) -> None:
        (out / "_SUCCESS").touch()
        subprocess.check_call(["sh", "-c", 'echo 42 > "$0"', out / "count"])

    Path("out").mkdir()
    Path("out/_SUCCESS").touch()
    Path("out/count").write_text("1")
    with phalanx.Executor() as pool:
        pool.options(name="short").submit(finish, OutputPath("out")).result()
    assert Path("out/count").read_text() == "42\n"


def test_file_that_changes_while_its_call_waits_is_an_error(single: phalanx.Executor) -> None:
    gate = concurrent.futures.Future[None]()
    future = single.submit(lambda path, _: path.read_bytes(), InputPath("in/5000"), gate)
    Path("in/5000").write_bytes(os.urandom(5_000))
    gate.set_result(None)
    assert "changed before it was sent" in str(future.exception())


def test_initializer_and_cached_function_keep_their_inputs() -> None:
    def remember(path: Path) -> None:
        os.environ["MODEL"] = str(path)

    model = InputPath("in/5000")
    load = functools.cache(lambda: model.read_bytes())
    with phalanx.Executor.local(1, initializer=remember, initargs=[InputPath("in/1500000")]) as pool:
        for _ in range(2):
            model.write_bytes(os.urandom(5_000))
            assert pool.submit(lambda: load()).result() == model.read_bytes()
            assert pool.submit(lambda: os.path.getsize(os.environ["MODEL"])).result() == 1_500_000


def test_named_map_saves_its_files_in_any_process(cluster: DevCluster) -> None:
    def copy(source: Path, target: Path) -> Any:
        return shutil.copyfile(source, target)

    with phalanx.Executor() as pool:
        results = pool.map(copy, [InputPath("in/5000")], [OutputPath("out/a")], name="copies")
        assert list(results) == [Path("out/a")]

    named = phalanx.batch("copies")
    with pytest.raises(phalanx.InvalidRequestError, match="directory="):
        list(named.results())
    assert list(named.results(directory="other")) == [Path("other/out/a").resolve()]
    assert Path("out/a").read_bytes() == Path("other/out/a").read_bytes() == Path("in/5000").read_bytes()
    named.remove()


def test_result_cannot_name_another_file_as_an_input() -> None:
    paths = CallPaths((DeclaredPath.of(OutputPath("out")),))
    names = "out/a", "out/../in/40", "in/40", "/etc/passwd"
    assert [type(paths.find({}, it)) is InputPath for it in names] == [True, False, False, False]
