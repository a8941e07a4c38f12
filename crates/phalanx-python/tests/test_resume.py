"""Work that outlasts its client: the result cache, named work, live output and refused results."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster, run_cluster, select

import phalanx

PRELUDE = "import dataclasses, enum, functools, os, pathlib, sys, phalanx\n"


def start(directory: Path, source: str, seed: int = 0) -> subprocess.Popen[str]:
    """Starts a script. The seed changes its line numbers and the order of its sets."""
    (directory / "script.py").write_text(PRELUDE + "\n" * seed + textwrap.dedent(source))
    command, environment = [sys.executable, "-Bu", "script.py"], {**os.environ, "PYTHONHASHSEED": str(seed)}
    return subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True)


def run(directory: Path, source: str, seed: int = 0) -> list[str]:
    with start(directory, source, seed) as client:
        output = client.communicate()[0]
    assert client.returncode == 0
    return output.split()


def cli(*words: str) -> tuple[bytes, bytes]:
    done = subprocess.run([os.environ["PHALANX_PROGRAM"], *words], capture_output=True, check=True)
    return done.stdout, done.stderr


def test_another_process_reuses_results_until_an_input_changes(tmp_path: Path) -> None:
    source = """
        Color = enum.Enum("Color", "red green blue")
        @dataclasses.dataclass(frozen=True)
        class Token:
            text: str
        FACTOR = 1
        @functools.cache
        def scale(n):
            return n * FACTOR
        def draw(value):
            return Token(os.urandom(4).hex() * (str(value)[0] not in {"x", "y", "z"}) + " " * 2_000_000)
        def use_helper():
            import helper
            return draw(helper)
        with phalanx.Executor.local(1).options(cache=True) as pool:
            sets = [set("abcdef"), set(Color), set(map(Token, "abcd"))]
            shared = pool.put({str(n) for n in range(9_000)})
            calls = [pool.submit(draw, it) for it in (*sets, shared, scale, bytes(5 << 20) + b"1")]
            calls.append(pool.submit(use_helper))
            for token in [*pool.map(draw, [1, 2]), *(it.result() for it in calls)]:
                assert type(token) is Token
                print(token.text.strip())
    """
    (tmp_path / "helper.py").write_text("one = 1")
    first = run(tmp_path, source, seed=1)
    edited = source.replace("[1, 2]", "[1, 2.0]").replace("FACTOR = 1", "FACTOR = 2").replace('b"1"', 'b"2"')
    second = run(tmp_path, edited, seed=2)
    assert [at for at in range(9) if first[at] != second[at]] == [1, 6, 7]
    (tmp_path / "helper.py").write_text("one = 2")
    assert run(tmp_path, source, seed=1)[-1] != first[-1]


def test_only_settings_that_can_affect_a_result_run_it_again(cluster: DevCluster, tmp_path: Path) -> None:
    def draw(**options: Any) -> bytes:
        with phalanx.Executor().options(cache=True, env={"PYTHONPATH": str(tmp_path)}) as pool:
            return pool.options(**options).submit(os.urandom, 8).result()

    first = draw()
    assert draw(retries=1, timeout=99) == first
    assert first not in (draw(cache="salt"), draw(cache=False), draw(env={"A": "1"}))

    refreshed = draw(refresh=True)
    assert first != refreshed == draw()

    (tmp_path / "only_on_workers-1.0.dist-info").mkdir()
    assert draw() != refreshed


def test_named_work_of_0_1_15_is_continued(cluster: DevCluster, tmp_path: Path) -> None:
    source = """
        with phalanx.Executor() as pool:
            print(next(pool.map(os.urandom, [8], name="upgraded")).hex())
    """
    # That version hashed the code that it sent to the workers.
    as_released = """
        import io, zipfile
        from phalanx import _identity
        def read_runtime(archive):
            files = zipfile.ZipFile(io.BytesIO(archive))
            code = {it: files.read(it) for it in files.namelist() if it.startswith(("_phal", "cloudpickle/"))}
            return _identity._hash_runtime({**code, **archive.base})
        _identity._read_runtime = read_runtime
    """
    assert run(tmp_path, as_released + source) == run(tmp_path, source)


def test_successful_script_leaves_no_cancelled_batch(own_cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(bytes(1 << 20))
    with phalanx.Executor().options(cache=True) as pool:
        assert pool.submit(os.path.getsize, phalanx.InputPath(tmp_path / "large")).result() == 1 << 20
    assert b"cancelled" not in cli("batch", "ls")[0]


def test_development_cluster_can_trust_its_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    with run_cluster(1, 1, "--trust-workers") as trusted:
        select(trusted.environment, monkeypatch)
        with phalanx.Executor() as pool:
            assert pool.submit(urlsplit, "path").result().path == "path"


def test_failure_message_has_no_secret(cluster: DevCluster) -> None:
    def connect(_: int) -> None:
        raise ValueError(f"cannot log in with {os.environ['DB']}")

    subprocess.run([os.environ["PHALANX_PROGRAM"], "vault", "put", "db"], input=b"hunter2  pw", check=True)
    with phalanx.Executor().options(secrets={"DB": "db"}, notify=True) as pool:
        list(pool.map(connect, [1], name="login", return_exceptions=True))
    assert b"cannot log in with ***" in cli("batch", "describe", "login", "--output=json")[0]


def test_restarted_script_waits_for_the_call_of_the_killed_one(cluster: DevCluster, tmp_path: Path) -> None:
    os.mkfifo(gate := tmp_path / "gate")
    source = """
        with phalanx.Executor().options(cache=True, cores=0.1) as pool:
            gated = pool.submit(pathlib.Path.read_text, pathlib.Path("gate").absolute())
            print(pool.submit(abs, os.getpid()).result())
            print(gated.result())
    """
    with start(tmp_path, source) as killed, gate.open("w") as held:
        killed.kill()
        # A second attempt would fail.
        gate.unlink()
        with start(tmp_path, source, seed=1) as client:
            assert client.stdout and client.stdout.readline()
            held.write("once")
            held.close()
            assert client.stdout.read() == "once\n"


def test_named_work_is_continued_and_has_its_classes(cluster: DevCluster, tmp_path: Path) -> None:
    source = """
        @dataclasses.dataclass
        class Line:
            text: str
        read = lambda path: Line(path.read_text())
        paths = [pathlib.Path(name).absolute() for name in "ab"]
        with phalanx.Executor().options(priority=os.getpid()) as pool:
            lines = pool.map(read, paths, name="lines", return_exceptions=True)
            print(*(getattr(it, "text", None) for it in lines))
            print(pool.options(name="line").submit(read, paths[0]).result().text)
    """
    (tmp_path / "a").write_text("old")
    assert run(tmp_path, source) == ["old", "None", "old"]
    for name in "ab":
        (tmp_path / name).write_text("new")
    assert run(tmp_path, source, seed=1) == ["old", "new", "old"]
    with pytest.raises(phalanx.UntrustedResultError) as refused:
        next(phalanx.batch("line").results())
    assert refused.value.load_trusted().text == "old"
    assert [it.text for it in phalanx.batch("lines", trust_workers=True).results()] == ["old", "new"]
    with phalanx.Executor() as pool, pytest.raises(phalanx.ClusterError, match="differs in: .*the function"):
        pool.map(abs, [1, 2], name="lines")


def test_output_is_shown_once_while_the_call_runs(cluster: DevCluster, tmp_path: Path) -> None:
    os.mkfifo(gate := tmp_path / "gate")
    source = """
        def talk(gate):
            print("early")
            print("aside", file=sys.stderr)
            print(gate.read_text())
        phalanx.Executor().options(name="talk").submit(talk, pathlib.Path("gate").absolute()).result()
    """
    with start(tmp_path, source) as client:
        assert client.stdout and client.stdout.readline() == "early\n"
        gate.write_text("late")
        assert client.stdout.read() == "late\n"
    assert cli("batch", "logs", "talk") == (b"early\nlate\n", b"aside\n")


def test_refused_result_is_read_once_the_login_trusts(
    cluster: DevCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    address, invitation = cluster.address(), str(tmp_path / "invitation")
    cli("invite", "operator", "trusting", "--role=run", "--out", invitation)
    cli("login", invitation, "--address", address)
    with phalanx.Executor(address=address) as pool:
        error = pool.submit(lambda: urlsplit(os.urandom(8).hex())).exception()
        assert isinstance(error, phalanx.UntrustedResultError) and error.batch
        assert pickle.loads(pickle.dumps(error)).batch in str(error)
        cli("login", "--trust-workers")
        assert pool.submit(urlsplit, "b").result() == urlsplit("b")
    assert list(phalanx.batch(error.batch, address=address).results()) == [
        error.load_trusted(),
        urlsplit("b"),
    ]
    # Neither of these uses the login's setting.
    for kept in (
        phalanx.batch(error.batch),
        phalanx.batch(error.batch, address=address, trust_workers=False),
    ):
        assert isinstance(next(kept.results(return_exceptions=True)), phalanx.UntrustedResultError)

    # The login's trust does not cover a colleague's work.
    with monkeypatch.context() as colleague:
        colleague.setenv("XDG_CONFIG_HOME", str(tmp_path / "colleague"))
        cli("invite", "operator", "colleague", "--role=run", "--out", f"{invitation}2")
        cli("login", f"{invitation}2", "--address", address, "--trust-workers")
        with pytest.raises(phalanx.UntrustedResultError):
            next(phalanx.batch(error.batch, address=address).results())

    cli("login", "--trust-workers=false")
    with pytest.raises(phalanx.UntrustedResultError):
        next(phalanx.batch(error.batch, address=address).results())
    phalanx.batch(error.batch).remove()
