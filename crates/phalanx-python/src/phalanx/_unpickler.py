"""Unpickles results. Unless the workers are trusted, a result can call only what this module lists."""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import functools
import importlib
import io
import os
import pickle
import sys
import sysconfig
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from . import _wire
from ._errors import UntrustedResultError

SHIPPED_PACKAGE = "_phalanx"
"""The name of this package's modules on a worker."""

uploaded_modules: set[str] = set()
"""The top-level modules that this process has uploaded, which count as the caller's own."""

_OFFSETS = """BusinessDay BusinessHour BusinessMonthBegin BusinessMonthEnd DateOffset Day Hour
    Micro Milli Minute MonthBegin MonthEnd Nano QuarterBegin QuarterEnd Second Week YearBegin YearEnd"""
_PATHS = "PosixPath PurePosixPath PureWindowsPath"

# Whole packages cannot be allowed: NumPy and pandas have functions that run code or write files.
_ALLOWED_NAMES = {
    "array": "_array_reconstructor array",
    "builtins": """Ellipsis NotImplemented bool bytearray bytes complex dict float frozenset int list object
        range set slice str tuple""",
    "cloudpickle.cloudpickle": "_make_dict_items _make_dict_keys _make_dict_values",
    "collections": "ChainMap Counter OrderedDict defaultdict deque",
    "datetime": "date datetime time timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "ipaddress": "IPv4Address IPv4Network IPv6Address IPv6Network",
    "os": "stat_result",
    "pathlib": _PATHS,
    "pathlib._local": _PATHS,
    "re": "_compile",
    "subprocess": "CompletedProcess",
    "time": "struct_time",
    "types": "SimpleNamespace",
    "uuid": "SafeUUID UUID",
    "zoneinfo": "ZoneInfo",
    "numpy": """bool complex64 complex128 dtype float16 float32 float64 int8 int16 int32 int64 matrix ndarray
        recarray record uint8 uint16 uint32 uint64""",
    "numpy._core._internal": "_convert_to_stringdtype_kwargs",
    "numpy._core.multiarray": "_reconstruct scalar",
    "numpy._core.numeric": "_frombuffer",
    "numpy.core.multiarray": "_reconstruct scalar",
    "numpy.core.numeric": "_frombuffer",
    "numpy.ma": "MaskedArray",
    "numpy.ma.core": "MaskedArray MaskedConstant _mareconstruct",
    "numpy.rec": "recarray",
    "pandas._libs.arrays": "__pyx_unpickle_NDArrayBacked",
    "pandas._libs.internals": "_unpickle_block",
    "pandas._libs.interval": "__pyx_unpickle_IntervalMixin",
    "pandas._libs.tslibs.nattype": "__nat_unpickle _nat_unpickle",
    "pandas._libs.tslibs.offsets": _OFFSETS,
    "pandas._libs.tslibs.period": "_unpickle_period",
    "pandas._libs.tslibs.timedeltas": "_timedelta_unpickle",
    "pandas._libs.tslibs.timestamps": "_unpickle_timestamp",
    "pandas.core.indexes.base": "_new_Index",
    "pandas.core.indexes.datetimes": "_new_DatetimeIndex",
    "pandas.core.indexes.interval": "_new_IntervalIndex",
    "pandas.core.internals.managers": "BlockManager SingleBlockManager",
    # pandas keeps strings in Arrow arrays if pyarrow is installed, and before version 3 it uses pytz.
    "pyarrow.lib": "_restore_array chunked_array py_buffer type_for_alias",
    "pytz": "_UTC _p",
}

# The classes of pandas by their modules before version 3, which names them `pandas` or `pandas.arrays`.
_PANDAS_CLASSES = {
    "_libs.interval": "Interval",
    "_libs.missing": "NA",
    "_libs.tslibs.period": "Period",
    "core.arrays.boolean": "BooleanArray BooleanDtype",
    "core.arrays.categorical": "Categorical",
    "core.arrays.datetimes": "DatetimeArray",
    "core.arrays.floating": "Float32Dtype Float64Dtype FloatingArray",
    "core.arrays.integer": """Int8Dtype Int16Dtype Int32Dtype Int64Dtype IntegerArray UInt8Dtype UInt16Dtype
        UInt32Dtype UInt64Dtype""",
    "core.arrays.interval": "IntervalArray",
    "core.arrays.period": "PeriodArray",
    "core.arrays.string_": "StringArray StringDtype",
    "core.arrays.string_arrow": "ArrowStringArray",
    "core.arrays.timedeltas": "TimedeltaArray",
    "core.dtypes.dtypes": "CategoricalDtype DatetimeTZDtype IntervalDtype PeriodDtype",
    "core.frame": "DataFrame",
    "core.indexes.base": "Index",
    "core.indexes.category": "CategoricalIndex",
    "core.indexes.datetimes": "DatetimeIndex",
    "core.indexes.interval": "IntervalIndex",
    "core.indexes.multi": "MultiIndex",
    "core.indexes.period": "PeriodIndex",
    "core.indexes.range": "RangeIndex",
    "core.indexes.timedeltas": "TimedeltaIndex",
    "core.series": "Series",
}

_ALLOWED = {(module, name) for module, names in _ALLOWED_NAMES.items() for name in names.split()} | {
    (module, name)
    for old, names in _PANDAS_CLASSES.items()
    for name in names.split()
    for module in (f"pandas.{old}", "pandas", "pandas.arrays")
}


def check_trust(trust_workers: object) -> None:
    if isinstance(trust_workers, str | bytes):
        raise TypeError(f"trust_workers must be True, False or None, not {trust_workers!r}")


@functools.cache
def library_directories() -> tuple[str, ...]:
    """Returns the directories of the standard library and of this package. The first call imports modules."""
    paths = [sysconfig.get_path("stdlib"), sysconfig.get_path("platstdlib"), os.path.dirname(__file__)]
    return tuple(os.path.realpath(it) + os.sep for it in paths)


@functools.cache
def _is_own_file(file: str) -> bool:
    # The import hook calls this function, which therefore must not import anything.
    path = os.path.realpath(file) + os.sep
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(path.split(os.sep))
    return not is_installed and not path.startswith(library_directories())


def _is_own(module: str) -> bool:
    """Returns whether a loaded module is the caller's own code, as opposed to an installed library."""
    if module == "__main__" or module.partition(".")[0] in uploaded_modules:
        return True
    file = getattr(sys.modules.get(module), "__file__", None)
    return isinstance(file, str) and _is_own_file(file)


def _loaded_class(module: str, qualname: str) -> type | None:
    """Looks up a class without importing anything, or running a module's `__getattr__`."""
    found: object = sys.modules.get(module)
    for name in qualname.split("."):
        found = getattr(found, "__dict__", {}).get(name)
        if not isinstance(found, type):
            return None
    return found if isinstance(found, type) else None


@dataclasses.dataclass
class Classes:
    """The classes of a call whose result may have been computed for another process, by their IDs."""

    sent: Mapping[str, type] = dataclasses.field(default_factory=dict)
    """Those that this process has sent by value. The other process had other IDs for them."""
    stored: Mapping[str, bytes] = dataclasses.field(default_factory=dict)
    """The pickles of those that the other process has stored with the batch."""


classes: contextvars.ContextVar[Classes | None] = contextvars.ContextVar("classes", default=None)

find_path: contextvars.ContextVar[Callable[[str], Path]] = contextvars.ContextVar("find_path", default=Path)
"""Returns the object for a path that the worker has got from the client."""


def _resolve(name: _wire.ClassName, is_trusted: bool) -> type | None:
    module, qualname, identifier = name
    known = classes.get() or Classes()
    equal = [it for it in known.sent.values() if (it.__module__, it.__qualname__) == (module, qualname)]
    cls = equal[0] if identifier and len(equal) == 1 else _wire.CLASSES.get(identifier)
    if cls is None and len(equal) <= 1:
        cls = _loaded_class(module, qualname)
    if cls is None and is_trusted and identifier and identifier in known.stored:
        cls = pickle.loads(known.stored[identifier])
    return cls


def _exception_class(name: _wire.ClassName, is_trusted: bool) -> type[BaseException] | None:
    module, _, identifier = name
    if is_trusted and identifier is None:
        with contextlib.suppress(Exception):
            importlib.import_module(module)
    cls = _resolve(name, is_trusted)
    return cls if isinstance(cls, type) and issubclass(cls, BaseException) else None


def _instantiate(cls: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    """Creates an exception without running any code but that of its built-in base class."""
    base = _wire.builtin_base(cls)
    error = base.__new__(cls, *args)
    # A subclass may have other arguments than `UnicodeError` or `SyntaxError` expect.
    with contextlib.suppress(TypeError):
        base.__init__(error, *args)
    return error


def substitute_exception(lineage: list[_wire.ClassName], message: str, is_trusted: bool) -> BaseException:
    """Returns an exception with the name and message of one that cannot be rebuilt.

    Its class derives from those of the original's classes that this process has, so `except` clauses work.
    """
    known = [cls for name in lineage if (cls := _exception_class(name, is_trusted))]
    builtin = [cls for cls in known if cls.__module__ == "builtins" and "Group" not in cls.__name__]
    module, qualname, _ = lineage[0]
    namespace = {"__module__": module, "__qualname__": qualname, "__str__": lambda _: message}
    for bases in (known, builtin):
        with contextlib.suppress(Exception):
            return _instantiate(type(qualname.rpartition(".")[2], tuple(bases), namespace), (message,))
    return Exception(f"{qualname}: {message}")


def _make_exception(
    is_trusted: bool,
    lineage: list[_wire.ClassName],
    message: str,
    args: tuple[Any, ...],
    state: dict[str, Any],
) -> BaseException:
    cls = _exception_class(lineage[0], is_trusted)
    error = _instantiate(cls, args) if cls else substitute_exception(lineage, message, is_trusted)
    error.args = error.args if cls else args
    for key, value in state.items():
        if key == "__notes__" or not key.startswith("__"):
            object.__setattr__(error, key, value)
    return error


def _find_class(is_trusted: bool, name: _wire.ClassName) -> type:
    """Returns a class that a client has sent by value. Another process finds it by its name."""
    module, qualname, identifier = name
    cls, known = _resolve(name, is_trusted), classes.get() or Classes()
    if cls is None and identifier in known.stored:
        raise _refusal(module, qualname)
    if cls is None:
        raise pickle.UnpicklingError(f"this process does not define the class {module}.{qualname}")
    if not (
        is_trusted or identifier in _wire.CLASSES or cls in known.sent.values() or _is_own(cls.__module__)
    ):
        raise _refusal(module, qualname)
    return cls


def _refusal(module: str, name: str) -> UntrustedResultError:
    is_code = module.partition(".")[0] == "cloudpickle"
    what = "a function, or a class that was defined on the worker" if is_code else f"{module}.{name}"
    return UntrustedResultError(
        f"the result contains {what}, and unpickling that could let a worker run code in this process: "
        "return plain data, pass trust_workers=True, or for all of your own work run `phalanx login "
        "--trust-workers` or `phalanx dev --trust-workers`. The call need not run again: this error's "
        "load_trusted() returns its result"
    )


class _Reader:
    """A file over a large pickle. `io.BytesIO` would copy it."""

    def __init__(self, view: memoryview) -> None:
        self.view = view

    def take(self, length: int) -> memoryview:
        head, self.view = self.view[:length], self.view[length:]
        return head

    def read(self, length: int) -> bytes:
        return bytes(self.take(length))

    def readinto(self, target: memoryview) -> int:
        head = self.take(len(target))
        target[: len(head)] = head
        return len(head)

    def readline(self) -> bytes:
        raise pickle.UnpicklingError("a result must use protocol 5")


class _Unpickler(pickle.Unpickler):
    is_trusted = False

    def find_class(self, module: str, name: str) -> Any:
        if module == f"{SHIPPED_PACKAGE}._wire" and name in ("find_class", "make_exception"):
            # A new object each time, because a pickle can set the attributes of whatever it gets.
            function, is_trusted = (_find_class if name == "find_class" else _make_exception), self.is_trusted
            return lambda *args: function(is_trusted, *args)
        if (module, name) == (f"{SHIPPED_PACKAGE}._wire", "find_path"):
            find = find_path.get()
            return lambda text: find(text)
        if self.is_trusted or (module, name) in _ALLOWED:
            return super().find_class(module, name)
        cls = _loaded_class(module, name)
        # A class that the caller's module has merely imported is not the caller's own.
        if cls is None or not _is_own(cls.__module__):
            raise _refusal(module, name)
        return cls


def load(segments: _wire.Segments, is_trusted: bool) -> Any:
    view, buffers = segments
    unpickler = _Unpickler(io.BytesIO(view) if len(view) < 1 << 20 else _Reader(view), buffers=buffers)
    unpickler.is_trusted = is_trusted
    try:
        return unpickler.load()
    except UntrustedResultError as error:
        context = contextvars.copy_context()
        error._load = lambda: context.copy().run(load, segments, True)
        raise
