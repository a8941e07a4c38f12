"""A call gives the result of calling its function at `submit`, whatever was edited or has run before."""

from __future__ import annotations

import shutil
import textwrap
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]
from test_environments import install, run

import phalanx
from phalanx._wheels import repack

pytestmark = pytest.mark.usefixtures("cluster")

EXECUTORS = ["Executor", "Executor.local"]


@pytest.mark.parametrize("cache", ["", "cached"])
@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("name", ["edits.py", "file_edits.py"])
def test_results_follow_random_edits(tmp_path: Path, name: str, executor: str, cache: str) -> None:
    script = Path(__file__).with_name("scripts").joinpath(name).read_text()
    # The second process meets the results that the first one has cached.
    for seed in (1, 2):
        done = run(tmp_path, f"import sys; sys.argv[1:] = {[executor, cache, str(seed)]!r}\n{script}")
        assert done.stderr == ""


def test_global_that_is_not_sent_is_an_error(tmp_path: Path) -> None:
    script = """
        import phalanx
        rate = 1
        class Reader:
            def read(self): return rate
        def look_up(name, _=None): return globals()[name]
        with phalanx.Executor.local(1) as pool:
            assert pool.submit(Reader().read).result() == 1
            assert type(pool.submit(look_up, "rate").exception()) is KeyError
            _, error = pool.map(look_up, ["rate"] * 2, [Reader(), 0], chunksize=2, return_exceptions=True)
            assert type(error) is KeyError
    """
    run(tmp_path, script)


def test_initializer_may_be_async_and_tried_locally(tmp_path: Path) -> None:
    script = """
        import asyncio, phalanx
        async def connect():
            global loop, limit
            loop, limit = asyncio.get_running_loop(), asyncio.Semaphore(1)
        async def call():
            async with limit:
                return loop is asyncio.get_running_loop()
        asyncio.run(connect())
        with phalanx.Executor.local(1, initializer=connect) as pool:
            assert pool.submit(call).result() and all(pool.map(lambda _: call(), range(2)))
    """
    run(tmp_path, script)


def test_local_calls_run_the_imported_source_at_its_own_path(tmp_path: Path) -> None:
    script = """
        import pathlib, sys, phalanx, own
        with phalanx.Executor.local(1) as pool:
            pathlib.Path("own.py").write_text("def work(): return 300, __file__")
            number, path = pool.options(cache=True).submit(own.work).result()
            assert path == own.__file__
            print(number)
    """
    (tmp_path / "own.py").write_text("def work(): return 6, __file__")
    assert [run(tmp_path, script).stdout for _ in range(2)] == ["6\n", "300\n"]


@pytest.mark.parametrize(
    ("body", "is_reused"),
    [("None", True), ("__import__('rep' + 'ort'[:3])", False), ("print('report.show', end='')", False)],
)
def test_only_reachable_edits_discard_results(tmp_path: Path, body: str, is_reused: bool) -> None:
    script = f"""
        import dataclasses, os, statistics, phalanx, report
        @dataclasses.dataclass
        class Settings:
            average: object = statistics.mean
            words: frozenset = frozenset("abcdef")
        def draw(_): return {body} and 0 or os.urandom(4).hex()
        print(phalanx.Executor().options(cache=True).submit(draw, Settings()).result())
    """
    (tmp_path / "report.py").write_text("")
    first = run(tmp_path, script).stdout
    (tmp_path / "report.py").write_text("# A comment")
    assert (run(tmp_path, script).stdout == first) == is_reused


def test_modules_keep_their_data_programs_and_metadata(tmp_path: Path) -> None:
    single = """
        import pathlib
        HERE = pathlib.Path(__file__).parent
        def read(): return (HERE / "words.txt").read_text(), sorted(it.name for it in HERE.glob("*.txt"))
    """
    package = """
        import importlib.metadata, pathlib, subprocess
        VERSION = importlib.metadata.version("project")
        def call(): return subprocess.check_output(pathlib.Path(__file__).with_name("tool")), VERSION
    """
    info = install(tmp_path / "site", "project", "0.3")
    (tmp_path / "site/project.py").unlink()
    (tmp_path / "project").mkdir()
    files = {
        "single.py": single,
        "words.txt": "the",
        "unrelated.txt": "",
        "project/__init__.py": package,
        "project/tool": "#!/bin/sh\necho ran",
        f"{info}/direct_url.json": f'{{"url": "{tmp_path.as_uri()}", "dir_info": {{"editable": true}}}}',
    }
    for name, text in files.items():
        (tmp_path / name).write_text(textwrap.dedent(text))
    (tmp_path / "project/tool").chmod(0o755)

    script = """
        import sys; sys.path.append("site")
        import phalanx, project, single
        pool = phalanx.Executor()
        assert pool.submit(single.read).result() == ("the", ["words.txt"])
        assert pool.submit(project.call).result() == (b"ran\\n", "0.3")
    """
    assert run(tmp_path, script).stderr == ""


@pytest.mark.usefixtures("uv")
def test_rebuilt_wheel_gives_the_new_code_or_an_error(tmp_path: Path) -> None:
    script = """
        import sys; sys.path.append("site")
        import phalanx, prices
        future = phalanx.Executor().submit(lambda: prices.factor)
        print(future.exception() or future.result())
    """

    def build(factor: int, is_published: bool) -> str:
        shutil.rmtree(tmp_path / "site", ignore_errors=True)
        info = install(tmp_path / "site", "prices", "1.0")
        (tmp_path / "site/prices.py").write_text(f"factor = {factor}")
        # The cache of repacked wheels goes by this file.
        (info / "RECORD").write_text((info / "RECORD").read_text() + "\n" * factor)

        wheel = tmp_path / (repacked := repack(info)).name
        if is_published:
            wheel.write_bytes(repacked.content)
        (info / "direct_url.json").write_text(f'{{"url": "{wheel.as_uri()}", "archive_info": {{}}}}')
        return run(tmp_path, script).stdout

    assert [build(factor, is_published=True) for factor in (2, 100)] == ["2\n", "100\n"]
    assert "other code than the client in prices" in build(7, is_published=False)


@pytest.mark.parametrize("executor", EXECUTORS)
def test_modules_that_only_register_are_imported(tmp_path: Path, executor: str) -> None:
    (tmp_path / "own").mkdir()
    files = {
        "own/__init__.py": "",
        "own/base.py": """
            import functools
            class Shape: pass
            @functools.singledispatch
            def kind(value): return "generic"
            def work(): return kind(1), [it.__name__ for it in Shape.__subclasses__()]
        """,
        "shapes.py": "import own.base\nclass Circle(own.base.Shape): pass",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(textwrap.dedent(text))

    script = f"""
        import phalanx, own.base, shapes, handlers
        assert phalanx.{executor}().options(cache=True).submit(own.base.work).result() == own.base.work()
    """
    for result in (1, 22):
        source = f"from own.base import kind\nkind.register(int, lambda _: {result})"
        (tmp_path / "handlers.py").write_text(source)
        assert run(tmp_path, script).stderr == ""


def test_unpicklable_global_fails_only_the_calls_that_need_it(tmp_path: Path) -> None:
    script = """
        import phalanx
        source = reader = None
        def read(): return source
        def load():
            global reader
            reader = read
        with phalanx.Executor.local(1, initializer=load) as pool:
            assert pool.submit(lambda: reader()).result() is None
            source = (it for it in "a")
            assert type(pool.submit(lambda: reader()).exception()) is NameError
            assert pool.submit(lambda: eval("len('source of the pool')")).result() == 18
    """
    run(tmp_path, script)


def test_named_call_is_stored_once_submit_returns(tmp_path: Path) -> None:
    script = """
        import os, phalanx
        pool = phalanx.Executor()
        pool.options(name="second").submit(abs, pool.submit(int, "-3"))
        os._exit(0)
    """
    run(tmp_path, script)
    assert list(phalanx.batch("second").results()) == [3]


def test_lazy_global_lasts_in_a_map_whose_function_has_a_shared_value(tmp_path: Path) -> None:
    script = """
        import os, phalanx
        pool = phalanx.Executor.local(1)
        model, shared = None, pool.put([])
        def work(_):
            global model
            model = model or os.urandom(8)
            shared.append(1)
            return model, len(shared)
        print(*(length for _, length in set(pool.map(work, range(4)))))
    """
    assert run(tmp_path, script).stdout == "1\n"


def test_max_running_holds_across_an_edit(tmp_path: Path) -> None:
    (tmp_path / "own").mkdir()
    (tmp_path / "own/__init__.py").write_text("")
    script = """
        import os, pathlib, phalanx, own
        pool, gate = phalanx.Executor.local(2), os.path.abspath("gate")
        limited = pool.options(max_running=1)
        os.mkfifo(gate)
        first = limited.submit(lambda: own and open(gate).read())
        pathlib.Path("own/data").write_text("new")
        second = limited.submit(lambda: own and os.path.exists(gate + ".open"))
        pool.submit(int).result()
        open(gate + ".open", "w").close()
        open(gate, "w").close()
        print(second.result())
    """
    assert run(tmp_path, script).stdout == "True\n"


def test_edit_reaches_a_call_that_names_the_module_in_an_argument(tmp_path: Path) -> None:
    script = """
        import logging.config, phalanx, own
        def work(name):
            return logging.config.BaseConfigurator({}).resolve(name)
        pool = phalanx.Executor().options(cache=True)
        print(pool.submit(work, "own.V").result(), *pool.map(work, ["own.V"]))
    """
    for value in (1, 22):
        (tmp_path / "own.py").write_text(f"V = {value}")
        assert run(tmp_path, script).stdout == f"{value} {value}\n"
