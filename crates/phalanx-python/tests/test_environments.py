"""Workers that lack the client's packages and modules. No test uses a package index."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from conftest import DevCluster

from phalanx._program import find_program
from phalanx._wheels import repack


def install(site: Path, name: str, version: str, metadata: str = "") -> Path:
    """Installs a package with one module and one script, and returns its metadata directory."""
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"version = {version}\ndef main():\n    print(version)\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    (site / info).mkdir(parents=True)
    for path, text in {**files, f"{info}/RECORD": "".join(f"{path},,\n" for path in files)}.items():
        (site / path).write_text(text)
    return site / info


def run(directory: Path, script: str) -> subprocess.CompletedProcess[str]:
    """Runs a client whose packages are in `directory`."""
    (directory / "client.py").write_text(textwrap.dedent(script))
    done = subprocess.run(
        [sys.executable, "-B", "client.py"], cwd=directory, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


@contextmanager
def worker(cluster: DevCluster, name: str, *flags: str) -> Iterator[Path]:
    """Adds a worker, and yields its root."""
    root, program = cluster.directory / name, find_program()
    root.mkdir()
    socket = f"--socket={root}/socket"
    command = [program, "agent", "--role=worker", "--cluster=local-dev", f"--node={name}", socket, *flags]
    command += [f"--worker-credential-file={cluster.credential}", f"--discover={cluster.address()}"]
    command += [f"--data-dir={root}/data", f"--drivers.process.roots={root}", "--listen=127.0.0.1:0"]
    environment = {**cluster.bare_environment, "UV_OFFLINE": "1"}
    with subprocess.Popen([*command, f"--labels=added={name}"], env=environment) as process:
        try:
            subprocess.run([program, "status", socket, "--wait=60s"], env={}, check=True)
            yield root
        finally:
            process.terminate()


def test_imported_packages_and_own_modules_follow(cluster: DevCluster, tmp_path: Path, uv: str) -> None:
    install(tmp_path, "outer", "1.0", "Requires-Dist: inner\nRequires-Dist: absent; extra == 'more'\n")
    install(tmp_path, "inner", "2.0")
    (tmp_path / "own.py").write_text(
        "import phalanx\ndef work():\n    import outer\n    return outer.version\n"
    )
    script = """
        import importlib, pathlib, subprocess, phalanx, own
        pool = phalanx.Executor(wheels=True)
        print(pool.submit(own.work).result(), pool.submit(subprocess.getoutput, "inner").result())
        pathlib.Path("own.py").write_text("def work(): return 'edited'")
        print(pool.submit(own.work).result(), pool.submit(importlib.reload(own).work).result())
        print(phalanx.Executor().submit(lambda: exec("import outer")).exception())
    """
    assert run(tmp_path, script).stdout.startswith("1.0 2.0\n1.0 edited\nthe worker worker-")


def test_many_small_wheels_are_sent(cluster: DevCluster, tmp_path: Path, uv: str) -> None:
    names = [f"part{number}" for number in range(6)]
    for name in names:
        install(tmp_path, name, "1.0", f"\n{os.urandom(50_000).hex()}")
    script = f"""
        import phalanx, {", ".join(names)}
        print(phalanx.Executor(wheels=True).submit(lambda: part5.version).result())
    """
    assert run(tmp_path, script).stdout == "1.0\n"


def test_calls_run_the_modules_that_the_process_had_at_submit(cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "own").mkdir()
    for name in ("own/__init__", "lazy", "file"):
        (tmp_path / f"{name}.py").write_text("V = 1")
    script = """
        import concurrent.futures, importlib.util, pathlib, sys, phalanx, own
        spec = importlib.util.spec_from_file_location("resource", "file.py")
        sys.modules["resource"] = by_path = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(by_path)
        def read(_=None):
            import lazy
            return own.V, lazy.V, by_path.V
        pathlib.Path("own/__init__.py").write_text("V = 22")
        pool, gate = phalanx.Executor(), concurrent.futures.Future()
        futures = [pool.submit(read, gate)]
        pathlib.Path("lazy.py").write_text("V = 33")
        futures.append(pool.submit(read))
        importlib.reload(own)
        futures.append(pool.submit(read))
        pathlib.Path("own/new.py").write_text("V = 4")
        import own.new
        futures.append(pool.submit(lambda: own.new.V))
        gate.set_result(None)
        print(*(it.result() for it in futures))
    """
    done = run(tmp_path, script)
    assert (done.stdout, done.stderr) == ("(1, 1, 1) (1, 33, 1) (22, 33, 1) 4\n", "")


def test_changes_that_calls_miss_cause_one_warning_each(cluster: DevCluster, tmp_path: Path) -> None:
    source = "V = 1\nD = dict(a=[1])\nclass C: x = 1\ndef f(): return 1\n"
    for name in ("early", "late", "base"):
        (tmp_path / f"{name}.py").write_text(source)
    (tmp_path / "user.py").write_text("from base import V, f")
    script = """
        #/// script
        import importlib, pathlib, early
        def edit(path): path.write_text(path.read_text().replace("return 1", "return 22"))
        early.V = 2
        edit(pathlib.Path("early.py"))
        import phalanx, late, base, user
        late.D["a"] = 2
        edit(pathlib.Path("base.py"))
        importlib.reload(base)
        pool = phalanx.Executor()
        for late.C.x in 1, 2, 3, 1:
            pool.submit(lambda: (early, late, user) and None).result()
    """
    log = run(tmp_path, script).stderr
    assert sorted(re.findall("value of (.*), because", log)) == [
        "early.V, early.f",
        "late.C",
        "late.D",
        "user.f",
    ]
    assert "/// script" in log


def test_unfit_workers_are_named_and_fail_no_call(own_cluster: DevCluster, tmp_path: Path, uv: str) -> None:
    install(tmp_path, "needed", "2.0")
    venv.create(tmp_path / "fit", symlinks=True)
    install(next(tmp_path.glob("fit/lib/*/site-packages")), "needed", "2.0")
    script = """
        import logging, phalanx, needed
        notes = []
        logging.getLogger("phalanx").addFilter(lambda record: notes.append(record.getMessage()))
        pool = phalanx.Executor()
        while not all(name in str(notes) for name in ("bare", "worker-1", "worker-2")):
            futures = [pool.submit(lambda: needed.version) for _ in range(20)]
            assert {future.result() for future in futures} == {2.0}
        print(pool.options(selector="!added").submit(needed.main).exception())
        print(pool.options(selector="added=bare").submit(needed.main).exception())
    """
    with (
        worker(own_cluster, "fit", f"--drivers.python.interpreter={tmp_path}/fit/bin/python"),
        worker(own_cluster, "bare", f"--drivers.python.interpreter={sys.executable}"),
    ):
        unbuilt, missing = run(tmp_path, script).stdout.splitlines()
    assert "uv cannot build" in unbuilt and "bare has no module named 'needed'" in missing


def test_worker_that_lacks_a_module_fails_no_call(own_cluster: DevCluster, tmp_path: Path) -> None:
    venv.create(tmp_path / "fit", symlinks=True)
    install(next(tmp_path.glob("fit/lib/*/site-packages")), "workers_only", "2.0")
    script = """
        import phalanx
        for environment in (None, False):
            pool = phalanx.Executor(environment=environment)
            print(set(pool.map(lambda _: __import__("workers_only").version, range(100))))
    """
    with worker(own_cluster, "fit", f"--drivers.python.interpreter={tmp_path}/fit/bin/python"):
        assert run(tmp_path, script).stdout == "{2.0}\n" * 2


def test_commands_get_their_environment_and_evict_others(
    own_cluster: DevCluster, tmp_path: Path, uv: str
) -> None:
    for version in ("1.0", "2.0"):
        wheel = repack(install(tmp_path / version, "tool", version))
        (tmp_path / "wheels").mkdir(exist_ok=True)
        (tmp_path / "wheels" / wheel.name).write_bytes(wheel.content)
    flags = f"--drivers.python.uv={os.path.abspath(uv)}", "--drivers.python.cache-bytes-max=1KiB"
    with worker(own_cluster, "small", *flags) as root:
        for requirement, output in (("tool<2", b"1.0\n"), ("tool", b"2.0\n")):
            words = f"batch run --where added --range 1..2 --requirements {requirement} --wheels wheels tool"
            assert subprocess.check_output([find_program(), *words.split()], cwd=tmp_path) == output * 2
        assert len(list(root.glob(".phalanx-python-*/env-*/bin"))) == 1


def test_dependency_on_phalanx_is_never_fetched(own_cluster: DevCluster, tmp_path: Path, uv: str) -> None:
    wheel = repack(install(tmp_path / "site", "tool", "1.0", "Requires-Dist: Phalanx>=0.1\n"))
    (tmp_path / "wheels").mkdir()
    (tmp_path / "wheels" / wheel.name).write_bytes(wheel.content)

    # Neither the client nor the worker has an index, so a request for the package would fail.
    (tmp_path / "requirements.txt").write_text("--no-index\n--find-links wheels\ntool\n")
    pin = [find_program(), "batch", "pin", f"--python={sys.executable}", "requirements.txt"]
    assert subprocess.check_output(pin, cwd=tmp_path).split() == [b"tool==1.0"]

    with worker(own_cluster, "offline", f"--drivers.python.uv={os.path.abspath(uv)}"):
        words = "batch run --where added --range 1..1 --requirements tool --wheels wheels tool"
        assert subprocess.check_output([find_program(), *words.split()], cwd=tmp_path) == b"1.0\n"
