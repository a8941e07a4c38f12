"""Hashes pickles so that equal calls have equal hashes in all processes.

A pickle is loaded as a graph of terms, which imports and calls nothing. The hash covers that graph, except
for the order of sets, the sharing of immutable values, positions in source files, and cloudpickle's random
IDs of classes. Any other difference changes it.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import io
import marshal
import pickle
import re
import sys
import weakref
from collections.abc import Iterable
from dataclasses import dataclass, field
from types import CodeType
from typing import Any

from . import _wire
from ._sharing import Blob, MemoryBlob
from ._values import REFERENCE_BYTES

_CODE_FIELDS = """argcount posonlyargcount kwonlyargcount flags code consts names varnames freevars cellvars
    name qualname exceptiontable"""
_CLOUDPICKLE = "cloudpickle.cloudpickle"

_STATE_SETTERS = [
    (_CLOUDPICKLE, "_class_setstate"),
    (_CLOUDPICKLE, "_function_setstate"),
    ("_phalanx._script", "set_state"),
]

# The keys of states that differ between runs without affecting a result, by the state's setter or class.
_VOLATILE_KEYS: dict[tuple[str, str], tuple[str, ...]] = {
    **dict.fromkeys(_STATE_SETTERS, ("__firstlineno__", "__slotnames__", "_cloudpickle_submodules")),
    ("pydantic._internal._decorators", "Decorator"): ("cls_ref",),
    ("sklearn.callback._callback_context", "CallbackContext"): ("init_time", "root_uuid"),
}
_SORT_DEPTH = 6

# The attributes that pydantic derives from a model's fields, and in which it has the addresses of classes.
_PYDANTIC_SCHEMAS = ("__pydantic_core_schema__", "__pydantic_validator__", "__pydantic_serializer__")

# The functions that import by a computed name, as unpickling a file does, or start another interpreter.
_DYNAMIC = """__import__ import_module resolve_name locate eval exec run_module run_path modules entry_points
    __subclasses__ load loads load_model from_pretrained read_pickle Unpickler instantiate executable"""
_DYNAMIC_NAMES = frozenset(_DYNAMIC.split())

_FIRST_WORD = re.compile(r"\w{1,256}")

_shared_values: weakref.WeakKeyDictionary[MemoryBlob, Fingerprint] = weakref.WeakKeyDictionary()


@dataclass
class References:
    """The signs of the modules that some code and values may import."""

    modules: set[str] = field(default_factory=set)
    words: set[str] = field(default_factory=set)
    """The first words of strings, as in `"module.Class"`."""
    is_dynamic: bool = False
    """Whether the code can import modules that it does not name."""

    def update(self, other: References) -> None:
        self.modules |= other.modules
        self.words |= other.words
        self.is_dynamic |= other.is_dynamic

    def add_global(self, module: str, name: str) -> None:
        self.modules.add(module)
        # This package's own pickles use `marshal` and `pkgutil`, whose arguments the loader reads.
        self.is_dynamic |= name in _DYNAMIC_NAMES and module not in ("marshal", "pkgutil")

    def add_text(self, value: object) -> None:
        """A library may import what an argument names. Only loaded modules count, to bound the memory."""
        if type(value) is str and (word := _FIRST_WORD.match(value)) and word[0] in sys.modules:
            self.words.add(word[0])
        elif type(value) in (tuple, list, dict):
            flat: Any = value
            for part in (*flat, *flat.values()) if type(value) is dict else flat:
                self.add_text(part)

    def add_code(self, code: CodeType) -> None:
        self.modules.update(it.argval for it in dis.get_instructions(code) if it.opname == "IMPORT_NAME")
        self.is_dynamic |= not _DYNAMIC_NAMES.isdisjoint(code.co_names)
        for constant in code.co_consts:
            if type(constant) is CodeType:
                self.add_code(constant)
            elif type(constant) is str:
                self.words.update(re.findall(r"^\w+", constant))


class _Term:
    """Stands for a global or an object, and lists the steps that would have built it."""

    def __init__(self, *steps: object, name: tuple[str, str] = ("", "")) -> None:
        self.steps = list(steps)
        self.name = name
        self.volatile: tuple[str, ...] = _VOLATILE_KEYS.get(name, ())

    def stable(self, state: object) -> object:
        if self.volatile and type(state) is dict:
            return {key: value for key, value in state.items() if key not in self.volatile}
        return state

    def __setstate__(self, state: Any) -> None:
        # An object with slots has a pair of dictionaries.
        is_pair = self.volatile and type(state) is tuple
        self.steps += ("state", tuple(map(self.stable, state)) if is_pair else self.stable(state))

    def __setitem__(self, key: object, value: object) -> None:
        self.steps += ("item", key, value)

    def append(self, value: object) -> None:
        self.steps += ("append", value)


class _Loader(pickle._Unpickler):
    """The C unpickler would accept only real classes."""

    stack: list[Any]

    def __init__(self, segments: _wire.Segments, fingerprint: Fingerprint) -> None:
        super().__init__(io.BytesIO(segments[0]), buffers=segments[1])
        self.fingerprint = fingerprint
        self.discarded: list[object] = []

    def find_class(self, module: str, name: str) -> _Term:
        self.fingerprint.references.add_global(module, name)
        return _Term(name=(module, name))

    def get_extension(self, code: int) -> None:
        # The default would leave a term in the cache of all unpicklers.
        self.stack.append(_Term("extension", code))

    def call(self) -> None:
        function, args = self.stack[-2:]
        self.stack[-2:] = [self.apply(function, args)]

    def apply(self, function: _Term, args: tuple[Any, ...]) -> object:
        module, name = function.name
        if function.name == ("marshal", "loads") and type(args[0]) is bytes:
            digest, references = _read_code(args[0])
            self.fingerprint.references.update(references)
            return _Term(name=("<code>", digest))
        if function.name == ("pkgutil", "resolve_name"):
            return self.find_class(*args[0].partition(":")[::2])
        if function.name == ("_phalanx._values", "load_message"):
            return _Term("shared", self.fingerprint.shared_value(bytes(args[0])))
        if function.name == ("_phalanx._script", "lasting_cache"):
            # The version is private to a process. The cached function follows in the pickle.
            args = args[1:]
        if function.name == ("_phalanx._staging", "load_output"):
            # Whether the client has the directory depends on whether the call has run before.
            args = args[:1]
        if module == _CLOUDPICKLE and name == "subimport":
            self.fingerprint.references.modules.add(args[0])
        elif function.name in _STATE_SETTERS:
            args[0].steps += ("set", function, tuple(_without_derived(function.stable(it)) for it in args[1]))
            return None
        elif module == _CLOUDPICKLE and name.startswith(("_make_skeleton_", "_make_typevar")):
            classes = {it: _wire.CLASSES[it] for it in args if type(it) is str and it in _wire.CLASSES}
            self.fingerprint.classes.update(it for it in classes.items() if isinstance(it[1], type))
            args = tuple(None if type(it) is str and it in classes else it for it in args)
        return _Term("call", function, args)

    def create(self, operands: int = 2) -> None:
        term = _Term("new", *self.stack[-operands:])
        term.volatile = self.stack[-operands].volatile
        self.stack[-operands:] = [term]

    def discard(self) -> None:
        # A discarded call may have set the state of another object.
        self.discarded += [it for it in self.stack[-1:] if it is not None]
        pickle._Unpickler.dispatch[pickle.POP[0]](self)  # type: ignore[arg-type, unused-ignore]

    dispatch: Any = pickle._Unpickler.dispatch | {  # type: ignore[misc]
        pickle.REDUCE[0]: call,
        pickle.NEWOBJ[0]: create,
        pickle.NEWOBJ_EX[0]: functools.partial(create, operands=3),
        pickle.POP[0]: discard,
    }


def _without_derived(attributes: Any) -> Any:
    """Drops the generated attributes of a class that contain addresses, or depend on the order of a set."""
    if type(attributes) is not dict:
        return attributes

    derived: tuple[str, ...] = _PYDANTIC_SCHEMAS
    name = str(attributes.get("__qualname__")).rpartition(".")[2]
    if "__dataclass_fields__" in attributes and str(attributes.get("__doc__")).startswith(f"{name}("):
        derived += ("__doc__",)
    return {key: it for key, it in attributes.items() if key not in derived}


@functools.lru_cache(maxsize=1024)
def _read_code(data: bytes) -> tuple[str, References]:
    """Returns the hash of a marshalled code object, and what it refers to."""
    fingerprint = Fingerprint(code := marshal.loads(data))
    fingerprint.references.add_code(code)
    return fingerprint.hex(), fingerprint.references


def _sort_key(value: Any, depth: int = _SORT_DEPTH) -> str:
    """Orders the members of a set. A tie can only give equal sets different hashes."""
    kind = type(value)
    if kind is _Term:
        # A class or function that is sent by value is ordered by its name or code, and not by its state.
        return (
            f"{value.name}{_sort_key(value.steps[:3] if 'set' in value.steps[3:4] else value.steps, depth)}"
        )
    if kind not in (tuple, list, dict, set, frozenset):
        return hex(value) if kind is int else "" if kind is memoryview else repr(value)
    keys = [_sort_key(it, depth - 1) for it in (value.items() if kind is dict else value)] if depth else []
    return f"({','.join(sorted(keys) if kind in (set, frozenset) else keys)})"


class Fingerprint:
    """The hash of some plain values and messages."""

    def __init__(self, *values: object) -> None:
        self._hash = hashlib.sha256()
        self.references = References()
        self.classes: dict[str, type] = {}
        """The classes that the messages contain by value, by their IDs."""
        self._blobs: dict[bytes, MemoryBlob] = {}
        self.add(values)

    def hex(self) -> str:
        return self._hash.hexdigest()

    def load(self, segments: _wire.Segments) -> Any:
        loader = _Loader(segments, self)
        return loader.load(), loader.discarded

    def shared_value(self, buffer: bytes) -> str:
        """Returns the hash of a value of `put`, given its message or the reference to that."""
        blob = self._blobs.get(buffer)
        if blob is None and len(buffer) == REFERENCE_BYTES:
            return buffer.hex()
        if (inner := _shared_values.get(blob) if blob else None) is None:
            inner = Fingerprint()
            inner.add_message(blob.data if blob else buffer, self._blobs.values())
            _shared_values.update({blob: inner} if blob else {})
        self.references.update(inner.references)
        self.classes |= inner.classes
        return inner.hex()

    def add_message(self, message: _wire.Buffer, blobs: Iterable[Blob] = ()) -> None:
        """Adds a function, a call, or the calls of a chunk. The boundaries of chunks do not count."""
        self._blobs = {blob.reference: blob for blob in blobs if isinstance(blob, MemoryBlob)}
        kind, pickles = _wire.unpack(message)
        large = iter(pickles)
        for entry in self._entries(next(large)) if kind == _wire.CHUNK else [None] * len(pickles):
            if type(entry) is not tuple:
                self.add([kind, self.load((memoryview(entry), []) if entry else next(large))])
                continue
            try:
                self._hash.update(marshal.dumps(entry, 2))
                self.references.add_text(entry)
            except ValueError:
                self.add(entry)
        self._blobs = {}

    def _entries(self, head: _wire.Segments) -> Any:
        """Loads a chunk's list of calls, which has only plain values unless a large string is shared."""
        return self.load(head)[0] if b"load_bytes" in bytes(head[0]) else pickle.loads(head[0])

    def add(self, root: object) -> None:
        update, stack = self._hash.update, [root]
        # A call can observe which mutable objects are the same one.
        seen: dict[int, int] = {}
        while stack:
            value: Any = stack.pop()
            kind = type(value)
            if kind in _wire.SCALARS or kind is complex or value is ...:
                # Later versions of the format depend on reference counts.
                update(marshal.dumps(value, 2))
                if kind is str:
                    self.references.add_text(value)
            elif kind is _Term and not value.steps:
                update(b"!" + marshal.dumps(value.name, 2))
            elif id(value) in seen:
                update(b"@%d;" % seen[id(value)])
            else:
                if kind in (_Term, list, dict, set, bytearray):
                    seen[id(value)] = len(seen)
                parts = list(self._parts(value))
                update(f"#{kind.__name__} {len(parts)};".encode())
                stack += parts

    def _parts(self, value: Any) -> Iterable[object]:
        kind = type(value)
        if kind is _Term:
            return value.name, *value.steps
        if kind is dict:
            return *value, *value.values()
        if kind in (set, frozenset):
            return sorted(value, key=_sort_key)
        if kind in (bytearray, memoryview):
            return [hashlib.sha256(value).digest()]
        if kind is CodeType:
            return (getattr(value, f"co_{name}", None) for name in _CODE_FIELDS.split())
        return (value.start, value.stop, value.step) if kind is slice else value  # type: ignore[no-any-return, unused-ignore]
