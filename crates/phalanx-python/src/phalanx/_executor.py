"""`Executor`, which runs Python calls on a cluster."""

from __future__ import annotations

import concurrent.futures
import dataclasses
import itertools
import math
import numbers
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from types import ModuleType, TracebackType
from typing import Any, TypeVar

from ._batches import Options, Outcome, unwrap
from ._bridge import Bridge
from ._cluster_errors import ClusterError
from ._encoder import Encoder, pack_call
from ._environment import Declaration, Environment
from ._errors import NESTED_SUBMIT, SerializationError
from ._named import NamedMap, submit_named
from ._paths import CallPaths, DeclaredPath, Written, has_outputs
from ._program import StrPath, connection_flags
from ._progress import Progress
from ._queue import Future
from ._session import Lane, Owner, Session, cancel_all
from ._sharing import Capture, Message, SharedValue, Sharing
from ._tracked_call import Occurrences
from ._unpickler import SHIPPED_PACKAGE, check_trust
from ._wire import Entry

T = TypeVar("T")

# An automatic chunk size leaves at least this many items, so that slow calls still spread evenly.
_CHUNKS_MIN = 2048
_CHUNKSIZE_MAX = 256
# The limit on the copies of arguments that a map makes while it counts its calls.
_READ_AHEAD_BYTES_MAX = 64 << 20
_INTEGER_MAX = 2**31 - 1
_MEMORY_MIN = 1 << 20


class Executor(concurrent.futures.Executor):
    """Runs calls on the workers of a cluster. A call may run more than once if its worker is lost.

    Without arguments, the cluster is the one that the `phalanx` command would use. The arguments match that
    command's flags. Results may contain built-in types, NumPy, pandas and your own classes. `trust_workers`
    allows all others, and thereby lets a worker run code in this process. Its default is the login's setting.

    Workers with uv install the packages of `environment`: a lock file, a script or a list of requirements.
    The default is the script's PEP 723 block, `uv.lock` or the imported packages. `False` sends neither these
    nor your own modules. For workers without an index, `wheels` sends a directory or the installed packages.

    Each interpreter runs `initializer(*initargs)` before its first call, and keeps the globals that it sets.

    Unnamed work ends with this process. Leaving a `with` block waits for it, and Ctrl-C there kills it.
    """

    def __init__(
        self,
        cluster: str | None = None,
        *,
        address: str | Sequence[str] | None = None,
        socket: StrPath | None = None,
        secret_file: StrPath | None = None,
        trust_workers: bool | None = None,
        environment: Declaration = None,
        wheels: bool | StrPath = False,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
    ) -> None:
        if f"{SHIPPED_PACKAGE}._worker" in sys.modules:
            raise RuntimeError(NESTED_SUBMIT)
        if not isinstance(cluster, str | None):
            raise TypeError("the first argument is a cluster's name; for N processes, use Executor.local(N)")
        check_trust(trust_workers)
        flags = connection_flags(cluster, address, socket, secret_file)
        packages = Environment(environment, wheels)
        self._attach(Bridge(flags), flags, trust_workers)
        self._session.runtime.environment = packages
        self._set_initializer(initializer, initargs)

    def _attach(self, bridge: Bridge, flags: list[str] | None, trust_workers: bool | None) -> None:
        self._flags = flags
        self._options = Options()
        self._occurrences = Occurrences()
        self._session = Session(bridge, trust_workers)
        self._owner = Owner(self._session)

    def _set_initializer(self, initializer: Callable[..., object] | None, initargs: Iterable[Any]) -> None:
        if initializer is None:
            return
        if not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._session.set_initializer(self._session.eager_encoder.initializer(initializer, [*initargs]))

    @classmethod
    def local(
        cls,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
    ) -> Executor:
        """Returns an executor with a temporary cluster on this machine, which needs no login.

        It runs `max_workers` calls at once, by default one per core, with this interpreter and `sys.path`.
        """
        if isinstance(max_workers, int) and max_workers <= 0:
            # The standard library's executors have this message.
            raise ValueError("max_workers must be greater than 0")
        _check_count("max_workers", max_workers)
        path = os.pathsep.join(os.path.abspath(entry) for entry in sys.path)
        environment = {**os.environ, "PHALANX_PYTHON": sys.executable, "PYTHONPATH": path}
        flags = ["--local"] if max_workers is None else ["--local", f"--cores={max_workers}"]
        executor = cls.__new__(cls)
        executor._attach(Bridge(flags, environment), None, trust_workers=True)
        executor._session.runtime.shares_disk = True
        executor._set_initializer(initializer, initargs)
        if max_workers is None:
            return executor
        # The cluster has at least the machine's cores, which the calls share.
        thousandths = executor.options(cores=0.001).capacity() // max_workers
        return executor.options(cores=max(thousandths, 1) / 1000)

    def options(
        self,
        *,
        cores: float | None = None,
        memory: int | str | None = None,
        gpu: float | None = None,
        resources: Mapping[str, float] | None = None,
        selector: str | Mapping[str, str] | None = None,
        retries: int | None = None,
        timeout: float | None = None,
        priority: int | None = None,
        max_running: int | None = None,
        data_set: str | None = None,
        env: Mapping[str, str] | None = None,
        secrets: Mapping[str, str] | None = None,
        cache: bool | str | None = None,
        name: str | None = None,
        refresh: bool | None = None,
        notify: bool | None = None,
    ) -> Executor:
        """Returns a view of this executor with other settings. Shutting down either shuts down both.

        Args:
            cores: The cores that each call reserves. The default is 1.
            memory: The memory that each call reserves and is limited to, in bytes or as in `"2GiB"`.
            gpu: The GPUs that each call reserves.
            resources: The amounts of custom resources that each call reserves.
            selector: The labels of the workers, as in `"zone=a && ssd"` or `{"zone": "a"}`.
            retries: How often a failed call runs again.
            timeout: The seconds after which an attempt is killed.
            priority: Calls with a higher priority get free resources first.
            max_running: The limit on running calls, for each `map` and for all `submit` calls together.
            data_set: The data set that stores large values, instead of the control nodes.
            env: Further environment variables.
            secrets: Environment variables from the vault, as in `{"TOKEN": "NAME", "KEY": "file:NAME"}`.
            cache: Reuses the result of an equal call, also of an earlier process. A string is a salt.
            name: The name of one `submit` or `map`. See the argument of `map`.
            refresh: Runs cached calls although they have a result, and replaces that.
            notify: Sends a notice however named work ends. By default, only a failure gives one.
        """
        if not isinstance(cache, bool | str | None):
            raise TypeError(f"cache must be True, False or a string, not {cache!r}")
        if isinstance(cache, str) and cache.strip().lower() in ("false", "no", "off"):
            raise ValueError(f"cache={cache!r} would turn the cache on, with that salt: pass cache=False")
        self._check_name(name)
        _check_count("retries", retries, least=0)
        _check_count("max_running", max_running)
        _check_count("priority", priority, least=-_INTEGER_MAX)
        _check_seconds(timeout)
        if timeout is not None and not 0 < timeout <= _INTEGER_MAX:
            raise ValueError(f"timeout must be above 0 and at most {_INTEGER_MAX} seconds, not {timeout!r}")
        if str(memory).replace(".", "", 1).isdecimal() and 0 < float(str(memory)) < _MEMORY_MIN:
            raise ValueError(f"memory={memory!r} is in bytes; give a unit, as in memory='{memory}GiB'")
        standard = {"cores": cores, "memory": memory, "gpu": gpu}
        amounts = {**(resources or {}), **{name: each for name, each in standard.items() if each is not None}}
        needs = dict(self._options.needs) | {name: _amount(name, each) for name, each in amounts.items()}
        if isinstance(selector, Mapping):
            selector = " && ".join(f"{label}={value}" for label, value in selector.items())
        changes: dict[str, Any] = {
            "needs": tuple(sorted(needs.items())),
            "selector": selector,
            "retries": retries,
            "timeout": timeout,
            "priority": priority,
            "max_running": max_running,
            "data_set": data_set,
            "env": _add_variables("env", self._options.env, env),
            "secrets": _add_variables("secrets", self._options.secrets, secrets),
            "cache": cache,
            "name": name,
            "refresh": refresh,
            "notify": notify,
        }
        view = object.__new__(type(self))
        vars(view).update(vars(self))
        view._options = dataclasses.replace(
            self._options, **{name: value for name, value in changes.items() if value is not None}
        )
        return view

    def _check_name(self, name: object) -> None:
        if not isinstance(name, str | None):
            raise TypeError(f"name must be a string or None, not {name!r}")
        if name is not None and self._flags is None:
            raise ValueError("named work needs a lasting cluster, such as `phalanx dev`; use cache=True here")

    def upload(self, *modules: ModuleType | StrPath) -> None:
        """Sends the current files of modules or packages. Those that your code imports follow without it."""
        self._session.runtime.upload(*modules)

    def capacity(self) -> int:
        """Returns how many calls with this executor's options the ready workers could run at once."""
        self._session.check()
        request = {"needs": self._options.needs_text, "selector": self._options.selector}
        slots: int = self._session.bridge.send({"Capacity": request}).result()[0]
        return min(slots, self._options.max_running or slots)

    @property
    def _max_workers(self) -> int:
        """Dask submits this many tasks at a time. A cluster without workers may start some for them."""
        return self.capacity() or os.cpu_count() or 1

    def put(self, value: object) -> SharedValue:
        """Copies a value that many calls use, so that it is pickled once and sent to each worker once.

        Pass the result anywhere in the arguments, or refer to it in the function. Each call gets its own copy
        of the value in its place. Large arrays share their memory until a call writes to them.
        """
        self._session.check()
        return self._session.eager_encoder.put(value)

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Schedules `fn(*args, **kwargs)`. Later changes to the arguments do not affect the call.

        A future anywhere in the arguments is replaced by its result. If it fails, so does the call.
        """
        session, options = self._session, self._options
        session.check()
        future: Future[T] = Future()

        def send() -> None:
            session.add(session.lane(template), future, pack_call(call), self._occurrences)

        try:
            call = session.encoder(options).call(fn, args, kwargs)
        except SerializationError as error:
            future.set_exception(error)
        else:
            future._uses = call.classes
            # A module may be reloaded while the call waits for futures.
            template = session.template(options)
            # Named work must be stored when this returns.
            if options.name is not None and _all_succeed(call):
                send()
            else:
                session.when_ready(future, call, send)
        return future

    def _bind(self, fn: Callable[..., T]) -> Callable[..., Future[T]]:
        """Returns a function that submits `fn(*args)`. Consecutive calls share one copy of `fn`."""
        session, encoder = self._session, self._session.encoder(self._options)
        function = encoder.function(fn)

        def submit(*args: Any) -> Future[T]:
            session.check()
            future: Future[T] = Future()
            message = encoder.chunk([*encoder.calls([args])])
            session.add(
                session.lane(session.template(self._options, function)), future, message, self._occurrences
            )
            return future

        return submit

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = None,
        buffersize: int | None = None,
        name: str | None = None,
        progress: bool = False,
        return_exceptions: bool = False,
    ) -> Iterator[T]:
        """Like the built-in `map`, but runs the calls concurrently. `fn` is shipped once for many calls.

        Each call gets its own copy of its arguments. Calls share `fn`, so they must not modify its variables.
        Closing the iterator, or an exception from it, cancels the calls that have not started.

        Args:
            timeout: The seconds from now after which waiting for a result raises `TimeoutError`.
            chunksize: The number of calls that are scheduled as one item. The default is 1 for up to 4,095
                calls, and with `buffersize`. `retries`, `timeout` and an `OutputPath` always make it 1.
            buffersize: The number of chunks that are submitted ahead of the results that you have taken.
                Without it, the whole input is submitted before `map` returns.
            name: Makes the map outlive its iterator, the executor and this process. See `phalanx.batch`.
                An equal map with the same name continues it, and retries its failures.
            progress: Shows the number of finished calls on standard error.
            return_exceptions: Yields a failed call's exception instead of raising it.
        """
        _check_count("chunksize", chunksize)
        if isinstance(buffersize, int) and buffersize < 1:
            # The standard library's executors have this message.
            raise ValueError("buffersize must be None or > 0")
        _check_count("buffersize", buffersize)
        _check_seconds(timeout)
        session, options = self._session, self._options
        session.check()
        self._check_name(name := options.name if name is None else name)
        # A call must have the same key wherever it stands in the input.
        chunksize = chunksize or (1 if options.is_cached else None)
        if name is not None and buffersize is not None:
            raise ValueError("a named map submits its whole input at once: remove buffersize")
        deadline = None if timeout is None else time.monotonic() + timeout
        function = session.eager_encoder.function(fn)
        # A named map keeps its blobs in memory until its input ends, so it shares only what it repeats.
        encoder = session.encoder(options)
        if name is not None:
            encoder = Encoder(Sharing(session.bridge), session.inputs, False, session.initializer)
        calls, total = encoder.calls(zip(*iterables, strict=False)), None
        writes_files = has_outputs(function.paths)
        if buffersize is None:
            head, is_all = _read_ahead(calls)
            writes_files |= any(has_outputs(it.paths) for it in head if type(it) is Capture)
            lengths = (len(each) for each in iterables if isinstance(each, Sized))
            total = len(head) if is_all else min(lengths, default=None)
            chunksize = chunksize or min(len(head) // _CHUNKS_MIN, _CHUNKSIZE_MAX)
            calls = itertools.chain(head, calls)
        template = session.template(options, function)
        # The cluster retries and times whole items, and keeps only the files of those that succeed.
        size = 1 if options.retries or options.timeout is not None or writes_files else chunksize or 1
        chunks = iter(lambda: list(itertools.islice(calls, size)), [])
        if name is not None and self._flags is not None:
            paths: dict[int, tuple[DeclaredPath, ...]] = {}
            items = _encode_named(encoder, chunks, paths)
            batch, shape, classes = submit_named(session.bridge, session.inputs, template, name, items, size)

            named = NamedMap(name, batch, shape, self._flags, session.trust_workers, classes)
            common = template.paths
            saved: Written = {}
            return named._read(
                deadline, return_exceptions, progress, lambda it: CallPaths(paths.get(it, ()) + common, saved)
            )
        running = _Map(self, Lane(template), chunks, Progress(total) if progress else None)
        try:
            running.submit(buffersize)
        except BaseException as error:
            running.abandon(error)
            raise
        return running.results(deadline, return_exceptions)

    def terminate(self) -> None:
        """Kills all unnamed work, and cancels its futures. The executor stays usable."""
        self._session.terminate()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuses further work, and disconnects once all futures are done. Named maps go on.

        Ctrl-C during the wait kills the unnamed work.
        """
        self._session.shutdown(wait, cancel_futures)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._session.abort() if isinstance(error, KeyboardInterrupt) else self.shutdown()

    def __reduce__(self) -> str:
        raise SerializationError(f"an executor cannot be sent to a worker, and {NESTED_SUBMIT}")


class _Map:
    """The input and the unread chunks of an unnamed map."""

    def __init__(
        self, executor: Executor, lane: Lane, chunks: Iterator[list[Entry]], progress: Progress | None
    ) -> None:
        self._session = executor._session
        # The session must stay open while there is input.
        self._owner: Owner | None = executor._owner
        self._lane = lane
        self._occurrences = Occurrences()
        lane.saved_files = {}
        self._encoder = executor._session.encoder(lane.template.options)
        self._chunks = itertools.chain.from_iterable(map(_split_if_needed, chunks))
        self._progress = progress
        self._futures: deque[Future[list[Outcome]]] = deque()

    def submit(self, limit: int | None) -> None:
        for _ in itertools.count() if limit is None else range(limit):
            chunk = next(self._chunks, None)
            if chunk is None:
                self._owner = None
                self._lane.close()
                return
            future: Future[list[Outcome]] = Future(len(chunk))
            self._futures.append(future)
            self._session.when_ready(future, chunk[0], partial(self._send, future, chunk))
            if self._progress is not None:
                future.add_done_callback(partial(_advance, self._progress, len(chunk)))

    def _send(self, future: Future[list[Outcome]], chunk: list[Entry]) -> None:
        self._session.add(self._lane, future, self._encoder.chunk(chunk), self._occurrences)

    def results(self, deadline: float | None, return_exceptions: bool) -> Iterator[Any]:
        try:
            while self._futures:
                yield from unwrap(self._next_chunk(deadline, return_exceptions), return_exceptions)
        except BaseException as error:
            self.abandon(error)
            raise
        finally:
            if self._progress is not None:
                self._progress.close()

    def _next_chunk(self, deadline: float | None, return_exceptions: bool) -> list[Outcome]:
        future = self._futures[0]
        try:
            outcomes = future.result(None if deadline is None else deadline - time.monotonic())
        except (ClusterError, concurrent.futures.CancelledError) as error:
            if not return_exceptions:
                raise
            outcomes = [(False, error)] * (future._count or 1)
        self._futures.popleft()
        self.submit(1)
        return outcomes

    def abandon(self, error: BaseException) -> None:
        self._session.defer(self._lane.close)
        self._session.defer(partial(cancel_all, self._futures, kills=isinstance(error, KeyboardInterrupt)))


def _all_succeed(call: Capture) -> bool:
    """Waits for the futures among a call's arguments."""
    try:
        call.resolve()
    except (Exception, concurrent.futures.CancelledError):  # noqa: BLE001
        return False
    return True


def _encode_named(
    encoder: Encoder, chunks: Iterable[list[Entry]], paths: dict[int, tuple[DeclaredPath, ...]]
) -> Iterator[tuple[int, Message]]:
    """Yields each chunk's number of calls and its message, and adds its paths to `paths`."""
    for index, chunk in enumerate(chunks):
        message = encoder.chunk(chunk)
        if message.paths:
            paths[index] = message.paths
        yield len(chunk), message


def _split_if_needed(chunk: list[Entry]) -> list[list[Entry]]:
    """Gives each call its own item if one writes files, or could delay the others by waiting for a future."""
    is_needed = any(it.dependencies or has_outputs(it.paths) for it in chunk if type(it) is Capture)
    return [[call] for call in chunk] if is_needed else [chunk]


def _add_variables(
    option: str, known: tuple[tuple[str, str], ...], added: Mapping[str, str] | None
) -> tuple[tuple[str, str], ...]:
    variables = {**dict(known), **(added or {})}
    for name, value in variables.items():
        if not isinstance(name, str) or not isinstance(value, str):
            raise TypeError(
                f"the names and values in {option} must be strings, but {name!r} has another type"
            )
        if not name or "=" in name or "\0" in name + value or name.startswith("PHALANX_"):
            raise ValueError(
                f"{option} cannot set {name!r}: avoid '=' and 'PHALANX_' in names, and zero bytes"
            )
    return tuple(sorted(variables.items()))


def _read_ahead(calls: Iterator[Entry]) -> tuple[list[Entry], bool]:
    """Returns the first calls, and whether there are no others."""
    head, size = [], 0
    for call in calls:
        head.append(call)
        if type(call) is not tuple and (size := size + len(call)) > _READ_AHEAD_BYTES_MAX:
            return head, False
    return head, True


def _advance(progress: Progress, count: int, future: concurrent.futures.Future[Any]) -> None:
    if not future.cancelled():
        progress.advance(count)


def _check_count(name: str, value: int | None, least: int = 1) -> None:
    if value is not None and not isinstance(value, int):
        raise TypeError(f"{name} must be an integer or None, not {value!r}")
    if value is not None and not least <= value <= _INTEGER_MAX:
        raise ValueError(f"{name} must be between {least} and {_INTEGER_MAX}, not {value}")


def _check_seconds(timeout: object) -> None:
    if not isinstance(timeout, numbers.Real | None):
        raise TypeError(f"timeout must be a number of seconds, not {timeout!r}")


def _amount(name: str, amount: float | str) -> str:
    if isinstance(amount, str):
        return amount
    if not (amount == 0 or 0.001 <= amount < math.inf):
        raise ValueError(f"{name} must be 0, or a number of at least 0.001, not {amount!r}")
    return f"{amount:.3f}".rstrip("0").rstrip(".")
