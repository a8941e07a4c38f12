"""Measures batches with files beside rsync, xargs and GNU parallel. The arguments are PHALANX ROUNDS [ROW_PREFIX...]."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from delayed_link import FAR, NEAR, delayed_link
from harness import CONTROLS, report, timed
from hosts import (
    SLOTS_PER_WORKER,
    TIMEOUT,
    Cluster,
    Skipped,
    background,
    cluster,
    limited,
    require,
    shell,
    wait_until,
)

MB = 1_000_000
SLOTS = 3 * SLOTS_PER_WORKER
SLOW_MEGABITS = 20

# Drops the first byte, so that an output shares no chunk with its input.
SHIFT = "dd if={in} of={out} bs=1M skip=1 iflag=skip_bytes status=none"
PLAIN_SHIFT = SHIFT.replace("{in}", "in/{}").replace("{out}", "out/{}")

# Nodes still copy and sync files for a moment after a command has ended.
SETTLE_SECONDS = 0.3


def make_inputs(count: int, size: int) -> int:
    """Fills `in` with new random files, which no node has seen, and returns their total size."""
    shell("rm -rf in; mkdir in")
    for number in range(count):
        Path(f"in/{number:05}").write_bytes(os.urandom(size))
    return count * size


def verify(directory: str = "out", shifts: int = 1) -> None:
    """Checks that the directory has exactly the shifted inputs, and removes it."""
    names = sorted(os.listdir("in"))
    if sorted(os.listdir(directory)) != names or any(
        Path(directory, name).read_bytes() != Path("in", name).read_bytes()[shifts:] for name in names
    ):
        raise RuntimeError(f"the files in {directory} are wrong")
    shell(f"rm -r {directory}")


def milliseconds(line: str) -> float:
    start = time.monotonic()
    shell(line)
    return (time.monotonic() - start) * 1e3


def report_once(row: str, ours: float, peer: float | None = None) -> None:
    print(json.dumps({"row": row, "ours": ours, "peer": peer, "is_only": True}), flush=True)


def far(program: str, rounds: int) -> None:
    require("rsync")
    if not os.path.exists("/dev/net/tun"):
        raise Skipped("/dev/net/tun is missing")
    Path("rsyncd.conf").write_text(
        "use chroot = no\nreverse lookup = no\nlog file = /dev/null\n"
        f"[copy]\npath = {os.getcwd()}/copy\nread only = no\nuid = 0\ngid = 0\n"
    )
    with cluster(program) as ours, delayed_link(0.05) as prefix:
        enter, server = shlex.join(prefix), ours.hosts["c1"]
        router = server.ip.rpartition(".")[0] + ".254"
        shell(f"ip address add {router}/24 dev switch0; echo 1 > /proc/sys/net/ipv4/ip_forward")
        shell(f"{enter} ip route add default via {NEAR}")
        for host in ours.hosts.values():
            shell(f"{host.enter} ip route add {FAR} via {router}")
        with background(f"{server.enter} rsync --daemon --no-detach --address {server.ip} --config rsyncd.conf"):
            for number in range(rounds):
                make_inputs(1_000, 10_000)
                up = milliseconds(f"{enter} {ours.program} batch run --name b{number} --detach --each in -- {SHIFT}")
                ours.run(f"batch wait b{number}")
                down = milliseconds(f"{enter} {ours.program} batch get b{number} out")
                verify()
                shell("rm -rf copy; mkdir copy")
                push = milliseconds(f"{enter} rsync -a in/ {server.ip}::copy")
                pull = milliseconds(f"{enter} rsync -a {server.ip}::copy out")
                verify(shifts=0)
                report("files_far/upload", up, push)
                report("files_far/download", down, pull)


def cpu_per_item(program: str, rounds: int, count: int, size: int, storing: int = 0) -> Iterator[float]:
    with cluster(program, storing=storing) as ours:
        for _ in range(rounds):
            make_inputs(count, size)
            line = f"batch run --name b --each in --out out -- {SHIFT}"
            used = timed(lambda line=line: (ours.run(line), time.sleep(SETTLE_SECONDS)))[1]
            verify()
            ours.run("batch rm b")
            # The next round must not pay for the deletion.
            time.sleep(1.2)
            yield used / count * 1e6


def cpu_small(program: str, rounds: int) -> None:
    for ours in cpu_per_item(program, rounds, 2_000, 10_000):
        # The idle agents are children too, but count only once they have exited.
        before = sum(os.times()[2:4])
        shell(f"mkdir out; ls in | xargs -P{SLOTS} -I{{}} {PLAIN_SHIFT}")
        used = sum(os.times()[2:4]) - before
        verify()
        report("files_cpu/small", ours, used / 2_000 * 1e6)


def cpu_large(program: str, rounds: int) -> None:
    if not (released := os.environ.get("BENCH_RELEASED")):
        raise Skipped("name the executable of version 0.1.13 with --released")
    theirs = list(cpu_per_item(released, rounds, 10, 10 * MB))
    for row, storing in [("files_cpu/large", 3), ("files_cpu/large_relayed", 0)]:
        for pair in zip(cpu_per_item(program, rounds, 10, 10 * MB, storing), theirs, strict=True):
            report(row, *pair)


def local(row: str, count: int, size: int, program: str, rounds: int) -> None:
    require("parallel")
    make_inputs(count, size)
    for is_warm in [False] + [True] * rounds:
        ours = milliseconds(f"{shlex.quote(program)} batch run --local --each in --out out -- {SHIFT}")
        verify()
        os.mkdir("out")
        peer = milliseconds(f"ls in | parallel --will-cite -j{len(os.sched_getaffinity(0))} {PLAIN_SHIFT}")
        verify()
        if is_warm:
            report(row, ours, peer)


def barrier(count: int) -> str:
    """Returns a command that verifies `data`, and waits until `arrived` has `count` entries. So each gets a slot."""
    shell("rm -rf arrived; mkdir arrived")
    here = shlex.quote(os.getcwd())
    script = (
        f"cmp data {here}/data; code=$?; cd {here}/arrived; touch $1; "
        f"while [ $(ls | wc -l) -lt {count} ]; do sleep 0.1; done; exit $code"
    )
    return f"sh -c {shlex.quote(script)} sh {{}}"


def share(program: str, _: int) -> None:
    size = Path("data").write_bytes(os.urandom(20 * MB))
    with cluster(program) as ours:
        before = {node: ours.disk_usage(node) for node in ours.workers}
        ours.run(f"batch run --name b --detach --share data --range 1..{SLOTS} -- {barrier(SLOTS + 1)}")
        wait_until("all slots are in use", lambda: len(os.listdir("arrived")) == SLOTS)
        used = max(ours.disk_usage(node) - before[node] for node in ours.workers)
        Path("arrived/measured").touch()
        ours.run("batch wait b")
        report_once("files_share", round(used / size, 1))


def cached(program: str, _: int) -> None:
    size = Path("data").write_bytes(os.urandom(20 * MB))
    with cluster(program) as ours:
        for _ in range(2):
            before = {node: ours.hosts[node].received() for node in ours.workers}
            ours.run(f"batch run --upload data --range 1..{SLOTS} -- {barrier(SLOTS)}")
        report_once("files_cached", max(ours.hosts[node].received() - before[node] for node in before) / size)


def control(program: str, _: int) -> None:
    size, steps = make_inputs(12, 2 * MB), [("one", "in/"), ("two", "one"), ("three", "two")]
    Path("steps.toml").write_text(
        "".join(f"[steps.{step}]\neach = '{each}'\ncommand = {SHIFT.split()}\n" for step, each in steps)
    )
    with cluster(program, storing=3) as ours:
        hosts = [ours.hosts[node] for node in CONTROLS]
        before = sum(host.sent() + host.received() for host in hosts)
        ours.run("batch run -f steps.toml --out out")
        time.sleep(SETTLE_SECONDS)
        traffic = sum(host.sent() + host.received() for host in hosts) - before
        verify("out/three", shifts=3)
        report_once("files_control", traffic / size)


def submit(ours: Cluster, name: str) -> int:
    """Runs a batch of the inputs, and returns the bytes that the client has sent to submit it."""
    before = ours.client.sent()
    ours.run(f"batch run --name {name} --detach --each in -- {SHIFT}")
    sent = ours.client.sent() - before
    ours.run(f"batch get {name} out --follow")
    verify()
    return sent


def repeat(program: str, _: int) -> None:
    size = make_inputs(20, MB)
    with cluster(program, storing=3) as ours:
        submit(ours, "first")
        report_once("files_repeat", submit(ours, "second") / size)


def resume(program: str, _: int) -> None:
    size = make_inputs(10, 2 * MB)
    with cluster(program, storing=3) as ours:
        before = ours.client.sent()
        line = f"{ours.client.enter} {ours.program} batch run --name b --detach --each in -- {SHIFT} 2> /dev/null"
        with limited([ours.client], 2 * SLOW_MEGABITS), background(line) as first:
            wait_until("most of the input is sent", lambda: ours.client.sent() - before > 0.8 * size, 0.02)
            first.send_signal(signal.SIGINT)
            if first.wait(TIMEOUT) != 128 + signal.SIGINT:
                raise RuntimeError(f"the interrupted upload exited with {first.returncode}")
        time.sleep(SETTLE_SECONDS)
        report_once("files_resume", (ours.client.sent() - before + submit(ours, "b")) / size)


def slow_seconds(ours: Cluster, name: str, options: str, items: str) -> float:
    """Stores a batch's files at full speed, and returns the time that its items then take on slow links."""
    ours.run(f"batch run --name {name} --open --detach {options}")
    ours.run(f"batch pause {name}")
    ours.run(f"batch add {name} {items} --close")
    time.sleep(SETTLE_SECONDS)
    with limited(list(ours.hosts.values()), SLOW_MEGABITS):
        return timed(lambda: (ours.run(f"batch resume {name}"), ours.run(f"batch wait {name}")))[0]


def fanout(program: str, _: int) -> None:
    seconds = {}
    with cluster(program, workers=15, storing=3) as ours:
        for count in 3, 12:
            Path("data").write_bytes(os.urandom(20 * MB))
            selector = " || ".join(f"number={4 + number}" for number in range(count))
            options = f"--share data --cores {SLOTS_PER_WORKER} --where '{selector}' -- {barrier(count)}"
            seconds[count] = slow_seconds(ours, f"b{count}", options, f"--range 1..{count}")
    report_once("files_fanout", seconds[12] * 1e3, seconds[3] * 1e3)


def scale(program: str, _: int) -> None:
    size, rates = make_inputs(360, MB // 2), {}
    for count in 3, 12:
        with cluster(program, workers=count, storing=count) as ours:
            rates[count] = size / 2**20 / slow_seconds(ours, "b", f"-- {SHIFT}", "--each in")
            ours.run("batch get b out")
            verify()
    report_once("files_scale", rates[12], rates[3])


GROUPS: dict[str, Callable[[str, int], None]] = {
    "files_local/small": lambda *arguments: local("files_local/small", 400, 10_000, *arguments),
    "files_local/large": lambda *arguments: local("files_local/large", 10, 10 * MB, *arguments),
    "files_cpu/small": cpu_small,
    "files_cpu/large": cpu_large,
    **{f"files_{it.__name__}": it for it in [far, share, cached, control, repeat, resume, fanout, scale]},
}


def main() -> None:
    program, rounds, *prefixes = sys.argv[1:]
    os.umask(0o077)
    # A shell's background job ignores SIGINT. The upload that `resume` interrupts must not inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # The commands must find neither the user's logins nor the user's settings.
    for name in [name for name in os.environ if name.startswith(("PHALANX_", "XDG_", "RSYNC_", "PARALLEL"))]:
        del os.environ[name]
    for group, measure in GROUPS.items():
        if prefixes and not any(group.startswith(prefix) or prefix.startswith(group) for prefix in prefixes):
            continue
        start = time.monotonic()
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
            os.chdir(directory)
            os.environ.update(HOME=directory, XDG_RUNTIME_DIR=directory)
            try:
                measure(program, int(rounds))
            except (Skipped, RuntimeError, OSError, subprocess.TimeoutExpired) as error:
                verdict = "skipped" if isinstance(error, Skipped) else "failed"
                print(json.dumps({"row": group, "error": f"{verdict}: {error}"}), flush=True)
        print(f"bench: {group} took {time.monotonic() - start:.0f} s", file=sys.stderr)


if __name__ == "__main__":
    main()
