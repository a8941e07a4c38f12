"""Fixtures that run real clusters on loopback, with one process for each node."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]

from phalanx._program import find_program


@dataclass
class DevCluster:
    """A running `phalanx dev`. Its workers run this interpreter, and use no package index."""

    directory: Path
    """The directory in which tasks start. It is outside the checkout."""
    environment: dict[str, str]
    """Environment variables with which a process finds this cluster, and no other."""
    pids: dict[str, int]
    """The process ID of each node: `control-1`, `worker-1` and so on."""

    @property
    def credential(self) -> Path:
        """The file with which a further worker can join."""
        return Path(self.environment["XDG_STATE_HOME"], "phalanx/dev/cluster/credential")

    @property
    def bare_environment(self) -> dict[str, str]:
        """The environment of a further worker, with only the cluster's private directories."""
        return {name: self.environment[name] for name in ("HOME", "TMPDIR")}

    def address(self) -> str:
        command = [find_program(), "node", "describe", "control-1", "--output=json"]
        node = json.loads(subprocess.check_output(command, env=self.environment))
        return str(node["control"]["addresses"][0])

    def worker_of(self, pid: int) -> str:
        """Returns the worker from which a process descends."""
        names = {node_pid: name for name, node_pid in self.pids.items()}
        while pid not in names:
            pid = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
        return names[pid]

    def kill(self, node: str) -> None:
        os.kill(self.pids.pop(node), signal.SIGKILL)


def private_environment(root: Path) -> dict[str, str]:
    """Returns environment variables that hide the user's logins, clusters and Docker daemon."""
    names = ["HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"]
    names += ["XDG_DATA_HOME", "TMPDIR"]
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith("PHALANX_")},
        **dict.fromkeys(names, str(root)),
        "DOCKER_HOST": f"unix://{root}/no-docker.sock",
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PHALANX_CLUSTER": "local-dev",
        "PHALANX_PROGRAM": find_program(),
        "PHALANX_PYTHON": sys.executable,
        "UV_OFFLINE": "1",
    }


@contextmanager
def run_cluster(controls: int, workers: int, *flags: str) -> Iterator[DevCluster]:
    # Pytest's own temporary paths can be too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="phalanx-", ignore_cleanup_errors=True) as name:
        root = Path(name)
        cluster = DevCluster(root / "work", private_environment(root), {})
        cluster.directory.mkdir()
        command = [find_program(), "dev", f"--controls={controls}", f"--workers={workers}", *flags]
        with subprocess.Popen(
            command, cwd=cluster.directory, env=cluster.environment, stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                # The banner is printed once all nodes are ready.
                for line in process.stdout or []:
                    if node := re.fullmatch(r"\s*(\S+)\s+PID (\d+)\s*", line):
                        cluster.pids[node[1]] = int(node[2])
                    if len(cluster.pids) == controls + workers:
                        break
                else:
                    logs = "".join(log.read_text()[-2000:] for log in root.rglob("*.log"))
                    pytest.fail(f"`phalanx dev` exited before it was ready:\n{logs}")
                yield cluster
            finally:
                process.terminate()
                process.wait()


def select(environment: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name in os.environ.keys() - environment.keys():
        monkeypatch.delenv(name)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)


@pytest.fixture(scope="session", autouse=True)
def isolation() -> Iterator[None]:
    """Keeps every test away from the clusters and files of the user who runs it."""
    with tempfile.TemporaryDirectory(prefix="phalanx-") as root, pytest.MonkeyPatch.context() as monkeypatch:
        select(private_environment(Path(root)), monkeypatch)
        # Otherwise pytest keeps every `tmp_path` of its last three runs in /tmp.
        monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", root)
        yield


@pytest.fixture(autouse=True)
def deadline() -> Iterator[None]:
    """Ends the run as Ctrl-C does if a test hangs, so that the clusters are still stopped."""
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(300)
    yield
    signal.alarm(0)


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[DevCluster]:
    with run_cluster(controls=1, workers=2) as running:
        yield running


@pytest.fixture
def cluster(shared_cluster: DevCluster, monkeypatch: pytest.MonkeyPatch) -> DevCluster:
    """Selects the cluster that all tests share, so that `phalanx.Executor()` connects to it."""
    select(shared_cluster.environment, monkeypatch)
    return shared_cluster


@pytest.fixture
def own_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[DevCluster]:
    """Starts and selects a cluster like `cluster`, for a test that adds or loses a worker."""
    with run_cluster(controls=1, workers=2) as running:
        select(running.environment, monkeypatch)
        yield running


@pytest.fixture
def failover_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[DevCluster]:
    """Starts and selects a cluster of three control nodes and two workers, which the test may kill."""
    with run_cluster(controls=3, workers=2) as running:
        select(running.environment, monkeypatch)
        yield running


@pytest.fixture
def uv() -> str:
    return shutil.which("uv") or pytest.skip("uv is not installed")
