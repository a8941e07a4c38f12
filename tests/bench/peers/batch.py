"""Measures batches on real agents beside xargs, HyperQueue and Dask."""

from __future__ import annotations

import os
import statistics
import subprocess
import tempfile
import time
from itertools import pairwise
from pathlib import Path

import commands
from agent_pair import SOCKET, agent_pair, seconds
from delayed_link import NEAR, delayed_link
from harness import (
    CONTROLS,
    SLOTS,
    WORKERS,
    Cluster,
    baseline,
    cluster,
    main,
    report,
    timed,
)

PROCESS_ITEMS = 10_000
DASK_ITEMS = 10_000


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


def echo(ours: Cluster, items: int) -> None:
    """Sends numbers through pooled processes, and checks that each comes back once."""
    output = ours.run(f"batch run --range 1..{items} --pool lines -- cat")
    if (output.count("\n"), sum(map(int, output.splitlines()))) != (items, items * (items + 1) // 2):
        raise RuntimeError("the batch returned wrong results")


def cpu(program: str) -> None:
    with cluster(program) as ours:
        used = timed(lambda: ours.run(f"batch run --range 1..{PROCESS_ITEMS} -- true"))[1]
    command, lines = ["xargs", f"-P{SLOTS}", "-n1", "true"], b"1\n" * PROCESS_ITEMS
    xargs = timed(lambda: subprocess.run(command, input=lines, check=True))[1]
    report("batch_cpu/xargs", used / PROCESS_ITEMS * 1e6, xargs / PROCESS_ITEMS * 1e6)
    report("batch_cpu/hyperqueue", used / PROCESS_ITEMS * 1e6, baseline("hyperqueue")[0] / PROCESS_ITEMS * 1e6)


def pool(program: str) -> None:
    with cluster(program) as ours:
        rate = 100_000 / timed(lambda: echo(ours, 100_000))[0]
    report("batch_pool/rate", rate)
    report("batch_pool/dask", rate, DASK_ITEMS / baseline("dask")[0])


def first(program: str) -> None:
    with cluster(program) as ours:
        start = time.monotonic()
        with ours.spawn("batch run --range 1..100 -- echo", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as run:
            if run.stdout is None or not run.stdout.readline():
                raise RuntimeError("the batch returned no result")
            report("batch_first", (time.monotonic() - start) * 1e3)
            run.communicate()


def rerun(program: str) -> None:
    """Repeats a cached batch whose files are unchanged, and counts the bytes that all processes read from files."""
    count, size = 100, 1_000_000
    line = "batch run --cache --each in --out out --stdout {} -- gzip -c {in}"
    with cluster(program) as ours:
        (ours.directory / "in").mkdir()
        for number in range(count):
            (ours.directory / "in" / str(number)).write_text(os.urandom(size // 2).hex())

        # The kernel adds a child's counters to those of the parent that waits for it.
        processes = [os.getpid(), *(agent.pid for agent in ours.agents.values())]
        times = []
        for _ in range(3):
            # A file is remembered only once it has been unchanged for two seconds.
            time.sleep(3)
            before = sum(map(read_bytes, processes))
            times.append(timed(lambda: ours.run(line))[0] * 1e3)
        report("batch_rerun/read", (sum(map(read_bytes, processes)) - before) / (count * size))
        report("batch_rerun/time", times[-1], times[0])


def read_bytes(process: int) -> int:
    return int(Path(f"/proc/{process}/io").read_text().partition("rchar:")[2].split()[0])


def million(program: str) -> None:
    with cluster(program) as ours:
        small = timed(lambda: echo(ours, 100_000))[1]
        large = timed(lambda: echo(ours, 1_000_000))[1]
        report("batch_million/cpu", large, small * 10)
        report("batch_million/memory", max(map(ours.peak_mebibytes, CONTROLS)))
        submit = timed(lambda: ours.run("batch run --detach --range 1..1000000 -- true"))[0]
        report("batch_million/submit", submit * 1e3)


def busy(program: str) -> None:
    duration = 15
    with cluster(program) as ours:
        line = f"batch run --range 1..{SLOTS * duration} -- sh -c"
        report("batch_busy", duration / timed(lambda: ours.run(line, "c1", "sleep 1"))[0] * 100)


def gap(program: str) -> None:
    """Measures how long one slot idles between items with files, on a worker at a round trip of 50 ms."""
    script = 'start=$EPOCHREALTIME; sleep 0.2; echo | cat - "$in" > "$out"; echo "$start $EPOCHREALTIME" > "$out.times"'
    with delayed_link(0.05) as prefix, agent_pair(program, NEAR, prefix) as directory:
        (directory / "in").mkdir()
        for number in range(20):
            (directory / "in" / str(number)).write_bytes(os.urandom(100_000))

        flags = ["--each", "in", "--out", "out", "--cores", str(len(os.sched_getaffinity(0))), "--script", script]
        seconds([program, "batch", "run", *SOCKET, *flags], directory)
        times = sorted(tuple(map(float, path.read_text().split())) for path in directory.glob("out/*.times"))
    report("batch_gap", statistics.median(start - end for (_, end), (start, _) in pairwise(times)) * 1e3)


def failover(program: str) -> None:
    with cluster(program) as ours:
        ours.run("batch run --detach --name failover --range 1..1500 -- sh -c", "c1", "sleep 0.02; echo")
        while not (scheduler := ours.query("batch describe failover").get("scheduler")):
            time.sleep(0.05)
        survivor = next(node for node in CONTROLS if node != scheduler)
        arrivals = []
        with ours.spawn("batch logs failover --follow -o json", survivor, stdout=subprocess.PIPE) as follow:
            for _ in follow.stdout or []:
                arrivals.append(time.monotonic())
                if len(arrivals) == 500:
                    ours.agents[scheduler].kill()
        if len(arrivals) != 1500:
            raise RuntimeError(f"{len(arrivals)} of 1500 results arrived")
        report("batch_failover", max(after - before for before, after in pairwise(arrivals)) * 1e3)


if __name__ == "__main__":
    groups = {f"batch_{measure.__name__}": measure for measure in [cpu, pool, first, rerun, million, busy, gap, failover]}
    main(
        {**commands.GROUPS, **groups},
        {**commands.BASELINES, "hyperqueue": lambda: [hyperqueue_cpu()], "dask": lambda: [dask_seconds()]},
    )
