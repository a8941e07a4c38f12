"""Encodes functions and arguments for workers."""

# Pickling runs the code of arbitrary classes, which can raise anything.
# ruff: noqa: BLE001

from __future__ import annotations

import collections
import hashlib
import marshal
import operator
import pickle
import pkgutil
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import CodeType, FunctionType
from typing import Any

from . import _imports, _script, _snapshots, _wire
from ._dependencies import Dependency
from ._errors import SerializationError
from ._inputs import Inputs, describe_output
from ._paths import InputPath, OutputPath, has_outputs
from ._script import Reduction
from ._sharing import Capture, Message, SharedValue, Sharing
from ._unpickler import SHIPPED_PACKAGE

_sent_classes: collections.deque[type] = collections.deque(maxlen=1024)
"""Keeps the latest classes that were sent by value alive, because results refer to them."""

sent_files: set[str] = set()
"""The source files of the functions that were sent by value."""

# The global random number generators, by class name. Copies of one would all return the same numbers.
_GENERATORS = {"Random": ("random", "_inst"), "RandomState": ("numpy.random.mtrand", "_rand")}

# The functions that pickles call on a worker, where this package has another name.
(
    _LOAD_MESSAGE,
    _LOAD_INPUT,
    _LOAD_OUTPUT,
    _UNSENT_PATH_CLASS,
    _NAMESPACE,
    _SET_STATE,
    _REFRESH,
    _LASTING_CACHE,
) = (
    Reduction(pkgutil.resolve_name, f"{SHIPPED_PACKAGE}.{name}")
    for name in (
        "_values:load_message",
        "_staging:load_input",
        "_staging:load_output",
        "_staging:unsent_path_class",
        "_script:namespace",
        "_script:set_state",
        "_script:refresh",
        "_script:lasting_cache",
    )
)


@dataclass
class InitializerState:
    """The relation between an executor's initializer and the script. The executor's encoders share it."""

    uses: Sequence[type | str] = ()
    """The classes and globals that the objects which the initializer has created may use."""
    assigned: frozenset[str] = frozenset()
    """The globals that it assigns, and that calls therefore do not bring."""


class _Refreshed:
    """Pickles as `value`, and brings the result of `_script_state` along."""

    def __init__(self, value: object, state: object) -> None:
        self.reduced = operator.getitem, ((value,), 0), state, None, None, _REFRESH


class _Pickler(_script.Pickler):
    def __init__(
        self, *args: Any, inputs: Inputs | None = None, omitted: frozenset[str] = frozenset(), **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self._inputs = inputs
        self._omitted = omitted

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is Reduction or type(obj) is _Refreshed:
            return obj.reduced
        if isinstance(obj, (SharedValue, Future)):
            state = _script_state([it for it in getattr(obj, "_uses", ()) if it not in self._omitted])
            return _LOAD_MESSAGE, (_placeholder(obj),), state, None, None, _REFRESH
        if isinstance(obj, InputPath) and self._inputs:
            return _LOAD_INPUT, (_placeholder(self._inputs.describe(obj)),)
        if isinstance(obj, OutputPath):
            return _LOAD_OUTPUT, (_placeholder(describe_output(obj)), obj.is_dir())
        if obj is InputPath or obj is OutputPath:
            # An annotation must not need this package on the worker.
            return _UNSENT_PATH_CLASS, ()
        _imports.note(obj)
        if type(obj) is CodeType:
            # Some versions of cloudpickle drop the file name, which a traceback needs.
            sent_files.add(obj.co_filename)
            return marshal.loads, (marshal.dumps(obj),)
        if (home := _GENERATORS.get(type(obj).__name__)) and obj is getattr(
            sys.modules.get(home[0]), home[1], None
        ):
            return pkgutil.resolve_name, (":".join(home),)
        is_new_class = isinstance(obj, type) and obj not in _wire.CLASS_IDS
        reduced = super().reducer_override(obj)
        if is_new_class and reduced is not NotImplemented:
            _sent_classes.append(obj)
        return _into_script(obj, reduced, self._omitted) if _script.has_setter(obj, reduced) else reduced

    def cache_decorator(self, cached: Any) -> Reduction:
        decorator = super().cache_decorator(cached)
        try:
            pieces, buffers = _wire.dump((id(cached), cached), partial(_VersionPickler, self._inputs))
        except _NoVersionError:
            return decorator
        version = hashlib.sha256()
        for part in (*pieces, *buffers):
            version.update(part)
        return Reduction(_LASTING_CACHE, version.digest(), _name(cached), decorator)


class _TracingPickler(_Pickler):
    """Collects the script's classes, and the names of the globals that its code uses, as keys of `uses`."""

    def __init__(self, uses: dict[type | str, None], *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._uses = uses

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is SharedValue:
            self._uses.update(dict.fromkeys(obj._uses))
        elif type(obj) is FunctionType and obj.__globals__ is vars(sys.modules["__main__"]):
            self._uses.update(dict.fromkeys(_script.used_globals(obj, obj.__code__)))
        elif isinstance(obj, type) and obj.__module__ == "__main__":
            self._uses[obj] = None
        return super().reducer_override(obj)


class _InitializerPickler(_TracingPickler):
    """Omits from `uses` what only the body of the initializer uses, because that does not run again."""

    def __init__(self, function: object, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._function = function

    def reducer_override(self, obj: Any) -> Any:
        if obj is not self._function or type(obj) is not FunctionType:
            return super().reducer_override(obj)

        if obj.__globals__ is vars(sys.modules["__main__"]):
            nested = (it for it in obj.__code__.co_consts if type(it) is CodeType)
            self._uses.update({name: None for it in nested for name in _script.used_globals(obj, it)})
        return _Pickler.reducer_override(self, obj)


class _PutPickler(_TracingPickler):
    """Also collects the imports of the caller's modules to which the pickle refers by name."""

    def __init__(self, snapshots: set[_snapshots.Snapshot], *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._snapshots = snapshots

    def reducer_override(self, obj: Any) -> Any:
        reduced = super().reducer_override(obj)
        if type(obj) is SharedValue:
            self._snapshots |= obj._snapshots
        elif reduced is NotImplemented and issubclass(type(obj), (type, FunctionType)):
            self._snapshots |= _snapshots.defining(getattr(obj, "__mro__", [obj]))
        return reduced


def _placeholder(source: object) -> pickle.PickleBuffer:
    return pickle.PickleBuffer(_wire.Placeholder(source))


def _script_state(uses: Sequence[type | str]) -> Any:
    """Returns the state for `_script.refresh`. `put` copies a value, but not the script around it."""
    if not uses:
        return None
    main, names = vars(sys.modules["__main__"]), sorted(it for it in uses if isinstance(it, str))
    _script.renew(values := {name: main[name] for name in names if name in main})
    return names, values, sorted((it for it in uses if isinstance(it, type)), key=_name)


def _into_script(obj: Any, reduced: Any, omitted: frozenset[str]) -> Any:
    """Changes cloudpickle's reduction of a function or class of the script to use the worker's `__main__`."""
    (make, args, state, *_), main = reduced, vars(sys.modules["__main__"])
    if type(obj) is FunctionType and obj.__globals__ is main:
        args = args[0], Reduction(_NAMESPACE, args[1]), *args[2:]
        for name in omitted:
            state[1]["__globals__"].pop(name, None)
    elif not isinstance(obj, type) or obj.__module__ != "__main__":
        return reduced
    return make, args, (*state, main.get(obj.__name__) is obj), None, None, _SET_STATE


class _NoVersionError(Exception):
    """A cache cannot last, because its function uses a future or an output, or assigns globals."""


class _VersionPickler(_script.Pickler):
    """Writes bytes that change whenever a cached function or a value that it uses does."""

    def __init__(self, inputs: Inputs | None, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._inputs = inputs

    def reducer_override(self, obj: Any) -> Any:
        if isinstance(obj, Future | OutputPath) or (type(obj) is CodeType and _script.stored_globals(obj)):
            raise _NoVersionError
        if type(obj) is CodeType:
            return tuple, ((obj.co_code, obj.co_consts, obj.co_names),)
        if isinstance(obj, InputPath) and self._inputs:
            obj = self._inputs.describe(obj)
        if type(obj) is SharedValue:
            return bytes, (obj._buffer,), _script_state(obj._uses)
        return super().reducer_override(obj)


def _name(value: object) -> str:
    return getattr(value, "__qualname__", None) or type(value).__qualname__


def _unpicklable(error: BaseException, function: object, arguments: Mapping[str, object]) -> str:
    """Returns a message that names the argument that cannot be pickled, or else the function."""
    if isinstance(error, SerializationError):
        return str(error)
    culprit = "the arguments"
    if function is not None:
        culprit = f"the function {_name(function)}, or a variable that it uses"
    for name, value in arguments.items():
        if not _is_picklable(value):
            culprit = f"argument {name} (of type {type(value).__qualname__})"
            break
    return (
        f"cannot pickle {culprit}: {_wire.summary(error)}. Create objects such as locks, open files and "
        "connections inside the function, or in the executor's initializer"
    )


def _is_picklable(value: object) -> bool:
    try:
        _wire.dump(value, _Pickler)
    except (Exception, SystemExit):
        return False
    return True


def _numbered(args: Sequence[object]) -> dict[str, object]:
    return {str(number): value for number, value in enumerate(args, 1)}


def _dump(
    value: object, function: object, args: Sequence[Any], kwargs: Mapping[str, Any], pickler: Any
) -> _wire.Pickled:
    try:
        return _wire.dump(value, pickler)
    except (Exception, SystemExit) as error:
        raise SerializationError(_unpicklable(error, function, {**_numbered(args), **kwargs})) from error


def pack_call(capture: Capture) -> Message:
    """Waits for the futures of a call, and returns its message."""
    return Message(_wire.pack(_wire.CALL, [capture.resolve().pickled]), [capture])


class Encoder:
    """With `is_eager`, a large argument is shared at once, so its encoding does not depend on other calls."""

    def __init__(
        self, sharing: Sharing, inputs: Inputs, is_eager: bool, initializer: InitializerState
    ) -> None:
        self._sharing = sharing
        self._inputs = inputs
        self._is_eager = is_eager
        self._initializer = initializer

    def _pickler(self, kind: Callable[..., Any], *args: object) -> Any:
        return partial(kind, *args, inputs=self._inputs, omitted=self._initializer.assigned)

    def _dump_call(
        self, value: object, function: object, args: Sequence[Any], kwargs: Mapping[str, Any], pickler: Any
    ) -> _wire.Pickled:
        """The initializer's objects outlive calls, so each call brings the globals that they use."""
        if not (state := _script_state(self._initializer.uses)):
            return _dump(value, function, args, kwargs, pickler)
        with suppress(Exception):
            return _wire.dump(_Refreshed(value, state), pickler)

        # This call may not need those that cannot be sent. The worker deletes its outdated values of them.
        names, values, classes = state
        values = {name: it for name, it in values.items() if _is_picklable(it)}
        state = names, values, [*filter(_is_picklable, classes)]
        return _dump(_Refreshed(value, state), function, args, kwargs, pickler)

    def _capture(self, pickled: _wire.Pickled, is_eager: bool) -> Capture:
        capture = Capture(pickled)
        self._sharing.share(capture, is_eager)
        for position, buffer in enumerate(pickled[1]):
            if type(buffer.obj) is not _wire.Placeholder:
                continue
            if isinstance(source := buffer.obj.source, SharedValue):
                capture.fill(position, source)
            else:
                capture.dependencies[position] = Dependency.of(source, self.put)
        return capture

    def put(self, value: object) -> SharedValue:
        uses: dict[type | str, None] = {}
        snapshots: set[_snapshots.Snapshot] = set()
        pickler = self._pickler(_PutPickler, snapshots, uses)
        capture = self._capture(_dump(value, None, [value], {}, pickler), True)
        for dependency in capture.dependencies.values():
            uses.update(dict.fromkeys(dependency.wait()._uses))
            snapshots |= dependency.wait()._snapshots
        shared = self._sharing.freeze(capture.resolve())
        shared._uses, shared._snapshots = [*uses], snapshots
        return shared

    def function(self, function: Callable[..., Any]) -> Message:
        """Encodes the function that the chunks of a batch call."""
        pickled = self._dump_call(function, function, (), {}, self._pickler(_Pickler))
        return pack_call(self._capture(pickled, True))

    def initializer(self, function: Any, args: Sequence[Any]) -> Message:
        """Encodes the executor's initializer, and records how it relates to the script."""
        main = vars(sys.modules["__main__"])
        is_in_script = type(function) is FunctionType and function.__globals__ is main
        assigned = _script.stored_globals(function.__code__) if is_in_script else frozenset[str]()

        # A trial in this process may have left objects in those globals that only a worker can create.
        omitted = frozenset(it for it in assigned if not _is_picklable(main.get(it)))
        uses: dict[type | str, None] = {}
        pickler = partial(_InitializerPickler, function, uses, inputs=self._inputs, omitted=omitted)
        capture = self._capture(_dump((function, args), function, args, {}, pickler), True).resolve()
        if has_outputs(capture.paths):
            raise ValueError("an initializer cannot use an OutputPath, because only a call has a result")

        self._initializer.assigned = assigned
        self._initializer.uses = [it for it in uses if it not in assigned]
        names = _wire.dump(sorted(it for it in self._initializer.uses if isinstance(it, str)), pickle.Pickler)
        return Message(_wire.pack(_wire.CALL, [capture.pickled, names]), [capture])

    def call(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Capture:
        """Pickles one call with its function. The result refers to the memory of large arguments."""
        uses: dict[type | str, None] = {}
        pickler = self._pickler(_TracingPickler, uses)
        pickled = self._dump_call((function, args, kwargs), function, args, kwargs, pickler)
        capture = self._capture(pickled, self._is_eager)
        capture.classes = [it for it in uses if isinstance(it, type)]
        return capture

    def calls(self, calls: Iterable[tuple[Any, ...]]) -> Iterator[_wire.Entry]:
        """Copies each call's arguments before it reads the next. An unpicklable call fails alone."""
        record, scalars = _wire.Recorder(self._pickler(_Pickler)).record, _wire.SCALARS
        for args in calls:
            try:
                if len(args) == 1:
                    entry = (
                        args if type(args[0]) in scalars else _wire.copy_flat(args[0]) or record(args, False)
                    )
                else:
                    entry = args if scalars.issuperset(map(type, args)) else record(args, False)
            except (Exception, SystemExit) as error:
                entry = record(_unpicklable(error, None, _numbered(args)))
            if type(entry) is _wire.Large:
                entry = self._capture(entry.pickled, self._is_eager).detach()
            yield entry

    def chunk(self, calls: Sequence[_wire.Entry]) -> Message:
        """Waits for the futures of the calls, and returns their message."""
        captures = [it.resolve() for it in calls if type(it) is Capture]
        if len(calls) > 1 and any(has_outputs(it.paths) for it in captures):
            raise ValueError("a call with an OutputPath cannot be part of a chunk: pass chunksize=1")

        listed, *large = _wire.dump_entries(calls)
        head = self._capture(listed, self._is_eager)
        return Message(_wire.pack(_wire.CHUNK, [head.pickled, *large]), [head, *captures])
