"""Runs the commands of the `phalanx` CLI that the executor needs."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import IO, TypedDict, cast

from phalanx import ClusterError, views
from phalanx._cluster_errors import exit_error
from phalanx._program import connection_flags, find_program

# The number of names in one command line.
NAMES_MAX = 1000


class Failure(TypedDict):
    cause: str


class Batch(views.Batch):
    running: int | None
    failures: list[Failure]


def is_finished(batch: Batch) -> bool:
    """Without a quorum, a control node may have missed a retry, so a stale state does not count."""
    return batch["state"] in ("succeeded", "failed", "cancelled") and not batch["stale"]


class Cli:
    """Each method raises the `ClusterError` for the CLI's exit code."""

    def __init__(self, cluster: str | None) -> None:
        self._program = find_program()
        self._flags = connection_flags(cluster)

    def run(self, command: str, *arguments: str, stdin: bytes = b"", log: IO[bytes] | None = None) -> bytes:
        line = [self._program, *command.split(), *self._flags, *arguments]
        output = log or subprocess.PIPE
        try:
            # The new session keeps Ctrl-C from interrupting a request.
            done = subprocess.run(
                line, input=stdin, stdout=output, stderr=output, start_new_session=True, check=False
            )
        except OSError as error:
            raise ClusterError(f"cannot run `phalanx {command}`: {error}") from None
        if done.returncode != 0:
            message = (done.stderr or b"").decode(errors="replace").strip().removeprefix("phalanx: ")
            raise exit_error(done.returncode, message or f"`phalanx {command}` exited with {done.returncode}")
        return done.stdout

    def batches(self, prefix: str) -> dict[str, Batch]:
        listed = json.loads(self.run("batch ls", f"--prefix={prefix}", "--output=json"))
        return {batch["name"]: batch for batch in listed}

    def describe(self, name: str) -> Batch:
        return cast(Batch, json.loads(self.run("batch describe", name, "--output=json")))

    def change(self, verb: str, names: Sequence[str]) -> None:
        for start in range(0, len(names), NAMES_MAX):
            self.run(f"batch {verb}", *names[start : start + NAMES_MAX])

    def save_log(self, name: str, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("wb") as log:
            self.run("batch logs", name, "1", log=log)
