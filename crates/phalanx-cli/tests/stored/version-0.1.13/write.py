"""Writes the fixture of version 0.1.13. Needs mosquitto-clients.

Usage: python3 write.py PROGRAM ARCHIVE
"""

import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

PROGRAM, ARCHIVE = (Path(argument).resolve() for argument in sys.argv[1:])
KEPT = ["secret", "worker", "control-1.data", "worker-1.data", "backup.snap", "written-at"]

JOB = """
name = "web"
count = 1
artifacts = ["serve", "asset"]
secrets = { PASSWORD = "shop/password" }
restart = { pause-initial = "100ms" }
process = { program = "./serve" }
"""

SERVE = """#!/bin/sh
echo "$PASSWORD" | tr a-z A-Z
cat asset
exec sleep 1000
"""

# $WRITER exists only while this script runs, so each output records which version has produced it.
PIPELINE = """
name = "squares"
env = { WRITER = "DIRECTORY" }

[steps.count]
range = "1..4"
command = ["sh", "-c", '''
    [ -e "$WRITER" ] && by=old || by=new
    echo "$1 $by" > "$2"
''', "sh", "{}", "{out}"]

[steps.square]
each = "count"
command = ["sh", "-c", '''
    read n before < "$1"
    [ -e "$WRITER" ] && by=old || by=new
    [ $by = old ] && [ $n -gt 2 ] && exec sleep 1000
    echo "$((n * n)) $before $by" > "$2"
''', "sh", "{in}", "{out}"]

[steps.report]
after = ["square"]
command = ["sh", "-c", 'sort -n "$1"/square/*', "sh", "{inputs}"]
"""


def run(line: str, stdin: str = "", code: int = 0) -> str:
    done = subprocess.run(shlex.split(line), input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == code, done
    return done.stdout


def phalanx(line: str, stdin: str = "", code: int = 0) -> str:
    return run(f"{shlex.quote(str(PROGRAM))} {line}", stdin, code)


def query(line: str) -> Any:
    return json.loads(phalanx(f"{line} -o json"))


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.5)


@contextmanager
def agent(node: str, flags: str) -> Iterator[None]:
    line = f"agent --cluster media --preset local --listen 127.0.0.1:0 --node {node}"
    line += f" --socket {node}.sock --data-dir {node}.data {flags}"
    with open(f"{node}.log", "w") as log:
        process = subprocess.Popen([PROGRAM, *shlex.split(line)], stdout=log, stderr=log)
    try:
        phalanx(f"status --wait 30s --socket {node}.sock")
        yield
    finally:
        process.terminate()
        assert process.wait() == 0, Path(f"{node}.log").read_text()


def write_job() -> None:
    phalanx("vault put shop/password", "hunter2")
    Path("serve").write_text(SERVE)
    Path("serve").chmod(0o755)
    Path("asset").write_text("from the artifact\n")
    Path("web.toml").write_text(JOB)
    phalanx("job apply web.toml --wait 1m")


def write_batches() -> None:
    Path("texts/nested").mkdir(parents=True)
    Path("texts/small").write_text("one line\n")
    Path("texts/nested/large").write_text("two chunks\n" * 30_000)
    Path("upper.sh").write_text('tr a-z A-Z < "$1" > "$2"\n')
    upper = "--each texts --upload upper.sh -- sh upper.sh {in} {out}"
    phalanx(f"batch run --name upper --detach {upper}")
    phalanx("batch wait upper")
    phalanx(f"batch run --name yearly --every '30 2 1 7 *' --tz Europe/Berlin {upper}")

    fails = f"[ $1 = 1 ] || [ ! -e {Path.cwd()} ] || exit 7"
    phalanx(f"batch run --name failed --range 1..2 --detach -- sh -c '{fails}' sh")
    phalanx("batch wait failed", code=1)

    secret = "--secret PASSWORD=shop/password"
    phalanx(f"batch run --name inbox --open --detach {secret} -- sh -c 'echo $1 $PASSWORD | tr a-z A-Z' sh")
    phalanx("batch add inbox --range 1..2 --key monday")
    wait_until(lambda: query("batch describe inbox")["succeeded"] == 2)

    phalanx("batch run --detach -f -", PIPELINE.replace("DIRECTORY", str(Path.cwd())))
    phalanx("batch wait squares:count")
    wait_until(lambda: query("batch describe squares:square")["succeeded"] == 2)


def write_session() -> None:
    [port] = re.findall(r"listening for MQTT clients.*address=\S+:(\d+)", Path("control-1.log").read_text())
    flags = f"-h 127.0.0.1 -p {port} -q 1 -t plant/heat"
    run(f"mosquitto_sub {flags} -i lamp -c -E")
    for payload in ["21.5", "22.0"]:
        run(f"mosquitto_pub {flags} -m {payload}")


def write_cluster() -> None:
    Path("secret").write_text(phalanx("secret generate"))
    Path("worker").write_text(phalanx("secret generate --worker secret"))
    Path("work").mkdir()
    Path("worker.toml").write_text(
        f'drivers.process = {{ programs = ["sh"], roots = ["{Path.cwd()}/work"], run-uploads = true }}'
    )
    with agent("control-1", "--secret-file secret --mqtt 127.0.0.1:0 --mqtt-open"):
        flags = "--role worker --worker-credential-file worker --config worker.toml --resources cores=4"
        with agent("worker-1", f"{flags} --discover {query('status')['listen']}"):
            write_job()
            write_batches()
            write_session()
            phalanx("snapshot save backup.snap")
    Path("written-at").write_text(str(int(time.time())))


def main() -> None:
    assert "0.1.13" in phalanx("--version")
    os.umask(0o077)
    with tempfile.TemporaryDirectory(prefix="phalanx-fixture-") as directory:
        os.chdir(directory)
        os.environ.update(PHALANX_SOCKET="control-1.sock", XDG_CONFIG_HOME=directory)
        write_cluster()
        with tarfile.open(ARCHIVE, "w:gz") as archive:
            for name in KEPT:
                archive.add(name)


if __name__ == "__main__":
    main()
