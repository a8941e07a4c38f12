"""Runs the same commands with Phalanx, HyperQueue, GNU parallel and Dask, and verifies their results.

The time counts from the submission until the client has all results. It excludes starting servers and workers. The
baselines use the files in place, as on a shared file system. Phalanx copies them once, and once uses `--in-place`.
"""

from __future__ import annotations

import gzip
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness import CONTROLS, SLOTS, WORKERS, baseline, cluster, report, timed


@dataclass
class Workload:
    """One command for each item, whose standard output is the result."""

    name: str
    command: list[str]
    count: int
    # The size of each item's input file, and the function that recovers it from the result.
    file_bytes: int = 0
    undo: Callable[[bytes], bytes] = bytes

    @property
    def has_files(self) -> bool:
        return self.file_bytes > 0

    def prepare(self, directory: Path) -> list[str]:
        """Creates the empty directories `in` and `out`, fills the first, and returns each item's argument."""
        for name in ("in", "out"):
            shutil.rmtree(directory / name, ignore_errors=True)
            (directory / name).mkdir()
        if not self.has_files:
            return [str(number) for number in range(self.count)]
        paths = [directory / "in" / str(number) for number in range(self.count)]
        for path in paths:
            path.write_text(os.urandom(self.file_bytes // 2).hex())
        return [str(path) for path in paths]

    def measure(self, directory: Path, run: Callable[[list[str]], str]) -> tuple[float, float]:
        """Returns the elapsed and CPU seconds of `run`, which saves files in `out`, or returns the printed values."""
        items = self.prepare(directory)
        output = []
        times = timed(lambda: output.append(run(items)))

        if self.has_files:
            results = (self.undo(result_path(directory, item).read_bytes()) for item in items)
            is_correct = all(
                result == Path(item).read_bytes() for item, result in zip(items, results, strict=True)
            )
        else:
            is_correct = sorted(output[0].split()) == sorted(items)
        if not is_correct:
            raise RuntimeError(f"{self.name} returned wrong results")
        return times

    def rate(self, directory: Path, run: Callable[[list[str]], str]) -> float:
        return self.count / self.measure(directory, run)[0]


def result_path(directory: Path, item: str) -> Path:
    return directory / "out" / Path(item).name


def with_hyperqueue(work: Workload, directory: Path) -> float:
    from hyperqueue import Job, LocalCluster  # type: ignore
    from hyperqueue.cluster import WorkerConfig  # type: ignore

    noticed_at = 0.0

    def run(items: list[str]) -> str:
        nonlocal noticed_at
        job = Job()
        for item in items:
            job.program([*work.command, item], stdout=str(result_path(directory, item)), stderr=None)
        client.wait_for_jobs([client.submit(job)])
        noticed_at = time.time()
        return "" if work.has_files else "".join(result_path(directory, item).read_text() for item in items)

    with LocalCluster(str(directory)) as server:
        for _ in WORKERS:
            server.start_worker(WorkerConfig(cores=SLOTS // len(WORKERS)))
        client, warm_up = server.client(), Job()
        warm_up.program(["true"], stdout=None, stderr=None)
        client.wait_for_jobs([client.submit(warm_up)])
        seconds = work.measure(directory, run)[0]

    # `wait_for_jobs` polls once a second. The time from the last output until the poll does not count.
    ended_at = max(path.stat().st_mtime for path in (directory / "out").iterdir())
    return work.count / (seconds - (noticed_at - ended_at))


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


def xargs_cpu(work: Workload, directory: Path) -> float:
    """Returns the CPU seconds of xargs, with a shell that redirects each output."""
    script = f'exec {" ".join(work.command)} "$1" > "out/${{1##*/}}"'
    command = ["xargs", f"-P{SLOTS}", "-n1", "sh", "-c", script, "sh"]
    return work.measure(
        directory,
        lambda items: subprocess.check_output(command, input="\n".join(items), text=True, cwd=directory),
    )[1]


PEERS = {"hyperqueue": with_hyperqueue, "parallel": with_parallel, "dask": with_dask}


def measure_peer(work: Workload, peer: str) -> list[float]:
    with tempfile.TemporaryDirectory() as directory:
        return [PEERS[peer](work, Path(directory))]


def compare_values(work: Workload, program: str) -> None:
    with cluster(program) as ours:
        line = f"batch run --range 0..{work.count - 1} --"
        rate = work.rate(ours.directory, lambda _: ours.run(line, "c1", *work.command, "{}"))
    for peer in PEERS:
        report(f"{work.name}/{peer}", rate, baseline(f"{work.name}/{peer}")[0])


def loopback_bytes() -> int:
    return int(Path("/proc/net/dev").read_text().partition("lo:")[2].split()[0])


def compare_files(work: Workload, program: str) -> None:
    with cluster(program) as ours:

        def run(flags: str) -> tuple[float, float]:
            line = f"batch run --each in --out out --stdout {{}} {flags} --"
            return work.measure(ours.directory, lambda _: ours.run(line, "c1", *work.command, "{in}"))

        written = -sum(map(ours.written_bytes, CONTROLS))
        copy_seconds, copy_cpu = run("")
        written += sum(map(ours.written_bytes, CONTROLS))

        traffic = -loopback_bytes()
        in_place_seconds, _ = run("--in-place")
        traffic += loopback_bytes()
        data = sum(path.stat().st_size for name in ("in", "out") for path in (ours.directory / name).iterdir())

    rates = {peer: baseline(f"{work.name}/{peer}")[0] for peer in PEERS}
    for peer, rate in rates.items():
        report(f"{work.name}/{peer}", work.count / copy_seconds, rate)
    report(f"{work.name}/in_place", work.count / in_place_seconds, rates["hyperqueue"])
    report(f"{work.name}/in_place_traffic", traffic / data)
    report(f"{work.name}/disk", written / data)
    with tempfile.TemporaryDirectory() as directory:
        report(f"{work.name}/cpu", copy_cpu / work.count * 1e6, xargs_cpu(work, Path(directory)) / work.count * 1e6)


WORKLOADS = [
    Workload("batch_values", ["echo"], 2_000),
    Workload("batch_files", ["gzip", "-c"], 1_000, 100_000, gzip.decompress),
    # The line number keeps an output from sharing its chunk with the input.
    Workload("batch_small", ["cat", "-n"], 1_000, 10_000, lambda result: result.removeprefix(b"     1\t")),
]
GROUPS = {work.name: partial(compare_files if work.has_files else compare_values, work) for work in WORKLOADS}
BASELINES = {f"{work.name}/{peer}": partial(measure_peer, work, peer) for work in WORKLOADS for peer in PEERS}
