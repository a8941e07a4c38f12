"""Runs real agents and baselines for the benchmarks that are written in Python.

A benchmark prints one JSON line for each round of each row, with Phalanx's value and the baseline's, if any. Every
system has four slots. Run it in a network namespace, because the baselines listen on all interfaces.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

CONTROLS = ["c1", "c2", "c3"]
WORKERS = ["w1", "w2"]
SLOTS = 4


def tree_cpu(root: int) -> float:
    """Returns the CPU seconds of a process and all its descendants, including those that have exited."""
    parents, seconds = {}, {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            process = int(path.parent.name)
            parents[process] = int(fields[1])
            seconds[process] = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    tree = [root]
    for process in tree:
        tree += [child for child, parent in parents.items() if parent == process]
    return sum(seconds.get(process, 0.0) for process in tree)


def timed(work: Callable[[], object]) -> tuple[float, float]:
    """Returns the elapsed seconds of `work`, and the CPU seconds that this process and its descendants used."""
    cpu, start = tree_cpu(os.getpid()), time.monotonic()
    work()
    return time.monotonic() - start, tree_cpu(os.getpid()) - cpu


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class Cluster:
    """Control nodes with data directories, and two workers."""

    def __init__(self, program: str, directory: Path, controls: list[str]) -> None:
        self.program, self.directory, self.controls = program, directory, controls
        self.agents: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        (self.directory / "secret").write_text(self.run("secret generate"))
        (self.directory / "credential").write_text(self.run("secret generate --worker secret"))
        (self.directory / "out").mkdir()
        addresses = {node: f"127.0.0.1:{free_port()}" for node in self.controls + WORKERS}
        for node, address in addresses.items():
            (self.directory / node).mkdir()
            role = (
                f"secret-file = 'secret'\nexpected-controls = {len(self.controls)}"
                if node in self.controls
                else f"role = 'worker'\nworker-credential-file = 'credential'\npeer-transfers = true\n"
                f"resources = {{ cores = {SLOTS // len(WORKERS)} }}\n[drivers.process]\n"
                f"programs = ['true', 'cat', 'echo', 'gzip', 'sleep', 'sh']\nroots = ['{self.directory / node}', '{self.directory}/out']\n"
                f"[drivers.python]\ninterpreter = '{sys.executable}'"
            )
            (self.directory / f"{node}.toml").write_text(
                f"cluster = 'bench'\nnode = '{node}'\nlisten = '{address}'\nlog = 'error'\n"
                f"discover = ['phalanx://{','.join(addresses[control] for control in self.controls)}']\n"
                f"data-dir = '{self.directory / node}.data'\nsocket = '{self.directory / node}.sock'\n{role}\n"
            )
            self.agents[node] = self.spawn(f"agent --config {node}.toml")
        deadline = time.monotonic() + 60
        while not self.is_ready():
            if time.monotonic() > deadline:
                raise TimeoutError("the cluster did not form")
            time.sleep(0.2)
        self.run("batch run --range 1..100 -- true")

    def is_ready(self) -> bool:
        try:
            for node in self.agents:
                self.run("status --ready", node)
            # A single node forms its group with the first write.
            voters = sum(member["voter"] for member in self.query("state")["members"])
            return len(self.controls) in (1, voters)
        except RuntimeError:
            return False

    def stop(self) -> None:
        for agent in self.agents.values():
            agent.kill()
            agent.wait()

    def spawn(self, line: str, node: str = "c1", *words: str, **streams: Any) -> subprocess.Popen[bytes]:
        environment = {"PATH": os.environ["PATH"]}
        if not line.startswith("agent"):
            environment["PHALANX_SOCKET"] = f"{node}.sock"
            environment["XDG_CACHE_HOME"] = str(self.directory / "cache")
        command = [self.program, *line.split(), *words]
        return subprocess.Popen(command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, **streams)

    def run(self, line: str, node: str = "c1", *words: str) -> str:
        process = self.spawn(line, node, *words, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate()
        if process.returncode != 0:
            raise RuntimeError(f"`phalanx {line}` failed: {errors.decode()}")
        return output.decode()

    def query(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json"))

    def written_bytes(self, node: str) -> int:
        counts = Path(f"/proc/{self.agents[node].pid}/io").read_text()
        return int(counts.partition("\nwrite_bytes:")[2].split()[0])

    def peak_mebibytes(self, node: str) -> float:
        status = Path(f"/proc/{self.agents[node].pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024


@contextlib.contextmanager
def cluster(program: str, controls: list[str] = CONTROLS) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        ours = Cluster(program, Path(directory), controls)
        try:
            ours.start()
            yield ours
        finally:
            ours.stop()


def baseline(name: str) -> list[float]:
    """Runs a baseline in its own process, so that its threads end with it."""
    done = subprocess.run([sys.executable, sys.argv[0], name], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{name} failed: {done.stderr}")
    return [float(value) for value in done.stdout.splitlines()[-1].split()]


def report(row: str, ours: float, peer: float | None = None) -> None:
    print(json.dumps({"row": row, "ours": ours, "peer": peer}), flush=True)


def main(groups: dict[str, Callable[[str], None]], baselines: dict[str, Callable[[], list[float]]]) -> None:
    """Runs the groups of rows that the arguments select: PHALANX ROUNDS [ROW_PREFIX...], or one baseline."""
    if len(sys.argv) == 2:
        print(*baselines[sys.argv[1]]())
        return
    program, rounds, *prefixes = sys.argv[1:]
    os.umask(0o077)
    for group, measure in groups.items():
        if not prefixes or any(group.startswith(prefix) or prefix.startswith(group) for prefix in prefixes):
            for _ in range(int(rounds)):
                measure(os.path.abspath(program))
