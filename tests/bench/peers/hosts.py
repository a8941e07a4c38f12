"""A cluster with one host for each node, so that a benchmark can count and limit the traffic of each.

The benchmark creates the hosts, lists them in BENCH_HOSTS, and runs this process in the namespace of their switch.
Commands are shell lines that run in the current directory.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import CONTROLS

TIMEOUT = 120
SLOTS_PER_WORKER = 2


class Skipped(Exception):
    """The machine lacks something that a row needs."""


def require(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            raise Skipped(f"{program} is not installed")


def shell(line: str) -> str:
    done = subprocess.run(
        ["sh", "-ec", line], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )
    if done.returncode != 0:
        raise RuntimeError(f"`{line}` exited with {done.returncode}: {done.stderr[-400:].strip()}")
    return done.stdout


@contextlib.contextmanager
def background(line: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sh", "-c", f"exec {line}"], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_until(what: str, condition: Callable[[], object], interval: float = 0.1) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting until {what}")
        time.sleep(interval)


@dataclass
class Host:
    namespace: str
    ip: str
    port: str

    @property
    def enter(self) -> str:
        return f"nsenter --net=/run/netns/{self.namespace}"

    # The counters are those of the switch's end of the link.
    def sent(self) -> int:
        return int(Path(f"/sys/class/net/{self.port}/statistics/rx_bytes").read_text())

    def received(self) -> int:
        return int(Path(f"/sys/class/net/{self.port}/statistics/tx_bytes").read_text())


@contextlib.contextmanager
def limited(hosts: list[Host], megabits: int) -> Iterator[None]:
    """Limits the hosts' links in both directions, as `cargo xtask lab link` does."""
    with contextlib.ExitStack() as stack:
        for host in hosts:
            for enter, device in (host.enter, "eth0"), ("", host.port):
                try:
                    shell(f"{enter} tc qdisc add dev {device} root tbf rate {megabits}mbit burst 16kb latency 200ms")
                except RuntimeError as error:
                    raise Skipped(f"tc or the tbf queueing discipline is missing: {error}") from error
                stack.callback(shell, f"{enter} tc qdisc delete dev {device} root")
        yield


class Cluster:
    """A client with a login, three control nodes, and workers that have the label `number`."""

    def __init__(self, program: str, workers: int) -> None:
        if "BENCH_HOSTS" not in os.environ:
            raise Skipped("network namespaces need root and iproute2")
        self.program, self.workers = shlex.quote(program), [f"w{number + 1}" for number in range(workers)]
        self.client, *hosts = (Host(*line.split()) for line in os.environ["BENCH_HOSTS"].splitlines())
        self.hosts = dict(zip(CONTROLS + self.workers, hosts, strict=False))
        self.agents: dict[str, subprocess.Popen[bytes]] = {}

    def agent(self, node: str, storing: int) -> str:
        path = shlex.quote(os.path.abspath(f"nodes/{node}"))
        shell(f"mkdir -p {path}/work")
        line = (
            f"{self.hosts[node].enter} {self.program} agent --cluster bench --node {node} --log error "
            f"--data-dir {path}/data --socket nodes/{node}/socket --listen {self.hosts[node].ip}:7000 "
            + "".join(f"--discover phalanx://{self.hosts[control].ip}:7000 " for control in CONTROLS)
        )
        if node in CONTROLS:
            return f"{line} --secret-file nodes/secret --expected-controls {len(CONTROLS)}"
        if storing:
            line += "--store-files 8GiB" if node in self.workers[:storing] else "--peer-transfers true"
        return (
            f"{line} --role worker --worker-credential-file nodes/credential --resources cores={SLOTS_PER_WORKER} "
            f"--labels number={node[1:]} --drivers.process.roots {path}/work "
            + " ".join(f"--drivers.process.programs {program}" for program in ("sh", "dd", "true"))
        )

    def start(self, stack: contextlib.ExitStack, storing: int) -> None:
        shell(f"mkdir nodes; {self.program} secret generate > nodes/secret")
        shell(f"{self.program} secret generate --worker nodes/secret > nodes/credential")
        for nodes in CONTROLS, self.workers:
            for node in nodes:
                self.agents[node] = stack.enter_context(background(self.agent(node, storing)))
            for node in nodes:
                shell(f"{self.program} status --socket nodes/{node}/socket --wait 60s")
        wait_until("all control nodes vote", lambda: self.voters() == len(CONTROLS))
        shell(f"{self.program} invite operator bench --role admin --socket nodes/c1/socket --out nodes/invitation")
        self.run("login - < nodes/invitation")
        for node in self.workers[:storing]:
            self.run(f"node store {node}")
        self.run("batch run --range 1..6 -- true")

    def voters(self) -> int:
        state = json.loads(shell(f"{self.program} state --socket nodes/c1/socket -o json || true") or "{}")
        return sum(member["voter"] for member in state.get("members", []))

    def run(self, line: str) -> str:
        return shell(f"exec {self.client.enter} {self.program} {line}")

    def disk_usage(self, node: str) -> int:
        """Returns the allocated bytes of a node's files, including the deleted ones that it has open."""
        blocks = {}
        for path in Path("nodes", node).rglob("*"):
            with contextlib.suppress(OSError):
                blocks[path.lstat().st_ino] = path.lstat().st_blocks
        for path in Path(f"/proc/{self.agents[node].pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if (status := path.stat()).st_nlink == 0:
                    blocks[status.st_ino] = status.st_blocks
        return 512 * sum(blocks.values())


@contextlib.contextmanager
def cluster(program: str, workers: int = 3, storing: int = 0) -> Iterator[Cluster]:
    """Runs a cluster whose first `storing` workers store the files."""
    ours = Cluster(program, workers)
    if storing and "store-files" not in shell(f"{ours.program} init --help"):
        raise Skipped("this version of phalanx has no storage workers")
    with contextlib.ExitStack() as stack:
        for directory in "nodes", ".config":
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
        ours.start(stack, storing)
        yield ours
