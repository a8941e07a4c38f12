"""The state that an executor shares with its views: the bridge, the open queues and the shutdown."""

from __future__ import annotations

import atexit
import concurrent.futures
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from queue import SimpleQueue
from typing import Any

from ._batches import Options, Result, Template
from ._bridge import Bridge
from ._cluster_errors import InvalidRequestError
from ._dependencies import WaitingCalls
from ._encoder import Encoder, InitializerState
from ._inputs import Inputs
from ._named import submit_named, warn_if_outdated
from ._paths import CallPaths, Written, has_outputs
from ._queue import Future, Queue
from ._runtime import Runtime
from ._sharing import Capture, Message, Sharing
from ._tracked_call import Claims, Occurrences, TrackedCall
from ._wheelhouse import keep_wheels

# A bridge has 16 connections for requests that wait. Further queues take turns.
_LONG_POLLS_MAX = 14
_TERMINATE_TIMEOUT = 10.0

# Each round of attempts finishes at least one of the calls that extend the same file.
_ATTEMPTS_MAX = 1000

_sessions: set[Session] = set()


@atexit.register
def _finish_sessions() -> None:
    """Waits for pending futures like the standard executors, unless Ctrl-C has ended the program."""
    is_interrupted = isinstance(getattr(sys, "last_value", None), KeyboardInterrupt)
    for session in list(_sessions):
        session.abort() if is_interrupted else session.shutdown(wait=True)


def cancel_all(futures: Iterable[Future[Any]], kills: bool) -> None:
    """Cancels futures with one request for many."""
    by_queue = defaultdict(list)
    for future in futures:
        if (queue := future._cancel_if_waiting()) is not None:
            by_queue[queue].append(future)
    # Cancelling a queue's items would start its successor.
    for queue, group in reversed(by_queue.items()):
        queue.cancel(group, kills)


class Lane:
    """The successive queues for one template."""

    def __init__(self, template: Template) -> None:
        self.template = template
        self.queue: Queue | None = None
        self.saved_files: Written | None = None
        """The files that the calls have written, if they belong to one map."""
        self.shared_outputs = {it.real_path for it in template.paths if it.is_output}
        """The outputs of the function, and those of the latest call."""

    def close(self) -> None:
        if self.queue is not None:
            self.queue.close()


class _Reviewer:
    """Checks the results of a lane's queues."""

    def __init__(self, session: Session, lane: Lane) -> None:
        self._session = session
        self._lane = lane

    def accepts(self, call: TrackedCall, result: Result) -> bool:
        shares_disk = self._session.runtime.shares_disk
        if self._lane.template.options.name is not None:
            warn_if_outdated(result, shares_disk)
            return True
        return call.accepts(result.report(), result.is_hit, shares_disk, self._session.claims)

    def release(self, call: TrackedCall) -> None:
        call.release(self._session.claims)

    def repeat(self, futures: list[Future[Any]]) -> None:
        self._session.repeat(self._lane, futures)


class Session:
    def __init__(self, bridge: Bridge, trust_workers: bool | None) -> None:
        self.bridge = bridge
        self.trust_workers = trust_workers
        self.runtime = Runtime(partial(keep_wheels, bridge))
        self._sharing = Sharing(bridge)
        self.initializer = InitializerState()
        self.inputs = Inputs(bridge)
        self.claims = Claims()
        self._encoder = Encoder(self._sharing, self.inputs, False, self.initializer)
        self.eager_encoder = Encoder(self._sharing, self.inputs, True, self.initializer)
        self._initializer_call = Message([], [])
        self._waiting = WaitingCalls(self.defer, self._close_if_shut_down)
        self._lock = threading.RLock()
        self._lanes: dict[Template, Lane] = {}
        self._queues: dict[Queue, None] = {}
        # The latest queue of the `submit` calls that share a `max_running`.
        self._limited: dict[Options, Queue] = {}
        self._is_shut_down = False
        self._closed = threading.Event()
        self._chores: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        threading.Thread(target=self._do_chores, name="phalanx-session", daemon=True).start()
        _sessions.add(self)

    def check(self) -> None:
        """Raises an error unless the session accepts work."""
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        self.bridge.check()

    def defer(self, chore: Callable[[], object]) -> None:
        """Runs a function on another thread. Unlike the other methods, this is safe in a finalizer."""
        if not self.bridge.is_inherited:
            self._chores.put(chore)

    def encoder(self, options: Options) -> Encoder:
        """Returns the encoder for arguments. Cached and named calls are recognized by their encoding."""
        return self.eager_encoder if options.is_cached or options.name is not None else self._encoder

    def set_initializer(self, call: Message) -> None:
        self.runtime.add("initializer.pickle", b"".join(call))
        self._initializer_call = call

    def template(self, options: Options, function: Message | None = None) -> Template:
        """Returns a template whose archive has the modules of everything that has been pickled."""
        blobs, paths = self._initializer_call.blobs, self._initializer_call.paths
        if function is None:
            return Template(options, self.runtime.archive, None, blobs, paths)
        return Template(
            options, self.runtime.archive, function.joined, blobs + function.blobs, paths + function.paths
        )

    def lane(self, template: Template) -> Lane:
        """Returns the lane that all `submit` calls with this template share."""
        with self._lock:
            return self._lanes.setdefault(template, Lane(template))

    def when_ready(self, future: Future[Any], call: object, send: Callable[[], object]) -> None:
        """Calls `send` as soon as the futures among the call's arguments have succeeded."""
        if type(call) is not Capture or not call.dependencies:
            send()
            return
        call.detach()
        with self._lock:
            self.check()
            self._waiting.add(future, call, send)

    def add(self, lane: Lane, future: Future[Any], message: Message, occurrences: Occurrences) -> None:
        template = lane.template
        if paths := message.paths + template.paths:
            future._paths = CallPaths(paths, lane.saved_files)
        if template.options.is_cached or (paths and has_outputs(paths)):
            future._tracked = TrackedCall(
                message, future._paths, template.options.is_cached, lane.shared_outputs
            )
            lane.shared_outputs = {it.real_path for it in paths if it.is_output}

        if (name := template.options.name) is not None:
            return self._add_named(lane, name, future, message)
        if template.options.is_cached:
            key, future._classes = template.identity.key(message)
            future._key = occurrences.next_key(key)
        if future._tracked is not None:
            message, future._key = future._tracked.attempt(self.inputs, future._key)

        # A call that has waited for futures was accepted before any shutdown.
        self._enqueue(lane, future, message, is_accepted=future is self._waiting.sending)

    def repeat(self, lane: Lane, futures: list[Future[Any]]) -> None:
        """Sends tracked calls again, even during a shutdown."""
        for future in futures:
            if (call := future._tracked) is None:
                continue
            try:
                if call.attempts == _ATTEMPTS_MAX:
                    raise InvalidRequestError("the call's files keep changing while it runs: give it its own")
                message, future._key = call.attempt(self.inputs, future._key)
                self._enqueue(lane, future, message, is_accepted=True)
            except Exception as error:  # noqa: BLE001
                future._settle(False, error)
        self._close_if_shut_down()

    def _create_queue(self, lane: Lane) -> Queue:
        reviewer = _Reviewer(self, lane)
        return Queue(self.bridge, lane.template, self.trust_workers, self._poll_time, self._on_end, reviewer)

    def _enqueue(self, lane: Lane, future: Future[Any], buffers: Message, is_accepted: bool) -> None:
        queue = lane.queue
        while queue is None or not queue.add(future, buffers):
            with self._lock:
                self.bridge.check() if is_accepted else self.check()
                if lane.queue is queue:
                    fresh = self._create_queue(lane)
                    self._queues[fresh] = None
                    lane.queue = fresh
                    fresh.start(after=self._predecessor(fresh, lane.template) or queue)
                queue = lane.queue

    def _predecessor(self, queue: Queue, template: Template) -> Queue | None:
        """Returns the queue that shares a limit with a new one. After an edit, that has another template."""
        if template.function is not None or template.options.max_running is None:
            return None

        earlier = self._limited.get(template.options)
        self._limited[template.options] = queue
        if earlier is not None:
            earlier.close()
        return earlier

    def _add_named(self, lane: Lane, name: str, future: Future[Any], buffers: Message) -> None:
        batch, _, future._classes = submit_named(
            self.bridge, self.inputs, lane.template, name, [(1, buffers)], 1
        )
        queue = self._create_queue(lane)
        queue.follow_named(batch, future)
        with self._lock:
            self._queues[queue], lane.queue = None, queue
            queue.start(after=None)

    def terminate(self) -> None:
        if self.bridge.is_inherited:
            return
        queues = self._end_queues()
        concurrent.futures.wait([queue.removal for queue in queues if queue.removal], _TERMINATE_TIMEOUT)

    def abort(self) -> None:
        """Shuts down, and kills all unnamed work."""
        if self.bridge.is_inherited:
            return
        self.shutdown(wait=False)
        self._end_queues()
        # A queue whose end a further Ctrl-C has interrupted must not delay the exit.
        self._chores.put(None)
        self.bridge.close()

    def shutdown(self, wait: bool, cancel_futures: bool = False) -> None:
        if self.bridge.is_inherited:
            return
        with self._lock:
            self._is_shut_down = True
        self._close_if_shut_down()
        try:
            if cancel_futures:
                cancel_all(self._waiting.futures(), kills=False)
                cancel_all(
                    (future for queue in self._open_queues() for future in queue.futures()), kills=False
                )
            # A future's callback would wait for itself.
            if wait and threading.current_thread().name not in ("phalanx-queue", "phalanx-session"):
                self._closed.wait()
        except KeyboardInterrupt:
            self.abort()
            raise

    def _close_if_shut_down(self) -> None:
        if self._is_shut_down:
            for queue in self._open_queues():
                queue.close()
            self._on_end(None)

    def _open_queues(self) -> list[Queue]:
        with self._lock:
            return list(self._queues)

    def _end_queues(self) -> list[Queue]:
        for future in self._waiting.futures():
            future._cancel_if_waiting()
        queues = self._open_queues()
        # The end of a queue would start its successor.
        for queue in reversed(queues):
            queue.end()
        return queues

    def _poll_time(self) -> float:
        return 1.0 if len(self._queues) <= _LONG_POLLS_MAX else 0.02

    def _on_end(self, queue: Queue | None) -> None:
        self.defer(self.runtime.finish_watch)
        with self._lock:
            if queue is not None:
                self._queues.pop(queue, None)
                self._lanes = {key: lane for key, lane in self._lanes.items() if lane.queue is not queue}
                self._limited = {key: it for key, it in self._limited.items() if it is not queue}
            if self._is_shut_down and not self._queues and not self._waiting:
                self._chores.put(None)

    def _do_chores(self) -> None:
        try:
            while chore := self._chores.get():
                chore()
                del chore
        finally:
            self.bridge.close()
            self._sharing.clear()
            _sessions.discard(self)
            self._closed.set()


class Owner:
    """Shuts a session down once its executor and all views of it are garbage."""

    def __init__(self, session: Session) -> None:
        self._shut_down = partial(session.defer, partial(session.shutdown, wait=False))

    def __del__(self) -> None:
        if not sys.is_finalizing():
            self._shut_down()
