"""A client for nodes, jobs, batches, data and job classes. Each method runs one command of the CLI."""

from __future__ import annotations

import json
import math
import os
import subprocess
import warnings
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, cast

from . import views
from ._cluster_errors import ClusterError, InvalidRequestError, UnreachableError, exit_error
from ._program import StrPath, connection_flags, find_program


class HandlerError(ClusterError):
    """The handler of a job class ran and failed. `error` is its message, or the value of its `Json` error."""

    def __init__(self, error: Any) -> None:
        super().__init__(error)
        self.error = error


def _duration(seconds: float | None) -> str | None:
    return None if seconds is None else f"{math.ceil(seconds * 1000)}ms"


def _documents(output: bytes) -> list[Any]:
    """Parses a command's output, which is any number of JSON documents."""
    text, position, found = output.decode().strip(), 0, []
    decoder = json.JSONDecoder()
    while position < len(text):
        document, position = decoder.raw_decode(text, position)
        found.append(document)
        while position < len(text) and text[position].isspace():
            position += 1
    return found


def _error(process: subprocess.CompletedProcess[bytes]) -> ClusterError:
    message = "\n".join(_messages(process)) or process.stderr.decode(errors="replace").strip()
    return exit_error(process.returncode, message or f"phalanx ended with status {process.returncode}")


def _messages(process: subprocess.CompletedProcess[bytes]) -> list[str]:
    """Returns the errors and warnings of a command, without its progress reports."""
    lines = process.stderr.decode(errors="replace").splitlines()
    return [line.removeprefix("phalanx: ") for line in lines if line.startswith("phalanx: ")]


class _Cli:
    def __init__(self, connection: list[str]) -> None:
        self._connection = connection

    def start(
        self, command: str, *operands: str, stdin: bytes = b"", **flags: object
    ) -> subprocess.CompletedProcess[bytes]:
        """Runs a command, and ignores its exit code. A flag is omitted if it is None or False."""
        words = [find_program(), *command.split(), *self._connection]
        for name, value in flags.items():
            flag = "--" + name.replace("_", "-")
            if value is True:
                words.append(flag)
            elif value is not None and value is not False:
                words += [f"{flag}={each}" for each in (value if isinstance(value, list) else [value])]
        try:
            # After `--`, no name can be mistaken for a flag.
            return subprocess.run([*words, "--", *operands], input=stdin, capture_output=True, check=False)
        except OSError as error:
            raise ClusterError(f"cannot run {words[0]}: {error}") from error

    def output(self, command: str, *operands: str, stdin: bytes = b"", **flags: Any) -> bytes:
        process = self.start(command, *operands, stdin=stdin, **flags)
        if process.returncode != 0:
            raise _error(process)
        for message in _messages(process):
            warnings.warn(message, RuntimeWarning, stacklevel=4)
        return process.stdout

    def json(self, command: str, *operands: str, **flags: Any) -> list[Any]:
        return _documents(self.output(command, *operands, output="json", **flags))


class Cluster:
    """A client for a cluster. It finds the cluster as `Executor` does.

    The client holds no connection, so it needs no closing and can be shared between threads. Its methods
    raise `ClusterError` or a subclass.
    """

    def __init__(
        self,
        cluster: str | None = None,
        *,
        address: str | Sequence[str] | None = None,
        socket: StrPath | None = None,
        secret_file: StrPath | None = None,
    ) -> None:
        self._cli = _Cli(connection_flags(cluster, address, socket, secret_file))
        self.nodes = Nodes(self._cli)
        self.jobs = Jobs(self._cli)
        self.batches = Batches(self._cli)
        self.data = Data(self._cli)

    def call(
        self,
        job_class: str,
        version: int,
        request: object,
        *,
        node: str | None = None,
        selector: str | None = None,
        timeout: float = 30,
    ) -> Any:
        """Sends a request to a Rust job class, and returns the reply. The request runs at most once.

        The class's request and reply must be `Json<T>`. Without `node`, the request goes to any worker that
        runs the class and matches `selector`. Raises `HandlerError` if the handler fails.
        """
        body = json.dumps(request, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
        flags = {"node": node, "where": selector, "deadline_ms": math.ceil(timeout * 1000)}
        outcome = json.loads(self._cli.output("call", f"{job_class}/{version}", stdin=body, **flags))
        text = outcome.get("error", outcome.get("reply"))
        try:
            value = json.loads(text)
        except ValueError:
            if "reply" in outcome:
                raise ClusterError(f"{job_class} ran, but its reply is not JSON: use `Json<T>`") from None
            value = text
        if "error" in outcome:
            raise HandlerError(value)
        return value


class _Commands:
    def __init__(self, cli: _Cli) -> None:
        self._cli = cli


class Nodes(_Commands):
    """The operations of `phalanx node`."""

    def ls(self, selector: str | None = None) -> list[views.Node]:
        """Lists the nodes. Raises `UnreachableError` instead of returning a list that may be incomplete."""
        listing = self._cli.json("node ls", where=selector)[0]
        if listing["silent"]:
            raise UnreachableError(f"cannot list all nodes: no response from {', '.join(listing['silent'])}")
        return cast("list[views.Node]", listing["nodes"])

    def describe(self, node: str) -> views.Node:
        return cast(views.Node, self._cli.json("node describe", node)[0])

    def label(self, node: str, *changes: str) -> None:
        """Adds labels such as `gpu` and `zone=a`, or removes those that end in `-`."""
        self._cli.json("node label", node, *changes)

    def drain(self, node: str, *, deadline: float | None = None) -> None:
        """Moves a worker's tasks and replicas elsewhere, and returns once the machine can be removed."""
        self._cli.json("node drain", node, deadline=_duration(deadline))

    def ready(self, node: str) -> None:
        """Makes a drained worker accept tasks again."""
        self._cli.json("node ready", node)


class Jobs(_Commands):
    """The operations of `phalanx job`."""

    def apply(self, job: Mapping[str, Any] | StrPath, *, wait: float | None = None) -> views.JobChange:
        """Creates or updates a job from the path of a job file, or from a dictionary with the same keys.

        With `wait`, fails unless the job's tasks are running and healthy within that many seconds. New tasks
        must stay healthy for the job's `healthy-after`, or until the time is up.
        """
        path, body = ("-", json.dumps(dict(job))) if isinstance(job, Mapping) else (os.path.abspath(job), "")
        change = self._cli.json("job apply", path, stdin=body.encode(), wait=_duration(wait))[0]
        return cast(views.JobChange, change)

    def ls(self) -> list[views.JobSummary]:
        return cast("list[views.JobSummary]", self._cli.json("job ls")[0])

    def describe(self, job: str) -> views.Job:
        return cast(views.Job, self._cli.json("job describe", job)[0])

    def wait(self, job: str, *, timeout: float | None = None) -> None:
        """Waits until all tasks have ended. Raises `ClusterError` unless all have succeeded in time."""
        self._cli.json("job wait", job, timeout=_duration(timeout))

    def logs(self, job: str) -> str:
        """Returns the retained output. Each line is prefixed with its instance."""
        return self._cli.output("job logs", job).decode(errors="replace")

    def scale(self, job: str, count: int) -> views.JobChange:
        return cast(views.JobChange, self._cli.json("job scale", job, str(count))[0])

    def stop(self, job: str) -> views.JobChange:
        return cast(views.JobChange, self._cli.json("job stop", job)[0])

    def start(self, job: str) -> views.JobChange:
        return cast(views.JobChange, self._cli.json("job start", job)[0])

    def remove(self, job: str) -> None:
        self._cli.json("job rm", job)


class Batches(_Commands):
    """The operations of `phalanx batch`. `Executor` runs batches of Python functions."""

    def submit(
        self,
        command: Sequence[str],
        items: Iterable[str | float | Mapping[str, str | float]],
        *,
        name: str | None = None,
        upload: Iterable[StrPath] = (),
        share: Iterable[StrPath] = (),
        cores: float | None = None,
        memory: str | None = None,
        gpu: float | None = None,
        selector: str | None = None,
        retries: int | None = None,
        timeout: float | None = None,
        max_running: int | None = None,
        notify: bool = False,
    ) -> str:
        """Submits a batch that runs `command` for each item, and returns its name once it is accepted.

        In the command, `{}` stands for the item, and `{key}` for a value of an item that is a dictionary.
        """
        if any(isinstance(it, str) for it in (command, items, upload, share)):
            raise TypeError(
                "command, items, upload and share must be lists, such as ['gzip', '{}'], not strings"
            )
        if ":::" in command:
            raise InvalidRequestError("the command cannot contain `:::`; pass the values as `items`")
        lines = "".join(json.dumps(dict(it) if isinstance(it, Mapping) else it) + "\n" for it in items)
        accepted = self._cli.json(
            "batch run",
            *command,
            stdin=lines.encode(),
            jsonl="-",
            detach=True,
            name=name,
            upload=[os.fspath(path) for path in upload],
            share=[os.fspath(path) for path in share],
            cores=cores,
            memory=memory,
            gpu=gpu,
            where=selector,
            retries=retries,
            timeout=_duration(timeout),
            max_running=max_running,
            notify=notify,
        )
        return cast(str, accepted[0]["name"])

    def ls(self) -> list[views.Batch]:
        return cast("list[views.Batch]", self._cli.json("batch ls")[0])

    def describe(self, batch: str) -> views.Batch:
        return cast(views.Batch, self._cli.json("batch describe", batch)[0])

    def wait(self, batch: str, *, timeout: float | None = None) -> views.Batch:
        """Waits until all items have succeeded.

        Raises `TimeoutError` if the batch has not finished in time, and `ClusterError` if it has failed or
        was cancelled.
        """
        process = self._cli.start("batch wait", batch, output="json", timeout=_duration(timeout))
        status = _documents(process.stdout)
        if process.returncode == 0:
            return cast(views.Batch, status[-1])
        if process.returncode == 1 and timeout is not None and status and status[-1]["finished"] is None:
            raise TimeoutError(str(_error(process)))
        raise _error(process)

    def results(self, batch: str) -> list[views.ItemResult]:
        """Returns the results that are recorded so far, in the order of the items."""
        return sorted(self._cli.json("batch logs", batch), key=lambda result: result["item"])

    def download(self, batch: str, directory: StrPath) -> None:
        """Saves the files that the items have produced so far."""
        self._cli.json("batch get", batch, os.path.abspath(directory))

    def retry(self, batch: str) -> None:
        """Runs the failed items again, and continues a cancelled batch."""
        self._cli.json("batch retry", batch)

    def cancel(self, batch: str) -> None:
        self._cli.json("batch cancel", batch)

    def remove(self, batch: str) -> None:
        """Deletes a finished batch with its results and files."""
        self._cli.json("batch rm", batch)


class Data(_Commands):
    """The operations of `phalanx data`. An object's name has the form `SET/NAME`."""

    def create(self, data_set: str, *, replicas: int | None = None) -> views.DataSet:
        return cast(views.DataSet, self._cli.json("data create", data_set, replicas=replicas)[0])

    def sets(self) -> list[views.DataSet]:
        return cast("list[views.DataSet]", self._cli.json("data ls")[0])

    def ls(self, path: str) -> list[views.DataObject]:
        """Lists the objects of a set, or of `SET/DIRECTORY`."""
        return self._cli.json("data ls", path)

    def put(self, name: str, content: bytes) -> views.DataObject:
        if not isinstance(content, bytes | bytearray | memoryview):
            raise TypeError(f"content must be bytes, not {type(content).__name__}")
        if name.endswith("/"):
            raise InvalidRequestError(f"{name} is a directory: add the object's name")
        return cast(views.DataObject, self._cli.json("data put", name, "-", stdin=content)[0][0])

    def get(self, name: str) -> bytes:
        return self._cli.output("data get", name)

    def upload(self, name: str, path: StrPath) -> None:
        """Stores a file, or all files below a directory, without reading them into memory."""
        self._cli.json("data put", name, os.path.abspath(path), recursive=os.path.isdir(path))

    def download(self, name: str, path: StrPath, *, recursive: bool = False) -> None:
        """Saves an object, or with `recursive` all objects below a directory."""
        self._cli.json("data get", name, os.path.abspath(path), recursive=recursive)

    def remove(self, name: str) -> None:
        self._cli.json("data rm", name)

    def remove_set(self, data_set: str) -> None:
        """Deletes a set with all of its objects."""
        self._cli.json("data rm", data_set, set=True)
