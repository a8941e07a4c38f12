"""Writes the fixture of version 0.1.15.

Usage: python3 write.py PROGRAM ARCHIVE CLIENT...

Only the Rust API can push items. CLIENT is a command that calls `push_items` of
`version_0_1_15.rs` with the socket in PHALANX_SOCKET.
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
from contextlib import contextmanager
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from typing import Any

PROGRAM, ARCHIVE = (Path(argument).resolve() for argument in sys.argv[1:3])
CLIENT = sys.argv[3:]
KEPT = ["secret", "control-1.data", "settings", "dave.invitation", "notify", "model", "cached.toml"]
KEPT += ["first", "saved", "saved.sh", "saved-modified", "written-at"]

NOTIFY = '#!/bin/sh\ncd "$(dirname "$0")"\n[ ! -e refuse ] && cat >> notices\n'

# Each item of `count` waits for its file in GATES, so that `square` gets them in reverse order.
SQUARES = """\
edition = 2027
name = "squares"
notify = true

[steps.count]
range = "9..11"
cores = 0.1
script = 'until [ -e "GATES/$item" ]; do sleep 0.1; done; echo "$item" > "$out"'

[steps.square]
each = "count"
script = 'read n < "$in"; echo $((n * n)) > "$out"'

[steps.pair]
join = ["count", "square"]
script = 'cat "$indir"/count/* "$indir"/square/* | paste -s -d = - > "$out"'

[steps.report]
after = ["square"]
script = 'cd "$inputs"; xargs cat < square.list > "$out"'
out-name = "all"

[steps.modes]
script = 'mkdir "$outdir/empty"; umask 077; echo key > "$outdir/private"'
"""

CACHED = """\
edition = 2027
cache = true

[steps.repeat]
items = ["a", "a"]
depends = ["model"]
script = 'head -c 8 /dev/urandom > "$out"'

[steps.follow]
after = ["repeat"]
script = 'echo done > "$out"'
"""

# The directory exists only while this script runs, so an output records which version has produced it.
WRITER = "[ -e {} ] && by=old || by=new"

LOST_BYTES = b"B" * 5_000


def phalanx(line: str, codes: tuple[int, ...] = (0,)) -> str:
    done = subprocess.run(
        [PROGRAM, *shlex.split(line)], input="", capture_output=True, text=True, check=False, timeout=120
    )
    assert done.returncode in codes, done
    return done.stdout


def query(line: str) -> Any:
    return json.loads(phalanx(f"{line} -o json"))


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.5)


def wait_for_items(batch: str, count: int) -> None:
    wait_until(lambda: query(f"batch describe {batch}")["items"] == count)


@contextmanager
def agent(flags: str, stop: Signals) -> Iterator[None]:
    line = "agent --cluster media --preset local --listen 127.0.0.1:0 --node control-1 --secret-file secret"
    line += f" --socket control-1.sock --data-dir control-1.data --notify {Path.cwd()}/notify {flags}"
    with open("control-1.log", "w") as log:
        process = subprocess.Popen([PROGRAM, *shlex.split(line)], stdout=log, stderr=log)
    try:
        phalanx("status --wait 30s")
        yield
    finally:
        process.send_signal(stop)
        assert process.wait() == (-SIGKILL if stop == SIGKILL else 0), Path("control-1.log").read_text()


@contextmanager
def over_network() -> Iterator[str]:
    """Yields the flags with which a command connects as the holder of the secret."""
    address = query("status")["listen"]
    socket = os.environ.pop("PHALANX_SOCKET")
    yield f"--address {address} --cluster media --secret-file secret"
    os.environ["PHALANX_SOCKET"] = socket


def write_inputs() -> None:
    for directory in ["model", "letters", "texts", "placed", "gates"]:
        Path(directory).mkdir()
    Path("model/weights").write_text("0.5\n")
    os.utime("model/weights", (1_000_000_000, 1_000_000_000))
    Path("letters/a").write_text("a" * len(LOST_BYTES))
    Path("letters/b").write_bytes(LOST_BYTES.lower())
    Path("texts/large").write_text("two chunks\n" * 30_000)

    Path("squares.toml").write_text(SQUARES.replace("GATES", f"{Path.cwd()}/gates"))
    Path("cached.toml").write_text(CACHED)
    Path("saved.sh").write_text(f'{WRITER.format(Path.cwd())}; echo > "$1/$by"\n')
    Path("notify").write_text(NOTIFY)
    Path("notify").chmod(0o700)


def write_logins() -> None:
    for name, flags in [("alice", ""), ("bob", "--lifetime 90d"), ("carol", "")]:
        phalanx(f"invite operator {name} --role read --out {name}.invitation {flags}")
        phalanx(f"login {name}.invitation --as {name}")
    phalanx("renew carol --never")
    phalanx("invite operator dave --role read --lifetime 10d --out dave.invitation")


def write_finished_batches() -> None:
    writer = WRITER.format(Path.cwd())

    # The key of a result covers its user, which on the socket would be this machine's user ID.
    with over_network() as target:
        phalanx(f"batch run {target} --name cached -f cached.toml --out first")

    phalanx("batch run --edition 2027 --out saved --upload saved.sh -- sh saved.sh {outdir} ::: 1")
    Path("saved-modified").write_text(str(Path("saved/old").stat().st_mtime_ns))

    phalanx("batch run --name placed --in-place --each letters --out placed --script 'cp $in $out'")
    script = f"{writer}; echo $by; tr a-z A-Z < $in > $out"
    phalanx(f"batch run --name lost --each letters --out upper --script '{script}'")


def write_notices() -> None:
    phalanx("doctor --notify")
    phalanx("batch run --name delivered --range 1..1 --notify -- sh -c true")
    wait_until(lambda: '"name":"delivered"' in Path("notices").read_text())

    Path("refuse").touch()
    phalanx("batch run --name undelivered --range 1..1 --detach --retries 0 -- sh -c false")
    wait_until(lambda: "notify-failing" in phalanx("doctor", codes=(0, 1)))


def write_waiting_work() -> None:
    phalanx("batch run -f squares.toml --detach")
    phalanx("batch pause squares:square")
    for count, item in enumerate(["11", "10", "9"], start=1):
        Path("gates", item).touch()
        wait_for_items("squares:square", count)
    phalanx("batch wait squares:modes")

    phalanx("batch run --name inbox --open --detach -- sh -c 'echo $1' sh")
    phalanx(
        "batch run --name yearly --range 1..1 --every '30 2 1 7 *' --edition 2027 --script 'echo $PHALANX_TICK'"
    )


def lose_result() -> None:
    [pack] = [it for it in Path("control-1.data/node.redb.packs").iterdir() if LOST_BYTES in it.read_bytes()]
    pack.write_bytes(pack.read_bytes().replace(LOST_BYTES, b"?" + LOST_BYTES[1:]))


def write_cluster() -> None:
    Path("secret").write_text(phalanx("secret generate"))
    os.environ["PHALANX_SOCKET"] = "control-1.sock"

    programs = "--drivers.process.programs sh --drivers.process.programs bash"
    with agent(f"{programs} --drivers.process.roots {Path.cwd()}", SIGTERM):
        write_logins()
        write_finished_batches()
        write_notices()
        write_waiting_work()
        phalanx("backup save backups --max-age 1d")
    lose_result()

    # This agent runs no programs, so the new items wait.
    with agent("", SIGKILL):
        phalanx("batch get lost damaged", codes=(1,))
        phalanx("batch retry lost")
        phalanx("schedule run yearly --tick 2026-07-01T02:30:00Z")
        subprocess.run(CLIENT, check=True, timeout=120)

        phalanx("batch run --name dated --detach --edition 2027 --each model --script 'date -r $in +%s'")

        # The kill must follow within ten seconds, before the idle chunk database is closed.
        phalanx("batch run --name tail --open --detach --each letters --script 'wc -c < $in'")
        phalanx("batch add tail --each texts")
    Path("written-at").write_text(str(int(time.time())))


def main() -> None:
    assert "0.1.15" in phalanx("--version")
    os.umask(0o077)
    with tempfile.TemporaryDirectory(prefix="phalanx-fixture-") as directory:
        os.chdir(directory)

        # Under the edition, the key of a result covers TZ and the locale.
        os.environ.clear()
        os.environ.update(
            PATH="/usr/bin:/bin", XDG_CONFIG_HOME=f"{directory}/settings", XDG_CACHE_HOME=f"{directory}/cache"
        )

        write_inputs()
        write_cluster()

        # The node creates this file of 32 MiB again.
        Path("control-1.data/node.redb.reserve").unlink()
        with tarfile.open(ARCHIVE, "w:gz") as archive:
            for name in KEPT:
                archive.add(name)


if __name__ == "__main__":
    main()
