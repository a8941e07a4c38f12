"""Measures batches on real agents beside xargs, HyperQueue and Dask.

Usage: batch.py PHALANX ROUNDS [ROW_PREFIX...]

Prints one JSON line for each round of each row, with Phalanx's value and the baseline's, if any. Every system has four
slots. Run it in a network namespace, because the baselines listen on all interfaces.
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
from itertools import pairwise
from pathlib import Path
from typing import Any

CONTROLS = ["c1", "c2", "c3"]
WORKERS = ["w1", "w2"]
SLOTS = 4
PROCESS_ITEMS = 10_000
DASK_ITEMS = 10_000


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
    """Three control nodes with data directories, and two workers."""

    def __init__(self, program: str, directory: Path) -> None:
        self.program, self.directory = program, directory
        self.agents: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        (self.directory / "secret").write_text(self.run("secret generate"))
        (self.directory / "credential").write_text(self.run("secret generate --worker secret"))
        addresses = {node: f"127.0.0.1:{free_port()}" for node in CONTROLS + WORKERS}
        for node, address in addresses.items():
            (self.directory / node).mkdir()
            role = (
                "secret-file = 'secret'\nexpected-controls = 3"
                if node in CONTROLS
                else f"role = 'worker'\nworker-credential-file = 'credential'\n"
                f"resources = {{ cores = {SLOTS // len(WORKERS)} }}\n[drivers.process]\n"
                f"programs = ['true', 'cat', 'echo', 'sleep', 'sh']\nroots = ['{self.directory / node}']"
            )
            (self.directory / f"{node}.toml").write_text(
                f"cluster = 'bench'\nnode = '{node}'\nlisten = '{address}'\nlog = 'error'\n"
                f"discover = ['phalanx://{','.join(addresses[control] for control in CONTROLS)}']\n"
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
            return sum(member["voter"] for member in self.query("state")["members"]) == len(CONTROLS)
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

    def echo(self, items: int) -> None:
        """Sends numbers through pooled processes, and checks that each comes back once."""
        output = self.run(f"batch run --range 1..{items} --pool lines -- cat")
        if (output.count("\n"), sum(map(int, output.splitlines()))) != (items, items * (items + 1) // 2):
            raise RuntimeError("the batch returned wrong results")

    def peak_mebibytes(self, node: str) -> float:
        status = Path(f"/proc/{self.agents[node].pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024


@contextlib.contextmanager
def cluster(program: str) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        ours = Cluster(program, Path(directory))
        try:
            ours.start()
            yield ours
        finally:
            ours.stop()


def hyperqueue_cpu() -> float:
    from hyperqueue import Job, LocalCluster  # type: ignore
    from hyperqueue.cluster import WorkerConfig  # type: ignore

    job = Job()
    for _ in range(PROCESS_ITEMS):
        job.program(["true"], stdout=None, stderr=None)
    with tempfile.TemporaryDirectory() as directory, LocalCluster(directory) as server:
        for _ in WORKERS:
            server.start_worker(WorkerConfig(cores=SLOTS // len(WORKERS)))
        client = server.client()
        return timed(lambda: client.wait_for_jobs([client.submit(job)]))[1]


def dask_seconds() -> float:
    from distributed import Client  # type: ignore

    settings = {"n_workers": len(WORKERS), "threads_per_worker": SLOTS // len(WORKERS)}
    with Client(**settings, host="127.0.0.1", dashboard_address=None) as client:
        client.gather(client.map(abs, range(-100, 0)))
        return timed(lambda: client.gather(client.map(str, range(DASK_ITEMS))))[0]


def baseline(name: str) -> float:
    """Runs a baseline in its own process, so that its threads end with it."""
    done = subprocess.run([sys.executable, __file__, name], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{name} failed: {done.stderr}")
    return float(done.stdout.split()[-1])


def report(row: str, ours: float, peer: float | None = None) -> None:
    print(json.dumps({"row": row, "ours": ours, "peer": peer}), flush=True)


def cpu(program: str) -> None:
    with cluster(program) as ours:
        used = timed(lambda: ours.run(f"batch run --range 1..{PROCESS_ITEMS} -- true"))[1]
    command, lines = ["xargs", f"-P{SLOTS}", "-n1", "true"], b"1\n" * PROCESS_ITEMS
    xargs = timed(lambda: subprocess.run(command, input=lines, check=True))[1]
    report("batch_cpu/xargs", used / PROCESS_ITEMS * 1e6, xargs / PROCESS_ITEMS * 1e6)
    report("batch_cpu/hyperqueue", used / PROCESS_ITEMS * 1e6, baseline("hyperqueue") / PROCESS_ITEMS * 1e6)


def pool(program: str) -> None:
    with cluster(program) as ours:
        rate = 100_000 / timed(lambda: ours.echo(100_000))[0]
    report("batch_pool/rate", rate)
    report("batch_pool/dask", rate, DASK_ITEMS / baseline("dask"))


def first(program: str) -> None:
    with cluster(program) as ours:
        start = time.monotonic()
        with ours.spawn("batch run --range 1..100 -- echo", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as run:
            if run.stdout is None or not run.stdout.readline():
                raise RuntimeError("the batch returned no result")
            report("batch_first", (time.monotonic() - start) * 1e3)
            run.communicate()


def million(program: str) -> None:
    with cluster(program) as ours:
        small = timed(lambda: ours.echo(100_000))[1]
        large = timed(lambda: ours.echo(1_000_000))[1]
        report("batch_million/cpu", large, small * 10)
        report("batch_million/memory", max(map(ours.peak_mebibytes, CONTROLS)))
        submit = timed(lambda: ours.run("batch run --detach --range 1..1000000 -- true"))[0]
        report("batch_million/submit", submit * 1e3)


def busy(program: str) -> None:
    seconds = 15
    with cluster(program) as ours:
        line = f"batch run --range 1..{SLOTS * seconds} -- sh -c"
        report("batch_busy", seconds / timed(lambda: ours.run(line, "c1", "sleep 1"))[0] * 100)


def failover(program: str) -> None:
    with cluster(program) as ours:
        ours.run("batch run --detach --name failover --range 1..1500 -- sh -c", "c1", "sleep 0.02; echo")
        while not (scheduler := ours.query("batch describe failover").get("scheduler")):
            time.sleep(0.05)
        survivor = next(node for node in CONTROLS if node != scheduler)
        arrivals = []
        with ours.spawn("batch logs failover --follow", survivor, stdout=subprocess.PIPE) as follow:
            for _ in follow.stdout or []:
                arrivals.append(time.monotonic())
                if len(arrivals) == 500:
                    ours.agents[scheduler].kill()
        if len(arrivals) != 1500:
            raise RuntimeError(f"{len(arrivals)} of 1500 results arrived")
        report("batch_failover", max(after - before for before, after in pairwise(arrivals)) * 1e3)


def main(arguments: list[str]) -> None:
    if len(arguments) == 1:
        print({"hyperqueue": hyperqueue_cpu, "dask": dask_seconds}[arguments[0]]())
        return
    program, rounds, *prefixes = arguments
    os.umask(0o077)
    for measure in [cpu, pool, first, million, busy, failover]:
        group = f"batch_{measure.__name__}"
        if not prefixes or any(group.startswith(prefix) or prefix.startswith(group) for prefix in prefixes):
            for _ in range(int(rounds)):
                measure(os.path.abspath(program))


if __name__ == "__main__":
    main(sys.argv[1:])
