"""Writes the fixture of version 0.1.14.

Usage: python3 write.py PROGRAM ARCHIVE
"""

import json
import os
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from typing import Any

PROGRAM, ARCHIVE = (Path(argument).resolve() for argument in sys.argv[1:])
WORKERS = ["worker-1", "worker-2", "worker-3"]
KEPT = ["secret", "worker", "backups", "cache", "texts", "upper.sh", "written-at"]
KEPT += [f"{node}.data" for node in ["control-1", *WORKERS]]

# The directory exists only while this script runs, so each output records which version has produced it.
WRITER = "[ -e {} ] && by=old || by=new"

# The key of a local result covers the command's executable, so the command is an upload instead of `sh`.
UPPER = "--cache --each texts --upload upper.sh -- ./upper.sh {in} {out}"


def phalanx(line: str) -> str:
    done = subprocess.run(
        [PROGRAM, *shlex.split(line)], input="", capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done
    return done.stdout


def query(line: str) -> Any:
    return json.loads(phalanx(f"{line} -o json"))


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.5)


@contextmanager
def agent(node: str, flags: str, stop: Signals) -> Iterator[None]:
    line = f"agent --cluster media --preset local --listen 127.0.0.1:0 --node {node}"
    line += f" --socket {node}.sock --data-dir {node}.data {flags}"
    with open(f"{node}.log", "w") as log:
        process = subprocess.Popen([PROGRAM, *shlex.split(line)], stdout=log, stderr=log)
    try:
        phalanx(f"status --wait 30s --socket {node}.sock")
        yield
    finally:
        process.send_signal(stop)
        assert process.wait() == (-SIGKILL if stop == SIGKILL else 0), Path(f"{node}.log").read_text()


def write_inputs() -> None:
    Path("texts/nested").mkdir(parents=True)
    Path("texts/small").write_text("one line\n")
    Path("texts/nested/large").write_text("two chunks\n" * 30_000)
    script = ["#!/bin/sh", WRITER.format(Path.cwd()), '{ echo $by; tr a-z A-Z < "$1"; } > "$2"', ""]
    Path("upper.sh").write_text("\n".join(script))
    Path("upper.sh").chmod(0o700)


def write_batches(address: str) -> None:
    # The key of a result covers its user, which on the socket would be this machine's user ID.
    submit = f"batch run --detach --address {address} --cluster media --secret-file secret"
    socket = os.environ.pop("PHALANX_SOCKET")
    phalanx(f"{submit} --name upper {UPPER}")
    phalanx(f"{submit} --name inbox --open -- sh -c '{WRITER.format(Path.cwd())}; echo $1 $by' sh")
    os.environ["PHALANX_SOCKET"] = socket

    phalanx("batch wait upper")
    wait_until(lambda: [row["entries"] for row in query("batch cache ls --all")] == [2])
    phalanx("batch add inbox --range 1..2 --key monday")
    wait_until(lambda: query("batch describe inbox")["succeeded"] == 2)
    wait_until(lambda: query("usage")["users"][0]["core_seconds"] > 0)


def write_cluster() -> None:
    Path("secret").write_text(phalanx("secret generate"))
    Path("worker").write_text(phalanx("secret generate --worker secret"))
    Path("items").mkdir()
    Path("worker.toml").write_text(
        f'drivers.process = {{ programs = ["sh"], roots = ["{Path.cwd()}/items"], run-uploads = true }}'
    )
    os.environ["PHALANX_SOCKET"] = "control-1.sock"

    # A graceful stop would move the records of the WAL into the database.
    with agent("control-1", "--secret-file secret", SIGKILL):
        address = query("status")["listen"]
        flags = "--role worker --worker-credential-file worker --config worker.toml --store-files 1GiB"
        with ExitStack() as workers:
            for node in WORKERS:
                workers.enter_context(agent(node, f"{flags} --discover {address}", SIGTERM))
                phalanx(f"node store {node}")

            phalanx(
                "quota set default --cores 8 --gpus 1 --storage 1GiB --priority 2 --timeout 1h --batches 9"
            )
            write_batches(address)
            phalanx("backup save backups")

        phalanx("batch add inbox --range 3..4 --key tuesday")
        phalanx("quota set anna --gpus 4 --storage unlimited")
    Path("written-at").write_text(str(int(time.time())))


def main() -> None:
    assert "0.1.14" in phalanx("--version")
    os.umask(0o077)
    with tempfile.TemporaryDirectory(prefix="phalanx-fixture-") as directory:
        os.chdir(directory)

        # The key of a local result covers PATH, HOME, TZ and the locale.
        os.environ.clear()
        os.environ.update(
            PATH="/usr/bin:/bin", XDG_CONFIG_HOME=directory, XDG_CACHE_HOME=f"{directory}/cache"
        )

        write_inputs()
        phalanx(f"batch run --local --out local {UPPER}")
        write_cluster()
        with tarfile.open(ARCHIVE, "w:gz") as archive:
            for name in KEPT:
                archive.add(name)


if __name__ == "__main__":
    main()
