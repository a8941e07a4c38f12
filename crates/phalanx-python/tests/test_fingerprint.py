"""The hashes by which the result cache and named work recognize calls."""

from __future__ import annotations

import collections
import functools
from typing import Any

import numpy  # type: ignore[import-not-found, unused-ignore]

from phalanx import _wire
from phalanx._encoder import _Pickler
from phalanx._fingerprint import Fingerprint


def fingerprint(value: object) -> str:
    result = Fingerprint()
    result.add_message(b"".join(_wire.pack(_wire.CALL, [_wire.dump(value, _Pickler)])))
    return result.hex()


class SetLater:
    def __init__(self, state: int) -> None:
        self.state = state

    def __reduce__(self) -> Any:
        return list, (), self.state, None, None, list.append


def holders_of(n: int) -> list[object]:
    class Local:
        value = n

    cycle: tuple[list[object], int] = ([], n)
    cycle[0].append(cycle)
    array = numpy.zeros(100_000)
    array[54_321] = n
    functions: list[Any] = [
        lambda: n,
        lambda m=n: m,
        eval(f"lambda: lambda: {n}"),
        eval("lambda: g", {"g": n}),
    ]
    containers = [{n}, frozenset([n]), {n: 0}, collections.deque([n]), collections.OrderedDict(a=n), cycle]
    return [
        *functions,
        *containers,
        functools.cache(lambda: n),
        Local,
        Local(),
        SetLater(n),
        array,
        array[1::2],
    ]


def values() -> list[object]:
    scalars = [0, 0.0, -0.0, False, "0", b"0", bytearray(b"0"), None, ["ab", "c"], ["a", "bc"], ("a", "bc")]
    shapes = [[[]] * 2, [[], []], [[[]]], {1: 0, 2: 0}, {2: 0, 1: 0}, numpy.zeros(4), numpy.zeros((2, 2))]
    return [*scalars, *shapes, numpy.zeros(4, "i8"), *holders_of(1), *holders_of(2)]


def test_only_equal_values_have_equal_hashes() -> None:
    hashes = [*map(fingerprint, values())]
    assert len(set(hashes)) == len(hashes) and hashes == [*map(fingerprint, values())]
    assert fingerprint([{0, 8}, "ab", "ab"]) == fingerprint([{8, 0}, "ab", "AB".lower()])
