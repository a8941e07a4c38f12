"""Runs the same commands with Phalanx, HyperQueue, GNU parallel and Dask, and verifies their results.

The time counts from the submission until the client has all results. It excludes starting servers and workers. Only
Phalanx transfers the files: the baselines use them in place, as on a shared file system.
"""

from __future__ import annotations

import gzip
import os
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness import SLOTS, WORKERS, baseline, cluster, report, timed

FILE_BYTES = 100_000


@dataclass
class Workload:
    """One command for each item, whose standard output is the result."""

    name: str
    command: list[str]
    count: int
    has_files: bool

    def prepare(self, directory: Path) -> list[str]:
        """Creates the directories `in` and `out`, and returns each item's argument."""
        for name in ("in", "out"):
            (directory / name).mkdir()
        if not self.has_files:
            return [str(number) for number in range(self.count)]
        paths = [directory / "in" / str(number) for number in range(self.count)]
        for path in paths:
            path.write_text(os.urandom(FILE_BYTES // 2).hex())
        return [str(path) for path in paths]

    def rate(self, directory: Path, run: Callable[[list[str]], str]) -> float:
        """Returns the items per second of `run`, which saves result files in `out`, or returns the printed values."""
        items, output = self.prepare(directory), []
        seconds = timed(lambda: output.append(run(items)))[0]
        if self.has_files:
            results = (gzip.decompress(result_path(directory, item).read_bytes()) for item in items)
            is_correct = all(
                result == Path(item).read_bytes() for item, result in zip(items, results, strict=True)
            )
        else:
            is_correct = sorted(output[0].split()) == sorted(items)
        if not is_correct:
            raise RuntimeError(f"{self.name} returned wrong results")
        return self.count / seconds


def result_path(directory: Path, item: str) -> Path:
    return directory / "out" / Path(item).name


def with_hyperqueue(work: Workload, directory: Path) -> float:
    from hyperqueue import Job, LocalCluster  # type: ignore
    from hyperqueue.cluster import WorkerConfig  # type: ignore

    def run(items: list[str]) -> str:
        job = Job()
        for item in items:
            job.program([*work.command, item], stdout=str(result_path(directory, item)), stderr=None)
        client.wait_for_jobs([client.submit(job)])
        return "" if work.has_files else "".join(result_path(directory, item).read_text() for item in items)

    with LocalCluster(str(directory)) as server:
        for _ in WORKERS:
            server.start_worker(WorkerConfig(cores=SLOTS // len(WORKERS)))
        client, warm_up = server.client(), Job()
        warm_up.program(["true"], stdout=None, stderr=None)
        client.wait_for_jobs([client.submit(warm_up)])
        return work.rate(directory, run)


def with_parallel(work: Workload, directory: Path) -> float:
    command = [
        "parallel",
        "--will-cite",
        f"-j{SLOTS}",
        *work.command,
        "{} > out/{/}" if work.has_files else "{}",
    ]
    return work.rate(
        directory,
        lambda items: subprocess.check_output(command, input="\n".join(items), text=True, cwd=directory),
    )


def run_item(work: Workload, directory: Path, item: str) -> str:
    if not work.has_files:
        return subprocess.check_output([*work.command, item], text=True)
    with result_path(directory, item).open("wb") as result:
        subprocess.run([*work.command, item], stdout=result, check=True)
    return ""


def with_dask(work: Workload, directory: Path) -> float:
    from distributed import Client  # type: ignore

    settings = {"n_workers": len(WORKERS), "threads_per_worker": SLOTS // len(WORKERS)}
    with Client(**settings, host="127.0.0.1", dashboard_address=None) as client:
        client.gather(client.map(abs, range(-100, 0)))
        run = partial(run_item, work, directory)
        return work.rate(directory, lambda items: "".join(client.gather(client.map(run, items))))


PEERS = {"hyperqueue": with_hyperqueue, "parallel": with_parallel, "dask": with_dask}


def measure_peer(work: Workload, peer: str) -> list[float]:
    with tempfile.TemporaryDirectory() as directory:
        return [PEERS[peer](work, Path(directory))]


def compare(work: Workload, program: str) -> None:
    flags = "--each in --out out --stdout {}" if work.has_files else f"--range 0..{work.count - 1}"
    command = [*work.command, "{in}" if work.has_files else "{}"]
    with cluster(program) as ours:
        rate = work.rate(ours.directory, lambda _: ours.run(f"batch run {flags} --", "c1", *command))
    for peer in PEERS:
        report(f"{work.name}/{peer}", rate, baseline(f"{work.name}/{peer}")[0])


WORKLOADS = [
    Workload("batch_values", ["echo"], 2_000, has_files=False),
    Workload("batch_files", ["gzip", "-c"], 1_000, has_files=True),
]
GROUPS = {work.name: partial(compare, work) for work in WORKLOADS}
BASELINES = {f"{work.name}/{peer}": partial(measure_peer, work, peer) for work in WORKLOADS for peer in PEERS}
