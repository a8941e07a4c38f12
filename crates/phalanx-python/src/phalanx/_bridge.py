"""The client of `phalanx batch bridge`, the child process that holds the connection to the cluster."""

from __future__ import annotations

import itertools
import json
import logging
import os
import socket
import struct
import subprocess
import threading
import weakref
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

from ._cluster_errors import (
    BrokenExecutorError,
    ClusterError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
    UnreachableError,
    UnschedulableError,
    exit_error,
)
from ._compat import refusal_error
from ._program import find_program
from ._wire import Buffer

logger = logging.getLogger("phalanx")

Reply = Future[tuple[Any, bytearray]]
"""The JSON value and the payload of a reply."""

_SIZES = struct.Struct("<IQ")
_SOCKET_BUFFER_BYTES = 4 << 20
_STORING_BYTES_MAX = 256 << 20
_EXIT_TIMEOUT = 30.0
_NOTICE_TIMEOUT = 2.0
# Kept batches take space in the cluster state, which a long map with refused results must not fill.
_KEPT_BATCHES_MAX = 16
_ERRORS: dict[str, type[ClusterError]] = {
    "Invalid": InvalidRequestError,
    "NotFound": NotFoundError,
    "Denied": PermissionDeniedError,
    "Unavailable": UnreachableError,
    "Unschedulable": UnschedulableError,
}

_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def _close_inherited_sockets() -> None:
    # The bridge ends when its socket closes, which a forked child must not delay.
    for inherited in list(_sockets):
        inherited.close()


os.register_at_fork(after_in_child=_close_inherited_sockets)


def size_of(buffers: Sequence[Buffer]) -> int:
    return sum(each.nbytes if isinstance(each, memoryview) else len(each) for each in buffers)


def duration(seconds: float) -> dict[str, int]:
    """Returns the JSON form of a Rust `Duration`."""
    return {"secs": int(seconds), "nanos": int(seconds % 1 * 1e9)}


class Bridge:
    """A running bridge. Every request gets a reply or an error, from any thread.

    Only this object's own threads use the socket, so `KeyboardInterrupt` cannot tear a frame.
    """

    def __init__(self, flags: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
        program = find_program()
        self._pid = os.getpid()
        self._lock = threading.Condition()
        self._numbers = itertools.count(1)
        greeting: Reply = Future()
        self._replies = {0: greeting}
        self._frames: SimpleQueue[tuple[Sequence[Buffer], threading.Event | None] | None] = SimpleQueue()
        self._storing_bytes = 0
        self.has_cached_work = False
        self.has_results = False
        self.worker_packages: dict[object, str] = {}
        """The hash of the packages that each kind of worker has reported."""
        self._kept: set[int] = set()
        self._messages: deque[str] = deque(maxlen=20)
        self._error: ClusterError | None = None
        self._socket, theirs = socket.socketpair()
        _sockets.update((self._socket, theirs))
        with theirs:
            self._socket.settimeout(None)
            for end in (self._socket, theirs):
                with suppress(OSError):
                    end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BUFFER_BYTES)
            try:
                # In its own session, the bridge does not receive the terminal's Ctrl-C.
                self.process = subprocess.Popen(
                    [program, "batch", "bridge", *flags],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                    bufsize=0,
                    env=environment,
                    start_new_session=True,
                )
            except OSError as error:
                self._socket.close()
                raise ClusterError(f"cannot start {program}: {error}") from None
        self._logger, self._writer, self._reader = (
            threading.Thread(target=target, name="phalanx-bridge", daemon=True)
            for target in (self._read_messages, self._write_frames, self._read_frames)
        )
        try:
            for thread in (self._logger, self._writer, self._reader):
                thread.start()
            self._trust_file = bytes(greeting.result()[1])
        except BaseException:
            self.process.terminate()
            raise

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that started the bridge."""
        return os.getpid() != self._pid

    def trusts(self, trust_workers: bool | None) -> bool:
        """Returns the argument or, by default, the current setting of the login that the bridge uses."""
        if trust_workers is None:
            return bool(self._trust_file) and os.path.exists(self._trust_file)
        return trust_workers

    def keep(self, batch: int) -> bool:
        """Makes the results of an unnamed batch outlast it by a day, and returns whether they will."""
        if batch not in self._kept and len(self._kept) < _KEPT_BATCHES_MAX:
            self._kept.add(batch)
            self.send({"Keep": batch}).exception()
        return batch in self._kept

    def end_batch(self, batch: int, is_complete: bool = False) -> Reply:
        """Kills the items of an unnamed batch, and removes it unless it is kept."""
        change = "Remove" if batch not in self._kept else "Close" if is_complete else "Cancel"
        return self.send({"Call": {"Change": [batch, change]}})

    def check(self) -> None:
        """Raises an error unless this process can use the bridge."""
        if self.is_inherited:
            raise RuntimeError("an executor and its futures do not survive fork(): create another one here")
        if self._error is not None:
            raise BrokenExecutorError(*self._error.args)

    def send(
        self, operation: object, payload: Sequence[Buffer] = (), written: threading.Event | None = None
    ) -> Reply:
        """Starts a request. The payload must not change until `written` is set."""
        number = next(self._numbers)
        reply: Reply = Future()
        header = json.dumps([number, operation]).encode()
        with self._lock:
            if self._error is None:
                self._replies[number] = reply
                self._frames.put(([_SIZES.pack(len(header), size_of(payload)) + header, *payload], written))
                return reply
        reply.set_exception(BrokenExecutorError(*self._error.args))
        if written is not None:
            written.set()
        return reply

    def call(self, request: object, timeout: float | None = None) -> Any:
        """Sends a request of the batch service, and returns its response."""
        return self.send({"Call": request}).result(timeout)[0]

    def store(self, batch: int, payload: Sequence[Buffer]) -> Reply:
        """Has the bridge store or hold a large item, and returns once the bridge has a copy of it."""
        size, written = size_of(payload), threading.Event()

        def release(_: Reply) -> None:
            with self._lock:
                self._storing_bytes -= size
                self._lock.notify_all()

        with self._lock:
            self._lock.wait_for(lambda: self._storing_bytes < _STORING_BYTES_MAX)
            reply = self.send({"Put": batch}, payload, written)
            self._storing_bytes += size
            reply.add_done_callback(release)
        written.wait()
        return reply

    def close(self) -> None:
        """Waits until the bridge has removed its unnamed batches, or its local cluster, and has ended."""
        if not self.is_inherited:
            if self.has_cached_work:
                wait([self.send("Exit")], _NOTICE_TIMEOUT)
            self.hang_up()
            if threading.current_thread() is not self._reader:
                self._reader.join()

    def hang_up(self) -> None:
        """Makes the bridge end."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _write_frames(self) -> None:
        while frame := self._frames.get():
            self._write(*frame)
            del frame

    def _write(self, buffers: Sequence[Buffer], written: threading.Event | None) -> None:
        try:
            for buffer in buffers:
                # A program that restores the default action of SIGPIPE must outlive its bridge.
                self._socket.sendall(buffer, getattr(socket, "MSG_NOSIGNAL", 0))
        except Exception:  # noqa: BLE001
            self.hang_up()
        if written is not None:
            written.set()

    def _receive(self, size: int) -> bytearray:
        data = bytearray(size)
        rest = memoryview(data)
        while rest:
            count = self._socket.recv_into(rest, 0, socket.MSG_WAITALL)
            if count == 0:
                raise EOFError
            rest = rest[count:]
        return data

    def _read_frame(self) -> None:
        header_size, payload_size = _SIZES.unpack(self._receive(_SIZES.size))
        number, kind, value = json.loads(self._receive(header_size))
        payload = self._receive(payload_size)
        with self._lock:
            reply = self._replies.pop(number)
        if kind is None:
            reply.set_result((value, payload))
        else:
            reply.set_exception(refusal_error(value) or _ERRORS.get(kind, ClusterError)(value))

    def _read_frames(self) -> None:
        try:
            while True:
                self._read_frame()
        except (EOFError, OSError):
            pass
        except Exception as error:  # noqa: BLE001
            self._messages.append(f"cannot read its reply: {error!r}")
        self.hang_up()
        try:
            code = self.process.wait(_EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            self.process.kill()
            code = self.process.wait()
        self._logger.join(1)
        self._fail(code, "\n".join(self._messages))
        self._writer.join()
        self._socket.close()

    def _fail(self, code: int, details: str) -> None:
        status = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        message = f"the phalanx process that connects to the cluster {status}" + (details and f": {details}")
        with self._lock:
            self._error = BrokenExecutorError(message)
            replies, self._replies = self._replies, {}
            self._frames.put(None)
        for number, reply in replies.items():
            is_greeting = number == 0
            reply.set_exception(exit_error(code, details or message) if is_greeting else self._error)

    def _read_messages(self) -> None:
        if self.process.stderr is None:
            return
        with self.process.stderr as lines:
            for line in lines:
                message = line.decode(errors="replace").rstrip().removeprefix("phalanx: ")
                if message.startswith("warning: "):
                    logger.warning("phalanx: %s", message.removeprefix("warning: "))
                else:
                    self._messages.append(message)
