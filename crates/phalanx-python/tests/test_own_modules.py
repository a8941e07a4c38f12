"""A call gets the files and globals that the caller's modules had at `submit`, or the caller is warned."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]
from test_environments import run

pytestmark = pytest.mark.usefixtures("cluster")

VALUES = """
import threading, types
NUMBER, KEYS, ROWS, GONE, _model = int("1"), dict(a=1), [0] * 10, 1, None
SPACE = types.SimpleNamespace(lock=threading.Lock(), rate=1)
class Class: rate = 1
class Loud:
    def __reduce__(self): raise SystemExit
OBJECT = Loud()
def load():
    global _model
    _model = Class()
def work(): pass
"""

CHANGES = """
own.NUMBER = own.ROWS[-1] = own.SPACE.rate = own.Class.rate = own.OBJECT.rate = own.NEW = 2
own.KEYS["b"] = own.KEYS.pop("a")
del own.GONE
own.load()
"""

CHANGED = "Class GONE KEYS NEW NUMBER OBJECT ROWS SPACE"

# Makes every further call one of those in a burst that have no time for a thorough check.
BURST = "pool.submit(own.work).result(); pool.submit(own.work); pool._session.runtime._watch_due = 1e99"


def warned(directory: Path, script: str) -> str:
    return " ".join(sorted(re.findall(r"own\.(\w+),", run(directory, script).stderr)))


@pytest.mark.parametrize("first", ["own", "phalanx, own"])
def test_reassigned_global_causes_a_warning_even_if_the_call_is_cached(tmp_path: Path, first: str) -> None:
    (tmp_path / "own.py").write_text(VALUES)
    call = "import phalanx\nphalanx.Executor().options(cache=True).submit(own.work).result()"
    assert warned(tmp_path, f"import {first}\n{call}") == ""
    assert warned(tmp_path, f"import {first}\n{CHANGES}{call}") == CHANGED


def test_change_for_one_call_of_a_burst_causes_a_warning(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(VALUES)
    script = f"""
        import phalanx, own
        pool = phalanx.Executor()
        {BURST}
        for place in "NUMBER ROWS[-1] SPACE.rate Class.rate".split():
            exec(f"old = own.{{place}}; own.{{place}} = 2; pool.submit(own.work); own.{{place}} = old")
    """
    assert warned(tmp_path, script) == "Class NUMBER ROWS SPACE"


def test_state_of_one_process_causes_no_warning(tmp_path: Path) -> None:
    source = """
        import dataclasses, enum, functools, logging, pathlib, queue, re, threading, typing, pandas
        from os import environ
        from random import choice
        from numpy.random.mtrand import _rand
        LOG, LOCK, JOBS, _cache = logging.getLogger("own"), threading.Lock(), queue.Queue(), {}
        PATHS, WORDS = [pathlib.Path(__file__).parent / "data", __file__], set("abcdefgh")
        PATTERN, T, TABLE = re.compile("a"), typing.TypeVar("T"), pandas.DataFrame({"a": [1], "b": ["x"]})
        class Mode(enum.Flag): A, B = 1, 2
        @dataclasses.dataclass
        class Model:
            modes: set = dataclasses.field(default_factory=lambda: set(Mode))
            @functools.cached_property
            def size(self): return 1
        MODEL = Model()
        @functools.cache
        def work(memo={}):
            LOG.setLevel("INFO"), LOCK.acquire(), JOBS.put(1), TABLE.loc[0], TABLE["a"].sum()
            _cache[1] = memo[1] = MODEL.size, Mode.A | Mode.B, choice("ab")
    """
    (tmp_path / "own.py").write_text(textwrap.dedent(source))
    script = "import phalanx, own; own.work(); phalanx.Executor().submit(own.work).result()"
    assert run(tmp_path, script).stderr == ""


def test_calls_get_the_current_data_files(tmp_path: Path) -> None:
    (tmp_path / "own/data").mkdir(parents=True)
    source = """
        import pathlib
        DATA = pathlib.Path(__file__).with_name("data")
        def work(): return "".join(it.read_text() for it in DATA.glob("*"))
        AT_IMPORT = work()
    """
    (tmp_path / "own/__init__.py").write_text(textwrap.dedent(source))
    script = f"""
        import phalanx, own
        pool, futures = phalanx.Executor(), []
        {BURST}
        for text in "a", "b", "":
            (own.DATA / "file").write_text(text) if text else (own.DATA / "file").unlink()
            futures.append(pool.submit(own.work))
        assert [it.result() for it in futures] == ["a", "b", ""]
        pool.upload(own)
        (own.DATA / "file").touch()
        pool.submit(own.work)
    """
    log = run(tmp_path, script).stderr
    assert "value of own.AT_IMPORT, because" in log and "upload it again" in log


@pytest.mark.parametrize(
    "edit",
    [
        "call(); own.DATA.write_text('2')",
        "call(); own.DATA.unlink()",
        "phalanx.Executor().submit(int).result(); own.DATA.write_text('2')",
        "pathlib.Path('other.py').write_text('A = 1'); importlib.reload(own.other)",
    ],
)
def test_edit_causes_a_warning_about_filled_caches(tmp_path: Path, edit: str) -> None:
    source = """
        import functools, pathlib, other
        DATA = pathlib.Path(__file__).with_name("data")
        @functools.cache
        def load(): return DATA.read_text()
        @functools.cache
        def empty(): pass
        class Model:
            @functools.cached_property
            def text(self): return load()
        MODEL = Model()
    """
    (tmp_path / "own").mkdir()
    for name, text in {"own/__init__.py": textwrap.dedent(source), "own/data": "1", "other.py": ""}.items():
        (tmp_path / name).write_text(text)
    script = f"""
        import importlib, pathlib, phalanx, own
        pool, text = phalanx.Executor(), own.MODEL.text
        def call(): pool.submit(own.empty).result()
        {edit}
        call()
    """
    assert "cached results of own.Model.text, own.load, because" in run(tmp_path, script).stderr


def test_value_that_was_put_before_a_reload_causes_a_warning(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("class Model: rate = 1")
    script = """
        import importlib, pathlib, sys, phalanx, own
        pool, model = phalanx.Executor(), own.Model()
        old = pool.put(pool.put(model))
        pathlib.Path("own.py").write_text("class Model: rate = 22")
        importlib.reload(own)
        for value in pool.put(model), pool.put(own.Model()), old, old:
            print(pool.submit(getattr, value, "rate").result(), file=sys.stderr)
    """
    assert re.fullmatch("1\n22\n.* the reload of own, .*\n22\n22\n", run(tmp_path, script).stderr)


def test_calls_follow_autoreload(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("def work():\n    return 1\n")
    script = """
        import os, pathlib
        from IPython.core.interactiveshell import InteractiveShell
        cell = InteractiveShell.instance().run_cell
        cell("%load_ext autoreload\\n%autoreload 2")
        cell("import phalanx, own; pool = phalanx.Executor()")
        cell("print(pool.submit(own.work).result())")
        pathlib.Path("own.py").write_text("def work():\\n    return 22\\n")
        cell("print(pool.submit(own.work).result())")
    """
    done = run(tmp_path, script)
    assert done.stdout == "1\n22\n" and "phalanx:" not in done.stderr
