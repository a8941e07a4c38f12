"""One control node and one worker, which the CLI reaches through the local socket or with a login."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

SOCKET = ["--socket", "control.sock"]
LOGIN = ["--cluster", "bench"]


def seconds(command: Sequence[str], directory: Path) -> float:
    """Runs a command with `directory` as its home, and returns the time until it has exited."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    start = time.monotonic()
    done = subprocess.run(
        command, cwd=directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if done.returncode != 0:
        raise RuntimeError(f"`{' '.join(command)}` failed: {done.stderr.decode()}")
    return time.monotonic() - start


def wait_for(command: Sequence[str], directory: Path) -> None:
    """Repeats a command until it succeeds, for at most 30 seconds."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with contextlib.suppress(RuntimeError):
            seconds(command, directory)
            return
        time.sleep(0.1)
    seconds(command, directory)


@contextlib.contextmanager
def server(command: Sequence[str], directory: Path) -> Iterator[None]:
    environment = {"PATH": os.environ["PATH"]}
    with subprocess.Popen(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def agent_pair(program: str, host: str, worker_prefix: Sequence[str] = ()) -> Iterator[Path]:
    """Yields the directory in which to run the CLI. The worker's root, `files`, is a subdirectory of it."""
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        (directory / "files").mkdir()
        for file, flags in [("secret", []), ("credential", ["--worker", "secret"])]:
            text = subprocess.check_output([program, "secret", "generate", *flags], cwd=directory)
            (directory / file).write_bytes(text)
        control = f"listen = '{host}:7000'\nsecret-file = 'secret'\nexpected-controls = 1"
        worker = (
            f"listen = '0.0.0.0:7001'\nrole = 'worker'\nworker-credential-file = 'credential'\n"
            f"[drivers.process]\nprograms = ['true', 'bash']\nroots = ['{directory}/files']\n"
            f"[drivers.files]\nread-write = ['files={directory}/files']"
        )
        for node, role, prefix in [("control", control, ()), ("worker", worker, worker_prefix)]:
            (directory / f"{node}.toml").write_text(
                f"cluster = 'bench'\nnode = '{node}'\nlog = 'error'\ndiscover = ['phalanx://{host}:7000']\n"
                f"data-dir = '{directory / node}'\nsocket = '{directory / node}.sock'\n{role}\n"
            )
            stack.enter_context(server([*prefix, program, "agent", "--config", f"{node}.toml"], directory))
            wait_for([program, "status", "--ready", "--socket", f"{node}.sock"], directory)
        invite = [program, "invite", "operator", "bench", "--role", "admin", "--out", "invitation", *SOCKET]
        wait_for(invite, directory)
        seconds([program, "login", "invitation"], directory)
        yield directory
