"""Compares builds of the benchmark executable, such as that of a release and that of a change.

Each build gets its own cluster. All clusters run at once and take turns for short rounds, so that
a change in the machine's speed affects them alike. Ratios are relative to the first build.
"""

import argparse
import base64
import hashlib
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

Figures = dict[str, float]
Round = Callable[[], Figures]


def generate_secret() -> str:
    """Returns a cluster secret in the format of `phalanx secret generate`."""
    prefix, key = b"phalanx-secret-", os.urandom(16)
    checksum = hashlib.sha256(prefix + key).digest()[:4]
    return (prefix + base64.b32encode(key + checksum).rstrip(b"=").lower()).decode()


class Node:
    """A process that speaks the line protocol of `helper.rs`."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        assert process.stdin and process.stdout
        self.pid, self.input, self.output = process.pid, process.stdin, process.stdout
        self.greeting = self.read_line()

    def read_line(self) -> str:
        line = self.output.readline().strip()
        if not line or line.startswith("error "):
            raise RuntimeError(f"process {self.pid} failed: {line or 'it exited'}")
        return line

    def execute(self, order: str) -> Figures:
        print(order, file=self.input, flush=True)
        pairs = (pair.split("=") for pair in self.read_line().split())
        figures = {name: float(value) for name, value in pairs}
        if figures["failed"]:
            raise RuntimeError(f"{figures['failed']:.0f} calls of `{order}` failed")
        return figures

    def cpu_us(self) -> float:
        """Returns the CPU time of the process and its exited descendants."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return sum(map(int, fields[11:15])) * 1e6 / os.sysconf("SC_CLK_TCK")


class Cluster:
    """The processes and files of one build, which `cleanup` removes."""

    def __init__(self, executable: str, cleanup: ExitStack) -> None:
        self.executable, self.cleanup, self.secret = executable, cleanup, generate_secret()

    def directory(self) -> str:
        return self.cleanup.enter_context(tempfile.TemporaryDirectory())

    def start(self, role: str, *arguments: str, name: str | None = None) -> Node:
        command = [self.executable, "--role", role, *([name] if name else []), self.secret, *arguments]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return Node(process)


def direct(order: str, unit: str, figure: Callable[[Figures], float], cluster: Cluster) -> Round:
    """Measures an order that a control node carries out with its only worker."""
    control = cluster.start("control-elsewhere", "control-0", "", "1")
    worker = cluster.start("worker", control.greeting, "-", name="worker")

    def measure() -> Figures:
        before = control.cpu_us() + worker.cpu_us()
        figures = control.execute(order)
        used = control.cpu_us() + worker.cpu_us() - before
        return {unit: figure(figures), "CPU µs per operation": used / max(1, figures["calls"])}

    return measure


def calls_64(cluster: Cluster) -> Round:
    return direct("calls 64 64 700", "calls/s", lambda figures: figures["calls"] / figures["seconds"], cluster)


def calls_1(cluster: Cluster) -> Round:
    return direct("calls 1 64 700", "µs", lambda figures: figures["p50_us"], cluster)


def bulk(cluster: Cluster) -> Round:
    return direct(f"bulk {256 << 20}", "MiB/s", lambda figures: 256 / figures["seconds"], cluster)


def starts(cluster: Cluster) -> Round:
    control = cluster.start("control", "control-0", "", "1")
    worker = cluster.start("runner", control.greeting, cluster.directory(), "1000")
    control.execute("starts 1000")

    def measure() -> Figures:
        before = worker.cpu_us()
        calls = control.execute("starts 200")["calls"]
        return {"CPU µs per start": (worker.cpu_us() - before) / calls}

    return measure


def records_64(cluster: Cluster) -> Round:
    control = cluster.start("control", "control-0", "", "1")
    for number in range(3):
        cluster.start("store", f"store-{number}", control.greeting, cluster.directory())

    def measure() -> Figures:
        figures = control.execute("records 64 100 1000")
        return {"records/s": figures["calls"] / figures["seconds"]}

    return measure


def page_10k(cluster: Cluster) -> Round:
    controls: list[Node] = []
    addresses = ""
    for number in range(4):
        controls.append(cluster.start("control", f"control-{number}", addresses, "4"))
        addresses = ",".join(control.greeting for control in controls)
    for number in range(4):
        host = cluster.start("workers", addresses, "-", f"127.0.0.{number + 1}:0")
        host.execute(f"attach 2500 {number * 2500}")
    # Let the startup activity end.
    time.sleep(30)
    return lambda: {"ms per load": controls[0].execute("pages 3000")["p50_us"] / 1e3}


ROWS = {row.__name__: row for row in (calls_64, calls_1, bulk, starts, records_64, page_10k)}


def take_turns(builds: list[Round], rounds: int) -> list[list[Figures]]:
    """Returns the rounds of each build, without the warm-up. The order reverses after each round."""
    results: list[list[Figures]] = [[] for _ in builds]
    order = list(zip(builds, results, strict=True))
    for _ in range(1 + rounds):
        for measure, measured in order:
            measured.append(measure())
        order.reverse()
    return [measured[1:] for measured in results]


def report(executable: str, rounds: list[Figures], baseline: list[Figures]) -> None:
    for unit in rounds[0]:
        value = statistics.median(figures[unit] for figures in rounds)
        ratios = [ours[unit] / theirs[unit] for ours, theirs in zip(rounds, baseline, strict=True)]
        low, median, high = statistics.quantiles(ratios)
        print(f"{executable}: {value:.1f} {unit}, ratio {median:.2f} (quartiles {low:.2f} to {high:.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("row", choices=ROWS)
    parser.add_argument("executables", nargs="+")
    parser.add_argument("--rounds", type=int, default=20)
    arguments = parser.parse_args()
    if arguments.rounds < 2:
        parser.error("--rounds must be at least 2")
    with ExitStack() as cleanup:
        builds = [ROWS[arguments.row](Cluster(path, cleanup)) for path in arguments.executables]
        results = take_turns(builds, arguments.rounds)
    for executable, rounds in zip(arguments.executables, results, strict=True):
        report(executable, rounds, results[0])


if __name__ == "__main__":
    main()
