"""A cluster, a MinIO server, and a proxy between them that injects faults."""

from __future__ import annotations

import http.client
import json
import os
import shlex
import subprocess
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import bucket

PROXY = "http://127.0.0.1:9001"
VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.05)


class Exchange(BaseHTTPRequestHandler):
    """One request to the proxy. `fault` may respond in place of the server, and then returns True."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    fault: Callable[[Exchange], object] | None = None

    def serve(self) -> None:
        url = urlsplit(self.path)
        self.key = unquote(url.path).removeprefix("/test").removeprefix("/")
        self.query = parse_qs(url.query, keep_blank_values=True)
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        try:
            if not (Exchange.fault and Exchange.fault(self)):
                self.respond(*self.forward())
        except (OSError, http.client.HTTPException):
            self.close_connection = True

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def forward(self) -> tuple[int, bytes, dict[str, str]]:
        server = http.client.HTTPConnection("127.0.0.1", 9000)
        server.request(self.command, self.path, self.body, dict(self.headers))
        with server.getresponse() as response:
            headers = {name.lower(): value for name, value in response.getheaders()}
            return response.status, response.read(), headers

    def respond(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> bool:
        """Sends a response. If the body is shorter than the headers say, the connection breaks."""
        headers = {"content-length": str(len(body)), **(headers or {})}
        headers.pop("transfer-encoding", None)
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

        if self.command != "HEAD":
            self.wfile.write(body)
            self.close_connection |= len(body) < int(headers["content-length"])
        return True

    def refuse(self, status: int, code: str) -> bool:
        return self.respond(status, f"<Error><Code>{code}</Code><Message>injected</Message></Error>".encode())


def start_proxy() -> None:
    ThreadingHTTPServer.request_queue_size = 128
    proxy = ThreadingHTTPServer(("127.0.0.1", 9001), Exchange)
    proxy.handle_error = lambda *_: None  # type: ignore[method-assign]
    threading.Thread(target=proxy.serve_forever, daemon=True).start()


def phalanx(
    line: str, code: int | None = 0, text: str = "", **variables: str
) -> subprocess.CompletedProcess[str]:
    """Runs the CLI with the proxy as its endpoint. An empty value removes an environment variable."""
    environment = os.environ | {"AWS_ENDPOINT_URL": PROXY} | variables
    environment = {name: value for name, value in environment.items() if value}

    command = ["phalanx", *shlex.split(line)]
    run = subprocess.run(
        command, input=text, capture_output=True, text=True, env=environment, timeout=240, check=False
    )
    assert code in (None, run.returncode), f"{line} exits with {run.returncode}: {run.stderr}"
    assert os.environ["AWS_SECRET_ACCESS_KEY"] not in run.stdout + run.stderr, line
    return run


class Site:
    """Three control nodes and three workers, of which `w3` does not allow the proxy."""

    def __init__(self) -> None:
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.socket = "c1"
        start_proxy()

        Path("jobs").mkdir()
        for name in ("c1", "c2", "c3", "w1", "w2", "w3"):
            self.start(name)
        wait_until(lambda: self.store_keys(code=None).returncode == 0, "the cluster starts")
        self.await_nodes()

    def start(self, name: str) -> None:
        line = f"phalanx agent --cluster test --node {name} --socket {name}.sock --data-dir {name}"
        line += " --discover 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
        if name.startswith("c"):
            line += f" --secret-file secret --listen 127.0.0.1:700{name[1]}"
            line += " --http 127.0.0.1:7070" * (name == "c1")
        else:
            line += f" --role worker --worker-credential-file credential --resources cores=3 --labels {name}"
            line += f" --drivers.process.programs bash --drivers.process.roots {Path('jobs').resolve()}"
            line += f" --drivers.s3.endpoints {'http://127.0.0.1:9002' if name == 'w3' else PROXY}"
            line += " --drivers.s3.endpoints https://127.0.0.1:9000"

        environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        with open(f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(line.split(), stdout=log, stderr=log, env=environment)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()
        if name == self.socket:
            self.socket = "c2" if name == "c1" else "c1"

    def await_nodes(self) -> None:
        def are_ready() -> bool:
            nodes = self.run("node ls -o json", code=None).stdout
            return nodes.count('"status": "ready"') == 6 and self.run("state", code=None).returncode == 0

        wait_until(are_ready, "all nodes are ready")

    def store_keys(
        self, name: str = "s3", code: int | None = 0, **changes: str
    ) -> subprocess.CompletedProcess[str]:
        variables = {name: os.environ[name] for name in VARIABLES} | {"AWS_ENDPOINT_URL": PROXY} | changes
        text = "".join(f"{name}={value}\n" for name, value in variables.items())
        return self.run(f"vault put {name}", code, text)

    def run(self, line: str, code: int | None = 0, text: str = "") -> subprocess.CompletedProcess[str]:
        return phalanx(line, code, text, PHALANX_SOCKET="" if "--local" in line else f"{self.socket}.sock")

    def describe(self, name: str) -> Any:
        return json.loads(self.run(f"batch describe {name} -o json").stdout)

    def restart_server(self) -> None:
        """Kills MinIO, which `servers/s3.sh` then starts again."""
        old = Path("s3/pid").read_text()
        os.kill(int(old), 9)
        wait_until(lambda: Path("s3/pid").read_text() not in ("", old) and is_serving(), "MinIO restarts")


def is_serving() -> bool:
    try:
        bucket.keys("none/")
    except OSError:
        return False
    return True
